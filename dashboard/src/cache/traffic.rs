//! Traffic rates, from the cumulative counters of each node's Service proxy and Ingress.

use std::{collections::HashMap, sync::Arc, time::Duration};

use serde_json::Value;
use skiff_diagnosis::cache::{Cache, Feed};
use skiff_objects::Conditions as _;
use tokio::time::Instant;

use crate::{
    api::{Failure, NODES},
    object::{IngressRule, Object as _},
};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Keeps one slow node from holding up the others.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// The subject of a counter. Services and Ingresses are `namespace/name`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Flow {
    Route {
        /// The Ingress, or empty for the sum over all Ingresses. Nodes report a canary under the Ingress
        /// whose requests it shares.
        ingress: String,
        service: String,
        host: String,
        path: String,
        is_exact: bool,
    },
    /// A default backend, which nodes report once per host, without a path.
    Fallback {
        ingress: String,
        service: String,
    },
    /// All rules of a Gateway API route that lead to one Service.
    GatewayRoute {
        kind: String,
        route: String,
        service: String,
    },
    Service(String),
    Backend {
        service: String,
        ip: String,
    },
}

impl Flow {
    pub fn from_rule(ingress: &Value, rule: &IngressRule) -> Self {
        let service = format!("{}/{}", ingress.namespace(), rule.service);
        let is_canary = ingress["metadata"]["annotations"]["nginx.ingress.kubernetes.io/canary"] == "true";
        let matcher = [rule.host, rule.path, rule.path_type];
        if rule.is_default() {
            let ingress = ingress.key();
            return Self::Fallback { ingress, service };
        }
        let owner = if is_canary { String::new() } else { ingress.key() };
        Self::route(owner, service, matcher)
    }

    /// Nodes report a prefix without its trailing slash, and an empty path as `/`.
    fn route(ingress: String, service: String, [host, path, path_type]: [&str; 3]) -> Self {
        let host = host.to_owned();
        let is_exact = path_type == "Exact";
        let path = if is_exact {
            path
        } else {
            path.trim_end_matches('/')
        }
        .to_owned();
        Self::Route {
            ingress,
            service,
            host,
            path,
            is_exact,
        }
    }
}

/// Counters as a node reports them, or their rates per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Measure {
    /// Requests of a route, connections otherwise.
    pub count: f64,
    pub errors: f64,
    pub bytes: f64,
    /// Open connections; not a counter.
    pub open: i64,
    pub p99_micros: Option<u64>,
    /// Whether a proxy has ejected this backend.
    pub failing: bool,
}

impl Measure {
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.errors += other.errors;
        self.bytes += other.bytes;
        self.open += other.open;
        self.p99_micros = self.p99_micros.max(other.p99_micros);
        self.failing |= other.failing;
    }

    /// Returns the rates since `earlier`. A counter that was reset counts as no traffic.
    fn rates(self, earlier: Self, seconds: f64) -> Self {
        let rate = |now: f64, then: f64| (now - then).max(0.0) / seconds;
        Self {
            count: rate(self.count, earlier.count),
            errors: rate(self.errors, earlier.errors),
            bytes: rate(self.bytes, earlier.bytes),
            ..self
        }
    }
}

type Flows = HashMap<Flow, Measure>;

#[derive(Clone, Default)]
pub struct Traffic {
    /// Rates summed over the nodes, with the latency of the slowest.
    pub flows: Flows,
    /// Nodes that did not report.
    pub missing: Vec<String>,
}

fn counters(services: &Value, ingress: &Value) -> Flows {
    let mut flows = Flows::new();
    let mut add = |flow, entry: &Value, [count, errors, p99]: [&str; 3]| {
        flows.entry(flow).or_default().add(Measure {
            count: entry.int(count) as f64,
            errors: entry.int(errors) as f64,
            bytes: entry.int("received") as f64 + entry.int("sent") as f64,
            open: entry.int("inFlight"),
            p99_micros: entry[p99].as_u64(),
            failing: entry.is("failing"),
        });
    };
    let of_proxy = ["connections", "failures", "connectP99"];
    for port in services.items("ports") {
        let service = || port.text("service").to_owned();
        add(Flow::Service(service()), port, of_proxy);
        for backend in port.items("backends") {
            // Only a backend with an IP address can be matched with a pod.
            if let Ok(address) = backend.text("address").parse::<std::net::SocketAddr>() {
                let service = service();
                let ip = address.ip().to_string();
                add(Flow::Backend { service, ip }, backend, of_proxy);
            }
        }
    }
    for route in ingress.items("routes") {
        let [kind, ingress, service, host, path] =
            ["kind", "ingress", "service", "host", "path"].map(|field| route.text(field).to_owned());
        let of_route = ["requests", "errors", "latencyP99"];
        if !kind.is_empty() {
            let flow = Flow::GatewayRoute {
                kind,
                route: ingress,
                service,
            };
            add(flow, route, of_route);
        } else if path.is_empty() {
            add(Flow::Fallback { ingress, service }, route, of_route);
        } else {
            let matcher = [&host, &path, route.text("pathType")];
            let of_all_ingresses = Flow::route(String::new(), service.clone(), matcher);
            add(of_all_ingresses, route, of_route);
            add(Flow::route(ingress, service, matcher), route, of_route);
        }
    }
    flows
}

