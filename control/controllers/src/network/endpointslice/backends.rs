//! The endpoints of a service, from its pods.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use k8s_openapi::{
    api::core::v1::{ObjectReference, Pod, Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_resources::validate::names;

use crate::{earlier_releases::name_if_valid, machinery::Object};

/// Most endpoints in one slice.
pub const MAX_ENDPOINTS: usize = 100;
/// The most ports in all slices of a Service. Each slice repeats the ports, and each pod that resolves a
/// named port differently needs a slice of its own.
const MAX_LISTED_PORTS: usize = 50_000;

/// The numbers that a pod gives to named ports, by name and protocol.
type Numbers<'a> = BTreeMap<(&'a str, &'a str), i32>;

/// One pod behind a service.
#[derive(Clone, Debug)]
pub struct Backend {
    pub pod: Arc<Pod>,
    /// `IPv4` or `IPv6`.
    pub family: &'static str,
    /// The pod's address of that family.
    pub address: String,
    /// Ports, with named ones resolved in this pod. Pods that resolve them alike share the list.
    pub ports: Arc<[Port]>,
    /// The pod is ready.
    pub serving: bool,
    /// The pod is being deleted.
    pub terminating: bool,
    /// Whether the backend may receive new connections.
    pub ready: bool,
    pub node: Option<String>,
    pub zone: Option<String>,
    /// The zone whose clients it serves, under `topology-mode: Auto`.
    pub for_zone: Option<String>,
    /// Name within a headless service.
    pub hostname: Option<String>,
}

impl Backend {
    /// Returns the `targetRef` of the backend's endpoint.
    pub fn target_ref(&self) -> ObjectReference {
        ObjectReference {
            kind: Some("Pod".into()),
            namespace: self.pod.metadata.namespace.clone(),
            name: self.pod.metadata.name.clone(),
            uid: self.pod.metadata.uid.clone(),
            ..ObjectReference::default()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    /// Name of the service port, maybe empty.
    pub name: String,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    pub port: i32,
    pub app_protocol: Option<String>,
}

/// The backends of a Service.
pub struct Backends {
    /// The backends, in a stable order.
    pub listed: Vec<Backend>,
    /// Whether no pod was left out because its slice would exceed [`MAX_LISTED_PORTS`].
    pub is_complete: bool,
}

/// Returns the backends of `service`. `zone` returns the zone of a node.
pub fn for_service(service: &Service, pods: &[Arc<Pod>], zone: &dyn Fn(&str) -> Option<String>) -> Backends {
    let spec = service.spec.clone().unwrap_or_default();
    let publish_all = spec.publish_not_ready_addresses == Some(true);
    let service_ports = spec.ports.as_deref().unwrap_or_default();
    let names: HashSet<_> = service_ports.iter().filter_map(target_name).collect();
    let mut backends = Vec::new();
    let mut listed_ports = 0;
    let mut is_complete = true;
    for family in families(service) {
        // Each list of ports, and the number of its backends.
        let mut lists: HashMap<Numbers<'_>, (Arc<[Port]>, usize)> = HashMap::new();
        for pod in pods.iter().filter(|p| !p.has_ended()) {
            let Some(address) = address(pod, family) else {
                continue;
            };
            let numbers = numbers(pod, &names);
            if lists
                .get(&numbers)
                .is_none_or(|(_, count)| count % MAX_ENDPOINTS == 0)
            {
                if listed_ports + service_ports.len() > MAX_LISTED_PORTS.max(service_ports.len()) {
                    is_complete = false;
                    continue;
                }
                listed_ports += service_ports.len();
            }
            let (ports, count) = lists.entry(numbers).or_insert_with_key(|numbers| {
                let ports = service_ports.iter().filter_map(|port| resolve(port, numbers));
                (ports.collect(), 0)
            });
            *count += 1;
            let serving = pod.is_ready();
            let terminating = pod.is_terminating();
            let node = Some(pod.node_name().to_owned()).filter(|n| !n.is_empty());
            backends.push(Backend {
                family,
                ports: Arc::clone(ports),
                serving,
                terminating,
                ready: publish_all || (serving && !terminating),
                zone: node.as_deref().and_then(zone),
                for_zone: None,
                node,
                hostname: hostname(service, pod),
                address,
                pod: pod.clone(),
            });
        }
    }
    Backends {
        listed: backends,
        is_complete,
    }
}

/// Groups backends by their family and ports, and keeps their order. A shared list is compared only once.
pub fn by_ports<'a>(
    backends: impl IntoIterator<Item = &'a Backend>,
) -> BTreeMap<(&'static str, Vec<Port>), Vec<&'a Backend>> {
    let mut positions = BTreeMap::new();
    let mut of_shared = HashMap::new();
    let mut groups: Vec<Vec<&Backend>> = Vec::new();
    for backend in backends {
        let shared = (backend.family, Arc::as_ptr(&backend.ports));
        let position = *of_shared.entry(shared).or_insert_with(|| {
            let key = (backend.family, backend.ports.to_vec());
            *positions.entry(key).or_insert(groups.len())
        });
        if position == groups.len() {
            groups.push(Vec::new());
        }
        groups[position].push(backend);
    }
    let group = |(key, position): (_, usize)| (key, std::mem::take(&mut groups[position]));
    positions.into_iter().map(group).collect()
}

pub fn families(service: &Service) -> Vec<&'static str> {
    let families = service.spec.iter().flat_map(|s| s.ip_families.iter().flatten());
    let known = families.filter_map(|f| ["IPv4", "IPv6"].into_iter().find(|k| k == f));
    let known: Vec<_> = known.collect();
    if known.is_empty() { vec!["IPv4"] } else { known }
}

/// Whether two states of a pod can give different endpoints.
pub fn differ(old: &Pod, new: &Pod) -> bool {
    old.uid() != new.uid()
        || old.labels() != new.labels()
        || old.is_terminating() != new.is_terminating()
        || old.is_ready() != new.is_ready()
        || old.has_ended() != new.has_ended()
        || old.node_name() != new.node_name()
        || old.ips() != new.ips()
}

fn address(pod: &Pod, family: &str) -> Option<String> {
    let is_in_family = |ip: &IpAddr| ip.is_ipv6() == (family == "IPv6");
    Some(pod.ips().into_iter().find(is_in_family)?.to_string())
}

fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    if spec.subdomain.as_deref() != Some(service.name()) {
        return None;
    }
    name_if_valid(&spec.hostname, names::dns1123_label)
}

/// Returns the name and protocol of a named `targetPort`.
fn target_name(port: &ServicePort) -> Option<(&str, &str)> {
    match &port.target_port {
        Some(IntOrString::String(name)) => Some((name, port.protocol.as_deref().unwrap_or("TCP"))),
        _ => None,
    }
}

/// Returns the numbers of those of a pod's ports that are in `names`. The first of a name counts.
fn numbers<'a>(pod: &'a Pod, names: &HashSet<(&'a str, &'a str)>) -> Numbers<'a> {
    let mut numbers = Numbers::new();
    for port in pod.pod_ports() {
        if let Some(name) = port.name.as_deref()
            && let key = (name, port.protocol.as_deref().unwrap_or("TCP"))
            && names.contains(&key)
        {
            numbers.entry(key).or_insert(port.container_port);
        }
    }
    numbers
}

