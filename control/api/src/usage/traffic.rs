//! The traffic counters that a node's Service proxy and Ingress report, and their rates.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use serde::Deserialize;

use super::scrape::{Report, Span};

/// The subject of a counter. Services and Ingresses are `namespace/name`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    Service(String),
    Ingress(String),
    /// A pod, as the backend of any Service in this namespace.
    Backend(String, IpAddr),
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counter {
    /// Cumulative.
    total: u64,
    in_flight: u64,
}

/// The counters of each subject, by port or route. They are kept apart, because each can be reset or removed
/// alone.
#[derive(Default)]
pub(super) struct Counters(HashMap<Subject, HashMap<String, Counter>>);

impl Counters {
    fn add(&mut self, subject: Subject, series: String, total: u64, in_flight: u64) {
        let counter = self.0.entry(subject).or_default().entry(series).or_default();
        counter.total = counter.total.saturating_add(total);
        counter.in_flight = counter.in_flight.saturating_add(in_flight);
    }
}

/// The report of the Service proxy. Unused ports and backends are left out, since every node lists all of the
/// cluster.
pub(super) struct Connections(Counters);

/// The report of the Ingress.
#[derive(Default)]
pub(super) struct Requests(Counters);

impl AsRef<Counters> for Connections {
    fn as_ref(&self) -> &Counters {
        &self.0
    }
}

impl AsRef<Counters> for Requests {
    fn as_ref(&self) -> &Counters {
        &self.0
    }
}

impl Report for Connections {
    const PATH: &'static str = "/services";
    const MAX_AGE: Duration = Duration::from_secs(2);
    const IS_CUMULATIVE: bool = true;

    fn parse(json: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Document {
            ports: Vec<Port>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Port {
            service: String,
            port: u16,
            protocol: String,
            connections: u64,
            in_flight: u64,
            backends: Vec<Backend>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Backend {
            address: SocketAddr,
            connections: u64,
            in_flight: u64,
        }
        let Document { ports } = serde_json::from_slice(json)?;
        let mut counters = Counters::default();
        for port in ports.into_iter().filter(|port| port.connections > 0) {
            let series = format!("{}:{}/{}", port.service, port.port, port.protocol);
            let (namespace, _) = port.service.split_once('/').unwrap_or_default();
            for backend in port.backends.iter().filter(|backend| backend.connections > 0) {
                let subject = Subject::Backend(namespace.to_owned(), backend.address.ip());
                counters.add(subject, series.clone(), backend.connections, backend.in_flight);
            }
            counters.add(
                Subject::Service(port.service),
                series,
                port.connections,
                port.in_flight,
            );
        }
        Ok(Self(counters))
    }
}

impl Report for Requests {
    const PATH: &'static str = "/ingress";
    const MAX_AGE: Duration = Connections::MAX_AGE;
    const IS_CUMULATIVE: bool = true;

    fn parse(json: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Document {
            #[serde(default)]
            routes: Vec<Route>,
        }
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct Route {
            /// The kind of a Gateway's route; empty for an Ingress.
            kind: String,
            ingress: String,
            host: String,
            path: String,
            path_type: String,
            service: String,
            requests: u64,
        }
        let Document { routes } = serde_json::from_slice(json)?;
        let mut counters = Counters::default();
        for route in routes {
            let series = [
                &route.kind,
                &route.ingress,
                &route.service,
                &route.host,
                &route.path_type,
                &route.path,
            ];
            let series = series.map(String::as_str).join(" ");
            counters.add(Subject::Service(route.service), series.clone(), route.requests, 0);
            if route.kind.is_empty() {
                counters.add(Subject::Ingress(route.ingress), series, route.requests, 0);
            }
        }
        Ok(Self(counters))
    }
}

impl<R: AsRef<Counters>> Span<R> {
    /// The increase per second; `None` if the node does not list the subject. A counter that was reset adds
    /// nothing, and a new one began at zero.
    pub(super) fn rate(&self, subject: &Subject) -> Option<f64> {
        let earlier = R::as_ref(&self.earlier).0.get(subject);
        let increase = |(series, now): (&String, &Counter)| {
            let then = earlier.and_then(|earlier| earlier.get(series));
            now.total.saturating_sub(then.map_or(0, |then| then.total)) as f64
        };
        let increase: f64 = R::as_ref(&self.latest).0.get(subject)?.iter().map(increase).sum();
        Some(increase / self.window.as_secs_f64())
    }

    /// The open connections; `None` if the node does not list the subject.
    pub(super) fn in_flight(&self, subject: &Subject) -> Option<f64> {
        let counters = R::as_ref(&self.latest).0.get(subject)?;
        Some(counters.values().map(|counter| counter.in_flight as f64).sum())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    /// The rate of a Service over two seconds, from the counters of its ports.
    fn rate(earlier: &[(u16, u64)], latest: &[(u16, u64)]) -> Option<f64> {
        let report = |ports: &[(u16, u64)]| {
            let port = |(port, connections): &(u16, u64)| json!({"service": "n/web", "port": port, "protocol": "tcp", "connections": connections, "inFlight": 0, "backends": []});
            let ports: Vec<Value> = ports.iter().map(port).collect();
            Arc::new(Connections::parse(json!({"ports": ports}).to_string().as_bytes()).unwrap())
        };
        let span = Span {
            earlier: report(earlier),
            latest: report(latest),
            window: Duration::from_secs(2),
        };
        span.rate(&Subject::Service("n/web".into()))
    }

    #[test]
    fn a_reset_or_removed_counter_is_no_spike_and_hides_no_other() {
        assert_eq!(rate(&[(80, 10), (81, 0)], &[(80, 30), (81, 4)]), Some(12.0));
        assert_eq!(rate(&[(80, 9000), (81, 10)], &[(80, 800), (81, 20)]), Some(5.0));
        assert_eq!(rate(&[(80, 9000), (81, 5000)], &[(81, 5010)]), Some(5.0));
        assert_eq!(rate(&[(80, 9000)], &[]), None);
    }
}