async fn poll(cache: &Cache, node: &str) -> Result<(Instant, Flows), Failure> {
    let [services, ingress] =
        ["services", "ingress"].map(|report| format!("{}/proxy/{report}", NODES.object("", node)));
    let both = futures::future::join(cache.api.get(&services), cache.api.get(&ingress));
    let (services, ingress) = tokio::time::timeout(NODE_TIMEOUT, both)
        .await
        .map_err(|_| Failure::Unreachable(format!("node {node} timed out")))?;
    // The built-in Ingress may be disabled.
    Ok((Instant::now(), counters(&services?, &ingress.unwrap_or_default())))
}

pub(super) async fn run(cache: Cache, feed: Arc<Feed<Traffic>>) {
    let mut earlier = HashMap::<String, (Instant, Flows)>::new();
    let mut changes = cache.changes();
    loop {
        let nodes = cache.nodes();
        if nodes.is_loading() {
            let _ = changes.changed().await;
            continue;
        }
        let ready = nodes.data.iter().filter(|node| node.is_ready());
        let names: Vec<String> = ready.map(|node| node.name().to_owned()).collect();
        let reports = futures::future::join_all(names.iter().map(|name| poll(&cache, name))).await;
        let mut traffic = Traffic::default();
        let mut failure = nodes.failure;
        let mut latest = HashMap::new();
        for (name, report) in names.into_iter().zip(reports) {
            match report {
                Ok((time, flows)) => {
                    let (then, before) = earlier.remove(&name).unwrap_or((time, Flows::new()));
                    let seconds = (time - then).as_secs_f64().max(0.001);
                    for (flow, now) in &flows {
                        let rates = now.rates(*before.get(flow).unwrap_or(now), seconds);
                        traffic.flows.entry(flow.clone()).or_default().add(rates);
                    }
                    latest.insert(name, (time, flows));
                }
                Err(error) => {
                    traffic.missing.push(name);
                    failure = Some(error);
                }
            }
        }
        match failure {
            Some(failure) if latest.is_empty() => feed.lose(failure),
            _ => feed.update(|data| *data = traffic),
        }
        earlier = latest;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_are_summed_and_a_reset_counter_is_no_negative_rate() {
        let measure = |connections: u64| {
            let port = json!({"service": "n/web", "connections": connections});
            counters(&json!({"ports": [port, port]}), &Value::Null)[&Flow::Service("n/web".into())]
        };
        assert_eq!(measure(30).rates(measure(10), 2.0).count, 20.0);
        assert_eq!(measure(1).rates(measure(30), 2.0).count, 0.0);
    }

    #[test]
    fn an_exact_rule_and_a_prefix_of_one_path_each_have_their_own_requests() {
        let kinds = [("Exact", "/a", 1), ("Exact", "/a/", 2), ("Prefix", "/a", 4)];
        let paths = kinds.map(|(kind, path, _)| json!({"path": path, "pathType": kind, "backend": {"service": {"name": "web"}}}));
        let ingress = json!({"metadata": {"namespace": "n", "name": "i"}, "spec": {"rules": [{"http": {"paths": paths}}]}});
        let routes = kinds.map(|(kind, path, requests)| json!({"ingress": "n/i", "service": "n/web", "path": path, "pathType": kind, "requests": requests}));
        let flows = counters(&Value::Null, &json!({"routes": routes}));
        let counts =
            crate::object::ingress_rules(&ingress).map(|rule| flows[&Flow::from_rule(&ingress, &rule)].count);
        assert_eq!(Vec::from_iter(counts), [1.0, 2.0, 4.0]);
    }
}
