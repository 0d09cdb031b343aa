//! `skiff services`: per-Service statistics of the nodes' proxies.
//!
//! Each node counts its own proxy's traffic. Counts are summed; connect times are those of the slowest node.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use serde::Deserialize;
use skiff_objects::Conditions as _;

use crate::{
    args::ServicesArgs,
    choice::Choice,
    executor,
    output::{aligned, amount, say},
    requests,
};

/// One node's statistics.
#[derive(Deserialize)]
struct Report {
    ports: Vec<Port>,
}

/// A port of a service on one node, or the sum of several.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
struct Port {
    service: String,
    port: u16,
    protocol: String,
    connections: u64,
    in_flight: u64,
    failures: u64,
    retries: u64,
    received: u64,
    sent: u64,
    /// Microseconds.
    connect_p50: Option<u64>,
    connect_p99: Option<u64>,
    backends: Vec<Backend>,
    /// The state of a Service that may sleep.
    sleep: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
struct Backend {
    address: String,
    connections: u64,
    in_flight: u64,
    /// The connections that a policy denied.
    failures: u64,
    failing: bool,
}

type Key = (String, u16, String);

/// Prints a line for each port of each service.
pub fn run(choice: &Choice, args: &ServicesArgs) -> Result<()> {
    executor::runtime()?.block_on(async {
        let client = super::administration::connect(choice).await?.client();
        let before = all(&client).await?;
        tokio::time::sleep(Duration::from_secs_f64(args.interval)).await;
        let after = all(&client).await?;
        let wanted = args.filter.as_deref().unwrap_or_default();
        let mut rows = vec![header(after.values().any(|port| port.sleep.is_some()))];
        for (key, port) in after.iter().filter(|((service, ..), _)| service.contains(wanted)) {
            let earlier = before.get(key).map_or(0, |port| port.connections);
            let fresh = port.connections.saturating_sub(earlier) as f64;
            rows.push(row(port, (args.interval > 0.0).then(|| fresh / args.interval)));
            if args.backends {
                rows.extend(port.backends.iter().map(|backend| backend_row(port, backend)));
            }
        }
        for line in aligned(&rows) {
            say!("{line}");
        }
        Ok(())
    })
}

/// Fetches the ports of all nodes and sums them.
async fn all(client: &Client) -> Result<BTreeMap<Key, Port>> {
    let nodes = requests::list::<Node>(client).await?;
    let mut sums: BTreeMap<Key, Port> = BTreeMap::new();
    let mut asked = 0;
    for node in nodes.iter().filter(|node| node.is_ready()) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let report: Report = requests::get(client, &format!("/api/v1/nodes/{name}/proxy/services"))
            .await
            .with_context(|| format!("query node {name}"))?;
        asked += 1;
        for port in report.ports {
            let key = (port.service.clone(), port.port, port.protocol.clone());
            sums.entry(key).and_modify(|sum| sum.add(&port)).or_insert(port);
        }
    }
    ensure!(asked > 0, "no node is ready");
    Ok(sums)
}

impl Port {
    /// Adds another node's counts.
    fn add(&mut self, other: &Self) {
        self.connections += other.connections;
        self.in_flight += other.in_flight;
        self.failures += other.failures;
        self.retries += other.retries;
        self.received += other.received;
        self.sleep = self.sleep.take().or(other.sleep.clone());
        self.sent += other.sent;
        self.connect_p50 = self.connect_p50.max(other.connect_p50);
        self.connect_p99 = self.connect_p99.max(other.connect_p99);
        for backend in &other.backends {
            let mut all = self.backends.iter_mut();
            match all.find(|known| known.address == backend.address) {
                Some(known) => {
                    known.connections += backend.connections;
                    known.in_flight += backend.in_flight;
                    known.failures += backend.failures;
                    known.failing |= backend.failing;
                }
                None => self.backends.push(backend.clone()),
            }
        }
    }
}

type Row = [String; 11];

