//! Compares the ports that Services and probes connect to with the sockets on which a pod listens.

use std::{
    collections::{BTreeSet, HashMap},
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
};

use serde_json::Value;
use skiff_objects::{Conditions as _, PodFacts as _, ServiceFacts as _};

use super::{Case, is_starting, scope};
use crate::{
    api::{PODS, SERVICES, escape},
    cache::Lookup,
    format,
    object::{Object as _, container_statuses, pod_state},
};

const MAX_CLIENTS: usize = 32;
const MAX_PORTS: usize = 64;
const MAX_NAMED_SOCKETS: usize = 5;

/// A port of a pod that a client cannot reach.
pub struct Fault {
    pub reason: &'static str,
    pub why: String,
    pub remedy: String,
    /// The client's `namespace/name`, if it is a Service.
    pub service: Option<String>,
}

struct Client {
    name: String,
    /// The client's `namespace/name`, if it is a Service.
    service: Option<String>,
    ports: Vec<i64>,
    /// Whether the pod need not listen on these ports. The port of a headless Service is often a placeholder.
    is_optional: bool,
}

pub struct Ports {
    /// The Services and probes that connect to each pod, keyed by the pod's `namespace/name`.
    clients: HashMap<String, Vec<Rc<Client>>>,
    answers: Vec<Arc<Value>>,
}

/// Whether the ports of a pod are checked, which needs it to run in a network namespace of its own.
pub fn are_checked(pod: &Value) -> bool {
    matches!(pod_state(pod).1, "Running" | "NotReady") && !pod.uses_host_network()
}

impl Ports {
    pub fn read(case: &Case) -> Self {
        let pods = case.subjects_of(&PODS).map(|pod| &*pod.object);
        let pods = Vec::from_iter(pods.filter(|pod| are_checked(pod)));
        let mut clients: HashMap<_, _> = pods.iter().map(|pod| (pod.key(), probes(pod))).collect();
        let mut services = Vec::from_iter(case.subjects_of(&SERVICES).cloned());
        if let ([], Some(pod)) = (&*services, pods.first()) {
            services = case.evidence.find(scope::SERVICE, pod.namespace(), Lookup::All);
        }
        for service in services.iter().map(|service| &*service.object) {
            for slice in case.evidence.slices(service).unwrap_or_default() {
                let ports = slice
                    .items("ports")
                    .iter()
                    .filter(|port| port["protocol"] == "TCP");
                let client = Rc::new(Client {
                    name: format!("Service {}", service.name()),
                    service: Some(service.key()),
                    ports: ports.take(MAX_PORTS).map(|port| port.int("port")).collect(),
                    is_optional: service.is_headless(),
                });
                let mut is_cut = slice.items("ports").len() > MAX_PORTS;
                for endpoint in slice.items("endpoints") {
                    let pod = format!("{}/{}", service.namespace(), endpoint.text("targetRef.name"));
                    match clients.get_mut(&pod) {
                        Some(clients) if clients.len() < MAX_CLIENTS => clients.push(client.clone()),
                        Some(_) => is_cut = true,
                        None => {}
                    }
                }
                if is_cut {
                    case.evidence.skip(
                        "listening ports",
                        &format!("beyond {MAX_CLIENTS} Services of a pod, or {MAX_PORTS} ports"),
                    );
                }
            }
        }
        let mut questions = BTreeSet::new();
        for pod in pods.iter().filter(|pod| !clients[&pod.key()].is_empty()) {
            let namespace = escape(case.evidence.widen(pod.namespace()));
            questions.insert((pod.node_name(), format!("listeners/{namespace}")));
        }
        Self {
            answers: case.evidence.ask_nodes("listening ports", questions),
            clients,
        }
    }

    /// Returns the first port that clients cannot reach. Charts often list a port that is switched off, so a
    /// closed port of a Service that also has a served one only sets the note `unused`.
    pub fn fault(&self, pod: &Value, unused: &mut Option<String>) -> Option<Fault> {
        let sockets = self
            .answers
            .iter()
            .find_map(|answer| answer[pod.uid()].as_array())?;
        let sockets: Vec<SocketAddr> = sockets
            .iter()
            .filter_map(|socket| socket.as_str()?.parse().ok())
            .collect();
        let is_ready = pod.is_ready();
        let may_follow = container_statuses(pod)
            .any(|status| is_starting(pod, status.time("state.running.startedAt")))
            && (sockets.is_empty() || !is_ready);
        let on = |port: i64| {
            sockets
                .iter()
                .filter(move |socket| i64::from(socket.port()) == port)
        };
        let is_served = |port: &i64| on(*port).any(|socket| !socket.ip().is_loopback());
        for client in self.clients.get(&pod.key())? {
            let name = &client.name;
            let is_partly_served = client.ports.iter().any(is_served);
            for port in client.ports.iter().filter(|port| !is_served(port)) {
                let (reason, found) = match on(*port).next() {
                    Some(socket) => ("LoopbackOnly", format!("only on {socket}")),
                    None if client.is_optional || may_follow => continue,
                    None if is_partly_served => {
                        unused.get_or_insert_with(|| {
                            format!(
                                "{name} also leads to port {port}, on which pod {} does not listen.",
                                pod.name()
                            )
                        });
                        continue;
                    }
                    None if sockets.is_empty() => ("NotListening", "on no TCP port".into()),
                    None => {
                        let named =
                            Vec::from_iter(sockets.iter().take(MAX_NAMED_SOCKETS).map(ToString::to_string));
                        ("WrongPort", format!("on {}", named.join(", ")))
                    }
                };
                return Some(Fault {
                    reason,
                    why: format!("{name} connects to port {port}, but the pod listens {found}."),
                    remedy: advise(client, *port, &sockets),
                    service: client.service.clone(),
                });
            }
        }
        None
    }
}

/// Returns the remedy for a client that cannot reach `port` on a pod with these sockets.
fn advise(client: &Client, port: i64, sockets: &[SocketAddr]) -> String {
    let is_on_loopback = sockets.iter().any(|socket| i64::from(socket.port()) == port);
    let open = sockets.iter().filter(|socket| !socket.ip().is_loopback());
    let open = BTreeSet::from_iter(open.map(SocketAddr::port));
    if is_on_loopback || open.is_empty() {
        return format!("Make the server listen on 0.0.0.0:{port}.");
    }
    let open = format::one_of(&Vec::from_iter(open.iter().map(ToString::to_string)));
    match &client.service {
        Some(_) => format!("Set targetPort to {open} in {}.", client.name),
        None => format!("Set the probe's port to {open}."),
    }
}

/// Returns the probes that may keep a pod from being ready, or have restarted it.
fn probes(pod: &Value) -> Vec<Rc<Client>> {
    if pod.is_ready() && container_statuses(pod).all(|status| status.int("restartCount") == 0) {
        return Vec::new();
    }
    let mut clients = Vec::new();
    for container in pod.init_and_main_containers() {
        for kind in ["startupProbe", "readinessProbe", "livenessProbe"] {
            for (_, action) in container
                .entries(kind)
                .filter(|(_, action)| action.text("host").is_empty())
            {
                let Some(port) = action.get("port") else { continue };
                let named = container
                    .items("ports")
                    .iter()
                    .find(|named| named["name"] == *port);
                if let Some(port) = named.map_or(port, |named| &named["containerPort"]).as_i64() {
                    clients.push(Rc::new(Client {
                        name: format!("The {kind}"),
                        service: None,
                        ports: vec![port],
                        is_optional: false,
                    }));
                }
            }
        }
    }
    clients
}
