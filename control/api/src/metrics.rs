//! The Prometheus metrics, under the names that Kubernetes uses.

use std::{borrow::Cow, fmt, sync::Arc, time::Duration};

use parking_lot::RwLock;
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder},
    metrics::{counter::Counter, gauge::Gauge, histogram::Histogram},
    registry::Registry as Prometheus,
};
use skiff_resources::Resource;
use skiff_store::StoreStats;

use crate::{request::RequestInfo, series::LiveFamily};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    verb: Verb,
    group: Cow<'static, str>,
    version: Cow<'static, str>,
    resource: Cow<'static, str>,
    subresource: &'static str,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    verb: Verb,
    resource: Cow<'static, str>,
    subresource: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WatchLabels {
    group: Cow<'static, str>,
    resource: Cow<'static, str>,
}

/// Shown in capitals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Verb(&'static str);

impl EncodeLabelValue for Verb {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        self.0.to_uppercase().encode(encoder)
    }
}

/// The metrics of the server.
pub(crate) struct Metrics {
    prometheus: RwLock<Prometheus>,
    requests: LiveFamily<RequestLabels, Counter>,
    durations: LiveFamily<DurationLabels, Histogram>,
    watches: LiveFamily<WatchLabels, Gauge>,
    store: [Gauge; STORE_GAUGES.len()],
}

/// The name of a gauge, its help text, and the function that reads its value.
type StoreGauge = (&'static str, &'static str, fn(&StoreStats) -> u64);

/// The gauges of this member's store.
const STORE_GAUGES: [StoreGauge; 9] = [
    ("revision", "Revision of the store on this member", |stats| {
        stats.revision
    }),
    (
        "oldest_revision",
        "Oldest revision that can be read or watched from",
        |stats| stats.oldest,
    ),
    (
        "term",
        "Raft term of this member, which rises with each election",
        |stats| stats.term,
    ),
    ("objects", "Number of keys", |stats| stats.keys as u64),
    ("object_bytes", "Bytes of keys and values", |stats| {
        stats.live_bytes as u64
    }),
    (
        "memory_per_object_bytes",
        "Memory that an object takes on average",
        |stats| stats.memory_per_object() as u64,
    ),
    (
        "history_bytes",
        "Bytes that the history holds, at most",
        |stats| stats.history_bytes as u64,
    ),
    ("watches", "Watches of the store", |stats| stats.watches as u64),
    (
        "election_timeout_milliseconds",
        "Shortest time without the leader before this member asks for an election, as measured",
        |stats| stats.election_timeout.as_millis() as u64,
    ),
];

const BUCKETS: [f64; 14] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0,
];

/// Counts a running watch until it is dropped.
pub(crate) struct WatchGuard(Gauge);

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    /// `served` returns the resources with a plural that are served now. A series ends with its resource.
    pub(crate) fn new(served: impl Fn(&str) -> Vec<Arc<Resource>> + Clone + Send + Sync + 'static) -> Self {
        let mut prometheus = Prometheus::default();
        let rows = served.clone();
        let requests = LiveFamily::new(Counter::default, move |of: &RequestLabels| {
            let is_meant = |row: &Arc<Resource>| row.group == of.group && row.version == of.version;
            of.resource.is_empty() || rows(&of.resource).iter().any(is_meant)
        });
        let rows = served.clone();
        let histogram = || Histogram::new(BUCKETS);
        let durations = LiveFamily::new(histogram, move |of: &DurationLabels| {
            of.resource.is_empty() || !rows(&of.resource).is_empty()
        });
        let watches = LiveFamily::new(Gauge::default, move |of: &WatchLabels| {
            served(&of.resource).iter().any(|row| row.group == of.group)
        });
        prometheus.register(
            "apiserver_request",
            "Requests by verb, resource and HTTP code",
            requests.clone(),
        );
        prometheus.register(
            "apiserver_request_duration_seconds",
            "Time to the response's head, without watches and streams",
            durations.clone(),
        );
        prometheus.register(
            "apiserver_registered_watchers",
            "Running watches",
            watches.clone(),
        );
        prometheus.register_collector(Box::new(skiff_formats::decode::Metric));
        let store = STORE_GAUGES.map(|(name, help, _)| {
            let gauge = Gauge::default();
            prometheus.register(format!("skiff_store_{name}"), help, gauge.clone());
            gauge
        });
        Self {
            prometheus: RwLock::new(prometheus),
            requests,
            durations,
            watches,
            store,
        }
    }

    /// Records an answered request. Only existing resources and subresources become labels, so clients cannot
    /// create series.
    pub(crate) fn answered(&self, info: &RequestInfo, row: Option<&Resource>, code: u16, took: Duration) {
        let verb = Verb(info.verb);
        let (group, version, resource) = row
            .map(|row| (row.group.clone(), row.version.clone(), row.plural.clone()))
            .unwrap_or_default();
        let mut subresources = row.into_iter().flat_map(|row| row.subresources);
        let subresource = subresources.find(|known| known.name == info.subresource);
        let subresource = subresource.map_or("", |known| known.name);
        let labels = RequestLabels {
            verb,
            group,
            version,
            resource: resource.clone(),
            subresource,
            code,
        };
        self.requests.with(labels, Counter::inc);
        if info.verb != "watch" {
            let labels = DurationLabels {
                verb,
                resource,
                subresource,
            };
            self.durations
                .with(labels, |series| series.observe(took.as_secs_f64()));
        }
    }

    pub(crate) fn watch_started(&self, resource: &Resource) -> WatchGuard {
        let labels = WatchLabels {
            group: resource.group.clone(),
            resource: resource.plural.clone(),
        };
        let gauge = self.watches.with(labels, Gauge::clone);
        gauge.inc();
        WatchGuard(gauge)
    }

    pub(crate) fn register(&self, add: impl FnOnce(&mut Prometheus)) {
        add(&mut self.prometheus.write());
    }

    /// Returns the text exposition.
    pub(crate) fn text(&self, stats: &StoreStats) -> String {
        for (gauge, (.., read)) in self.store.iter().zip(STORE_GAUGES) {
            gauge.set(i64::try_from(read(stats)).unwrap_or(i64::MAX));
        }
        let mut out = String::new();
        // Writing into a string does not fail.
        let _ = prometheus_client::encoding::text::encode(&mut out, &self.prometheus.read());
        out
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::request::query::Query;

    #[test]
    fn clients_make_up_no_series() {
        let metrics = Metrics::new(|plural| {
            let rows = skiff_resources::table().iter();
            rows.filter(|row| row.plural == plural).cloned().collect()
        });
        for (plural, subresource) in [("pods", "log"), ("pods", "made-up"), ("invented", "status")] {
            let path = format!("/api/v1/namespaces/a/{plural}/b/{subresource}");
            let info = RequestInfo::parse(&Method::GET, &path, &Query::parse(""));
            let row = skiff_resources::find("", "v1", plural);
            metrics.answered(&info, row, 200, Duration::ZERO);
        }
        let text = metrics.text(&StoreStats::default());
        let labels = r#"{verb="GET",group="",version="v1",resource="pods",subresource="log",code="200"}"#;
        assert!(text.contains(labels), "{text}");
        assert!(!text.contains("made-up") && !text.contains("invented"), "{text}");
    }
}
