//! Counters per service and port: plain atomics that live connections add to, read as a report or as
//! Prometheus metrics.

use std::{
    net::SocketAddr,
    sync::atomic::{
        AtomicI64, AtomicU32, AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
    time::Duration,
};

use crate::{
    exposition::{Exposition, HistogramSample, Labels},
    percentile::{Bucket, percentile},
};

/// Upper bounds of the connect time buckets, from a connect on this node (some 20 µs) to a few timeouts.
const BOUNDS: [f64; 16] = [
    0.000_02, 0.000_05, 0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0,
    3.0,
];

/// A histogram of connect times.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    /// One count per bound, and one for slower connects.
    counts: [AtomicU64; BOUNDS.len() + 1],
    /// The extremes of each bucket in microseconds. The shortest is inverted, so that both start at 0.
    inverted_shortest: [AtomicU32; BOUNDS.len() + 1],
    longest: [AtomicU32; BOUNDS.len() + 1],
    total_micros: AtomicU64,
}

impl Histogram {
    pub fn observe(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        let bucket = BOUNDS.partition_point(|bound| *bound < seconds);
        let Bucket {
            shortest, longest, ..
        } = time.into();
        self.inverted_shortest[bucket].fetch_max(!shortest, Relaxed);
        self.longest[bucket].fetch_max(longest, Relaxed);
        // A reader that sees the count also sees the extremes.
        self.counts[bucket].fetch_add(1, Release);
        // Saturates after 584 542 years.
        self.total_micros
            .fetch_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Relaxed);
    }

    /// Returns a percentile of the connect times, or `None` without connects.
    fn percentile(&self, percent: u64) -> Option<Duration> {
        let buckets: [Bucket; BOUNDS.len() + 1] = std::array::from_fn(|index| Bucket {
            count: self.counts[index].load(Acquire),
            shortest: !self.inverted_shortest[index].load(Relaxed),
            longest: self.longest[index].load(Relaxed),
        });
        percentile(&buckets, percent).map(Duration::from_micros)
    }
}

/// The counters of one port, shared by its connections.
#[derive(Debug, Default)]
pub(crate) struct PortMetrics {
    /// Connections accepted, or UDP flows begun.
    pub connections: AtomicU64,
    /// The connections and UDP flows that are still open.
    pub in_flight: AtomicI64,
    /// Connections that no backend accepted.
    pub failures: AtomicU64,
    /// Attempts on a backend that failed and went on to another one.
    pub retries: AtomicU64,
    /// Bytes from clients.
    pub received: AtomicU64,
    /// Bytes to clients.
    pub sent: AtomicU64,
    /// Time to a connected backend, retries included.
    pub connect: Histogram,
}

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, count: u64) {
    if count > 0 {
        counter.fetch_add(count, Relaxed);
    }
}

/// The traffic of one port.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PortReport {
    /// `namespace/name`.
    pub service: String,
    /// Port on the service address.
    pub port: u16,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    /// Connections accepted and UDP flows begun.
    pub connections: u64,
    /// The connections and UDP flows that are still open.
    pub in_flight: u64,
    /// Connections that no backend accepted.
    pub failures: u64,
    /// Failed attempts that went on to another backend.
    pub retries: u64,
    /// Bytes from clients.
    pub received: u64,
    /// Bytes to clients.
    pub sent: u64,
    /// Median time to a connected backend; none before the first connection.
    pub connect_p50: Option<Duration>,
    /// The 99th percentile of the same.
    pub connect_p99: Option<Duration>,
    /// Its backends.
    pub backends: Vec<BackendReport>,
    /// Connect times in seconds: cumulative counts by upper bound, and the sum of all.
    pub histogram: (Vec<(f64, u64)>, f64),
}

/// The traffic of one backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendReport {
    /// Address and port.
    pub address: SocketAddr,
    /// The connections and UDP flows assigned to the backend since it became one.
    pub connections: u64,
    /// The backend's connections and UDP flows that are still open.
    pub in_flight: u64,
    /// The part of `connections` that a policy denied.
    pub failures: u64,
    /// Whether its last connection failed.
    pub failing: bool,
}