/// Returns the table's heading. The last column exists only if a Service may sleep.
fn header(has_sleep: bool) -> Row {
    [
        "SERVICE",
        "PORT",
        "CONNECTIONS",
        "RATE",
        "IN-FLIGHT",
        "FAILED",
        "RETRIED",
        "CONNECT P50/P99",
        "RECEIVED",
        "SENT",
        if has_sleep { "SLEEP" } else { "" },
    ]
    .map(str::to_owned)
}

/// Returns the owner and the port for display. A pod's host port is reported as
/// `namespace/pod:hostport:number:…`.
fn names(port: &Port) -> (&str, String) {
    let of_host = port.service.split_once(":hostport:");
    match of_host.and_then(|(pod, rest)| Some((pod, rest.split_once(':')?.0))) {
        Some((pod, number)) => (pod, format!("hostport {number}/{}", port.protocol)),
        None => (&port.service, format!("{}/{}", port.port, port.protocol)),
    }
}

fn row(port: &Port, rate: Option<f64>) -> Row {
    let (service, number) = names(port);
    [
        service.to_owned(),
        number,
        port.connections.to_string(),
        rate.map_or("-".into(), |rate| format!("{rate:.1}/s")),
        port.in_flight.to_string(),
        port.failures.to_string(),
        port.retries.to_string(),
        format!("{} / {}", time(port.connect_p50), time(port.connect_p99)),
        amount(port.received),
        amount(port.sent),
        port.sleep.clone().unwrap_or_default(),
    ]
}

fn backend_row(port: &Port, backend: &Backend) -> Row {
    let all: u64 = port.backends.iter().map(|backend| backend.connections).sum();
    let share = backend.connections as f64 * 100.0 / all.max(1) as f64;
    let mut row = Row::default();
    row[0] = format!(
        "  {}{}",
        backend.address,
        if backend.failing { " (failing)" } else { "" }
    );
    row[2] = backend.connections.to_string();
    row[3] = format!("{share:.0} %");
    row[4] = backend.in_flight.to_string();
    if backend.failures > 0 {
        row[5] = backend.failures.to_string();
    }
    row
}

fn time(micros: Option<u64>) -> String {
    match micros {
        None => "-".into(),
        Some(micros) if micros < 1000 => format!("{micros} us"),
        Some(micros) if micros < 1_000_000 => format!("{:.1} ms", micros as f64 / 1e3),
        Some(micros) => format!("{:.1} s", micros as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend(address: &str, connections: u64) -> Backend {
        Backend {
            address: address.into(),
            connections,
            ..Backend::default()
        }
    }

    #[test]
    fn a_host_port_is_shown_by_its_pod_and_number() {
        let port = Port {
            service: "default/web:hostport:5081:Tcp:0.0.0.0:1b9d".into(),
            port: 80,
            protocol: "tcp".into(),
            ..Port::default()
        };
        assert_eq!(names(&port), ("default/web", "hostport 5081/tcp".to_owned()));
    }

    #[test]
    fn what_nodes_count_is_added_up_and_backends_get_their_share() {
        let mut sum = Port {
            service: "default/web".into(),
            port: 80,
            protocol: "tcp".into(),
            connections: 3,
            connect_p50: Some(40),
            backends: vec![backend("10.1.0.1:80", 3)],
            ..Port::default()
        };
        let other = Port {
            connections: 5,
            sent: 1_500_000,
            connect_p50: Some(1500),
            backends: vec![backend("10.1.0.1:80", 3), backend("10.1.0.2:80", 2)],
            ..sum.clone()
        };
        sum.add(&other);
        let rows = [
            header(false),
            row(&sum, Some(2.0)),
            backend_row(&sum, &sum.backends[0]),
        ];
        let lines = aligned(&rows);
        assert!(
            lines[0].starts_with("SERVICE ") && lines[0].ends_with(" SENT"),
            "{lines:?}"
        );
        let words: Vec<&str> = lines[1].split_whitespace().collect();
        assert_eq!(&words[..5], ["default/web", "80/tcp", "8", "2.0/s", "0"]);
        assert!(
            lines[1].contains("1.5 ms / -") && lines[1].ends_with("1.5 MB"),
            "{lines:?}"
        );
        assert!(
            lines[2].starts_with("  10.1.0.1:80") && lines[2].contains("75 %"),
            "{lines:?}"
        );
    }
}