fn resolve<'a>(port: &'a ServicePort, numbers: &Numbers<'a>) -> Option<Port> {
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let number = match &port.target_port {
        None | Some(IntOrString::Int(0)) => port.port,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(name)) => *numbers.get(&(name.as_str(), protocol))?,
    };
    Some(Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: protocol.to_owned(),
        port: number,
        app_protocol: name_if_valid(&port.app_protocol, names::qualified_name),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_share_their_ports_and_a_service_lists_only_so_many() {
        let port = |number| json!({"name": format!("p{number}"), "port": number, "targetPort": "http"});
        let service = json!({"spec": {"ports": Vec::from_iter((1..=1000).map(port))}});
        let service: Service = serde_json::from_value(service).unwrap();
        let backends = |number: fn(i32) -> i32| {
            let pod = |index| {
                let container =
                    json!({"name": "a", "ports": [{"name": "http", "containerPort": number(index)}]});
                let pod = json!({"spec": {"containers": [container]}, "status": {"podIP": "10.0.0.1"}});
                Arc::new(serde_json::from_value(pod).unwrap())
            };
            for_service(&service, &Vec::from_iter((1..=60).map(pod)), &|_| None)
        };
        let Backends {
            listed: alike,
            is_complete,
        } = backends(|_| 80);
        assert!(is_complete);
        assert!(alike.iter().all(|one| Arc::ptr_eq(&one.ports, &alike[0].ports)));
        assert_eq!((alike.len(), by_ports(&alike).len()), (60, 1));
        let distinct = backends(|index| index);
        assert!(!distinct.is_complete);
        assert_eq!(
            (distinct.listed.len(), by_ports(&distinct.listed).len()),
            (50, 50)
        );
    }
}