impl PortMetrics {
    /// Everything but the names and backends.
    pub fn report(&self) -> PortReport {
        let get = |counter: &AtomicU64| counter.load(Relaxed);
        let mut below = 0;
        let buckets = BOUNDS.iter().chain(&[f64::INFINITY]).zip(&self.connect.counts);
        let buckets = buckets.map(|(bound, count)| {
            below += get(count);
            (*bound, below)
        });
        let buckets = buckets.collect();
        PortReport {
            connections: get(&self.connections),
            in_flight: u64::try_from(self.in_flight.load(Relaxed)).unwrap_or(0),
            failures: get(&self.failures),
            retries: get(&self.retries),
            received: get(&self.received),
            sent: get(&self.sent),
            connect_p50: self.connect.percentile(50),
            connect_p99: self.connect.percentile(99),
            histogram: (buckets, get(&self.connect.total_micros) as f64 / 1e6),
            ..PortReport::default()
        }
    }
}

/// Returns the metrics of these ports and of the connections closed unserved for lack of descriptors.
pub(crate) fn collect(ports: &[PortReport], shed: u64) -> Exposition {
    let by_port = |value: fn(&PortReport) -> u64| ports.iter().map(move |port| (labels(port), value(port)));
    let connect_times = ports
        .iter()
        .filter(|port| port.protocol == "tcp")
        .map(|port| HistogramSample {
            labels: labels(port),
            buckets: port.histogram.0.clone(),
            sum: port.histogram.1,
        });
    let by_backend = |value: fn(&BackendReport) -> u64| {
        ports.iter().flat_map(move |port| {
            port.backends.iter().map(move |backend| {
                let mut labels = labels(port);
                labels.push(("backend", backend.address.to_string()));
                (labels, value(backend))
            })
        })
    };
    let mut metrics = Exposition::default();
    metrics.counters(
        "skiff_service_connections_total",
        "Connections accepted and UDP flows begun",
        by_port(|port| port.connections),
    );
    metrics.gauges(
        "skiff_service_connections_in_flight",
        "Connections and UDP flows now",
        by_port(|port| port.in_flight),
    );
    metrics.counters(
        "skiff_service_connect_failures_total",
        "Connections no backend took",
        by_port(|port| port.failures),
    );
    metrics.counters(
        "skiff_service_connect_retries_total",
        "Failed attempts that went on to another backend",
        by_port(|port| port.retries),
    );
    metrics.counters(
        "skiff_service_received_bytes_total",
        "From clients",
        by_port(|port| port.received),
    );
    metrics.counters(
        "skiff_service_sent_bytes_total",
        "To clients",
        by_port(|port| port.sent),
    );
    metrics.histograms(
        "skiff_service_connect_seconds",
        "Time to a connected backend, retries included",
        connect_times,
    );
    metrics.counters(
        "skiff_service_backend_connections_total",
        "Connections and UDP flows given to a backend",
        by_backend(|backend| backend.connections),
    );
    metrics.counters(
        "skiff_service_backend_denials_total",
        "Connections and UDP flows that were given to a backend, and that a NetworkPolicy denied",
        by_backend(|backend| backend.failures).filter(|(_, count)| *count > 0),
    );
    metrics.counter(
        "skiff_service_connections_shed_total",
        "Connections closed unserved for want of descriptors",
        shed,
    );
    metrics
}

fn labels(port: &PortReport) -> Labels {
    vec![
        ("service", port.service.clone()),
        ("port", port.port.to_string()),
        ("protocol", port.protocol.to_owned()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_times_that_connects_took() {
        let histogram = Histogram::default();
        assert_eq!(histogram.percentile(50), None);
        for _ in 0..98 {
            histogram.observe(Duration::from_micros(30));
        }
        histogram.observe(Duration::from_millis(700));
        histogram.observe(Duration::from_secs(10));
        let micros = [50, 99, 100].map(|percent| histogram.percentile(percent).unwrap().as_micros());
        assert_eq!(micros, [30, 700_000, 10_000_000]);
    }
}
