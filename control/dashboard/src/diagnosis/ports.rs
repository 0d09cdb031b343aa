//! Compares the ports that Services and probes connect to with the sockets on which a pod listens.

use std::{
    collections::{BTreeSet, HashMap},
    net::SocketAddr,
    sync::Arc,
};

use serde_json::Value;

use super::{Case, is_recent, scope};
use crate::{
    api::{PODS, SERVICES, escape},
    object::{Object as _, container_statuses, containers, pod_state},
};

const MAX_NAMED_SOCKETS: usize = 5;

struct Client {
    name: String,
    port: i64,
    /// The port of a headless Service is often a placeholder.
    is_optional: bool,
}

pub struct Ports {
    /// By pod UID.
    clients: HashMap<String, Vec<Client>>,
    answers: Vec<Arc<Value>>,
}

impl Ports {
    pub fn read(case: &Case) -> Self {
        let is_running =
            |pod: &&Value| matches!(pod_state(pod).1, "Running" | "NotReady") && !pod.is("spec.hostNetwork");
        let pods = Vec::from_iter(case.of(&PODS).map(|pod| &*pod.object).filter(is_running));
        let mut clients: HashMap<_, _> = pods
            .iter()
            .map(|pod| (pod.uid().to_owned(), probes(pod)))
            .collect();
        let mut services = Vec::from_iter(case.of(&SERVICES).cloned());
        if let ([], Some(pod)) = (&*services, pods.first()) {
            services = case.evidence.find(scope::SERVICE, pod.namespace(), |_| true);
        }
        for service in services.iter().map(|service| &*service.object) {
            for slice in case.evidence.slices(service).unwrap_or_default() {
                let ports = slice
                    .items("ports")
                    .iter()
                    .filter(|port| port["protocol"] == "TCP");
                for endpoint in slice.items("endpoints") {
                    if let Some(clients) = clients.get_mut(endpoint.text("targetRef.uid")) {
                        clients.extend(ports.clone().map(|port| Client {
                            name: format!("Service {}", service.name()),
                            port: port.int("port"),
                            is_optional: service.at("spec.clusterIP") == "None",
                        }));
                    }
                }
            }
        }
        let mut questions = BTreeSet::new();
        for pod in pods.iter().filter(|pod| !clients[pod.uid()].is_empty()) {
            let namespace = escape(case.evidence.widen(pod.namespace()));
            questions.insert((pod.text("spec.nodeName"), format!("listeners/{namespace}")));
        }
        Self {
            answers: case.evidence.ask_nodes("listening ports", questions),
            clients,
        }
    }

    /// Returns the reason and explanation for the first port that clients cannot reach.
    pub fn fault(&self, pod: &Value) -> Option<(&'static str, String)> {
        let sockets = self
            .answers
            .iter()
            .find_map(|answer| answer[pod.uid()].as_array())?;
        let sockets: Vec<SocketAddr> = sockets
            .iter()
            .filter_map(|socket| socket.as_str()?.parse().ok())
            .collect();
        let is_starting =
            container_statuses(pod).any(|status| is_recent(status.time("state.running.startedAt")));
        self.clients.get(pod.uid())?.iter().find_map(
            |Client {
                 name,
                 port,
                 is_optional,
             }| {
                let mut on_port = sockets.iter().filter(|socket| i64::from(socket.port()) == *port);
                if on_port.clone().any(|socket| !socket.ip().is_loopback()) {
                    return None;
                }
                let (reason, found) = match on_port.next() {
                    Some(socket) => (
                        "LoopbackOnly",
                        format!("only on {socket}. Make the server listen on 0.0.0.0"),
                    ),
                    None if *is_optional => return None,
                    None if is_starting
                        && (sockets.is_empty() || pod.condition("Ready", "True").is_none()) =>
                    {
                        return None;
                    }
                    None if sockets.is_empty() => ("NotListening", "on no TCP port".into()),
                    None => {
                        let named =
                            Vec::from_iter(sockets.iter().take(MAX_NAMED_SOCKETS).map(ToString::to_string));
                        ("WrongPort", format!("on {}", named.join(", ")))
                    }
                };
                Some((
                    reason,
                    format!("{name} connects to port {port}, but the pod listens {found}."),
                ))
            },
        )
    }
}

/// Returns the probes that may keep a pod from being ready.
fn probes(pod: &Value) -> Vec<Client> {
    let mut clients = Vec::new();
    for container in containers(pod).filter(|_| pod.condition("Ready", "True").is_none()) {
        for kind in ["startupProbe", "readinessProbe"] {
            for (_, action) in container
                .entries(kind)
                .filter(|(_, action)| action.text("host").is_empty())
            {
                let Some(port) = action.get("port") else { continue };
                let named = container
                    .items("ports")
                    .iter()
                    .find(|named| named["name"] == *port);
                let port = named.map_or(port, |named| &named["containerPort"]).as_i64();
                clients.extend(port.map(|port| Client {
                    name: format!("The {kind}"),
                    port,
                    is_optional: false,
                }));
            }
        }
    }
    clients
}
