//! Converts a Service and its EndpointSlices to the values that the proxy and DNS use. No I/O.
//!
//! One Service becomes several proxy services if:
//! - internal and external clients may use different endpoints (a traffic policy `Local` on one side);
//! - it has addresses of two families, each with its own endpoints. External addresses and node ports use those of the first family,
//!   except UDP node ports, which exist per family;
//! - only some clients may use its load balancer addresses.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    time::Duration,
};

use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Service, ServicePort},
    discovery::v1::{Endpoint, EndpointSlice},
};
use skiff_names::load_balancer::FROM_POOL;
use skiff_netns_proxy::{
    self as proxy, Backend, Port, Protocol,
    dns::{self, NamedPort, ServiceRecord},
};

use crate::sleep;

/// The node's location, as traffic policies and hints see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeLocation {
    /// Name of the node.
    pub node: String,
    /// Its zone, if it has one.
    pub zone: Option<String>,
    /// Addresses of the host that node ports listen on; empty: all.
    pub node_port_addresses: Vec<IpAddr>,
    /// Whether it is excluded from load balancers.
    pub is_excluded: bool,
    /// Its current address.
    pub address: Option<IpAddr>,
    /// All current addresses of its machine.
    pub addresses: Vec<IpAddr>,
    /// The API server that it joined, at loopback, if that runs on the same machine.
    pub server: Option<SocketAddr>,
}

/// A Service in the proxy's terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Proxied {
    /// Empty for headless and ExternalName Services, which exist only in DNS.
    pub services: Vec<proxy::Service>,
    /// The health-check node port, and the number of local endpoints.
    pub health: Option<(u16, usize)>,
}

/// The name suffix of the proxy service for external clients, if that is a separate one.
const EXTERNAL_SUFFIX: &str = ":external";

/// The name suffix of the proxy service for the second IP family.
const SECOND_FAMILY_SUFFIX: &str = ":second-family";

/// The name suffix of the proxy service for load balancer addresses with source ranges.
const LOAD_BALANCER_SUFFIX: &str = ":load-balancer";

/// Returns all names that a Service may have in the proxy.
pub(super) fn names(name: &str) -> [String; 4] {
    [
        name.to_owned(),
        format!("{name}{EXTERNAL_SUFFIX}"),
        format!("{name}{SECOND_FAMILY_SUFFIX}"),
        format!("{name}{LOAD_BALANCER_SUFFIX}"),
    ]
}

/// Converts a Service for the node at `location`.
pub(super) fn service(
    name: &str,
    service: &Service,
    slices: &[&EndpointSlice],
    location: &NodeLocation,
) -> Proxied {
    let Some(spec) = &service.spec else {
        return Proxied::default();
    };
    let addresses = cluster_ips(service);
    let Some(first) = addresses
        .first()
        .filter(|_| spec.type_.as_deref() != Some("ExternalName"))
    else {
        return Proxied::default();
    };
    let (addresses, second): (Vec<IpAddr>, Vec<IpAddr>) = addresses
        .iter()
        .partition(|address| address.is_ipv4() == first.is_ipv4());
    let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let seconds = spec
            .session_affinity_config
            .as_ref()
            .and_then(|config| config.client_ip.as_ref()?.timeout_seconds)
            .and_then(|seconds| u64::try_from(seconds).ok())
            .unwrap_or(10_800);
        Duration::from_secs(seconds)
    });
    let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let reach = |local: bool| {
        if local {
            Reach::Node(location)
        } else {
            Reach::Cluster(location)
        }
    };
    let own_server = own_server(name, slices, location);
    let ports = |family: IpAddr, reach: Reach<'_>, outside: bool| -> Vec<Port> {
        let slices = of_family(slices, family);
        let ports = spec.ports.iter().flatten();
        ports
            .filter_map(|port| {
                Some(Port {
                    name: port.name.clone().unwrap_or_default(),
                    protocol: protocol(port.protocol.as_deref())?,
                    port: u16::try_from(port.port).ok()?,
                    node_port: port
                        .node_port
                        .and_then(|port| u16::try_from(port).ok())
                        .filter(|port| outside && *port != 0),
                    backends: match own_server {
                        Some(address) => vec![Backend {
                            address,
                            terminating: false,
                        }],
                        None => backends(port, &slices, reach),
                    },
                })
            })
            .collect()
    };
    let inside_local = local(&spec.internal_traffic_policy);
    let outside_local = local(&spec.external_traffic_policy);
    let mut external = external_addresses(service);
    let clients = source_ranges(service);
    let balanced = match clients {
        Some(_) => balancer_addresses(service).collect(),
        None => Vec::new(),
    };
    external.retain(|address| !balanced.contains(address));
    // Its pod may wake on any node, and a held client cannot move there.
    let prefers_local = outside_local && sleep::settings(service).is_some();
    let outside = if prefers_local {
        Reach::NodeFirst(location)
    } else {
        reach(outside_local)
    };
    let together = inside_local == outside_local && !prefers_local;
    let inside = proxy::Service {
        name: name.to_owned(),
        addresses,
        ports: ports(*first, reach(inside_local), together),
        affinity,
        host_addresses: location.node_port_addresses.clone(),
        external: if together { external.clone() } else { Vec::new() },
        clients: None,
    };
    let mut services = vec![inside];
    let has_outside =
        !external.is_empty() || spec.ports.iter().flatten().any(|port| port.node_port.is_some());
    if !together && has_outside {
        services.push(proxy::Service {
            name: format!("{name}{EXTERNAL_SUFFIX}"),
            addresses: Vec::new(),
            ports: ports(*first, outside, true),
            affinity,
            host_addresses: location.node_port_addresses.clone(),
            external,
            clients: None,
        });
    }
    if !balanced.is_empty() {
        services.push(proxy::Service {
            name: format!("{name}{LOAD_BALANCER_SUFFIX}"),
            addresses: Vec::new(),
            ports: ports(*first, outside, false),
            affinity,
            host_addresses: Vec::new(),
            external: balanced,
            clients,
        });
    }
    if let Some(one) = second.first() {
        let mut ports = ports(*one, reach(inside_local), together);
        // TCP listeners accept both families, and listeners on specific addresses exist already.
        let everywhere = location.node_port_addresses.is_empty();
        let served = ports
            .iter_mut()
            .filter(|port| port.protocol == Protocol::Tcp || !everywhere);
        served.for_each(|port| port.node_port = None);
        services.push(proxy::Service {
            name: format!("{name}{SECOND_FAMILY_SUFFIX}"),
            ports,
            addresses: second,
            affinity,
            host_addresses: Vec::new(),
            external: Vec::new(),
            clients: None,
        });
    }
    // A host-network pod may be about to bind the same port. Such pods never sleep.
    if sleep::settings(service).is_some() && !sleep::has_slept(service, slices) {
        let unserved = services
            .iter_mut()
            .filter(|one| one.ports.iter().all(|port| port.backends.is_empty()));
        unserved.for_each(|one| one.external.clear());
    }
    let health = spec
        .health_check_node_port
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port != 0 && outside_local)
        .map(|port| {
            (
                port,
                local_endpoints(&of_family(slices, *first), location).max(prefers_local.into()),
            )
        });
    Proxied { services, health }
}

/// Returns where pods reach the cluster's only API server, if it runs on this machine. It published the address that the machine had at
/// its start, which may have changed since, or be gone without a network.
fn own_server(name: &str, slices: &[&EndpointSlice], location: &NodeLocation) -> Option<SocketAddr> {
    let server = location.server.filter(|_| name == super::API_SERVICE)?;
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let published: Vec<IpAddr> = endpoints
        .flat_map(|endpoint| &endpoint.addresses)
        .filter_map(|address| address.parse().ok())
        .collect();
    let [published] = published[..] else { return None };
    let is_current = location.addresses.contains(&published);
    let address = if is_current {
        Some(published)
    } else {
        location.address
    };
    // Policies match the machine by its address. A server that listens only on loopback has published a loopback address.
    let address = address.filter(|_| !published.is_loopback());
    Some(address.map_or(server, |ip| SocketAddr::new(ip, server.port())))
}

/// Returns the clients that may use the load balancer addresses; `None`: all. As with kube-proxy, this restricts no other address and
/// no node port.
fn source_ranges(service: &Service) -> Option<Vec<RangeInclusive<IpAddr>>> {
    let ranges = service.spec.as_ref()?.load_balancer_source_ranges.as_ref()?;
    let parsed = ranges.iter().filter_map(|range| range.trim().parse().ok());
    let clients = parsed.map(|range: IpNet| range.network()..=range.broadcast());
    (!ranges.is_empty()).then(|| clients.collect())
}

/// Returns the external IPs and the load balancer addresses.
pub(super) fn external_addresses(service: &Service) -> Vec<IpAddr> {
    let spec = service.spec.iter();
    let declared = spec.flat_map(|spec| spec.external_ips.iter().flatten());
    let mut seen = BTreeSet::new();
    declared
        .filter_map(|ip| ip.parse().ok())
        .chain(balancer_addresses(service))
        .filter(|ip| seen.insert(*ip))
        .collect()
}

/// Returns the load balancer addresses that are not handled elsewhere.
pub(super) fn balancer_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref())
        .flat_map(|balancer| balancer.ingress.iter().flatten())
        // "Proxy": the load balancer sends to node ports, and answers for its address itself.
        .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"))
        .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
}

/// Whether its address is from the cluster's pool. Only controllers write the status, so users cannot have an address announced.
pub(super) fn is_from_pool(service: &Service) -> bool {
    let mut conditions = service
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|known| known.type_ == FROM_POOL && known.status == "True")
}

/// Returns the Service's pool address if this node is eligible to announce it, which needs endpoints for its clients.
pub(super) fn announced(
    service: &Service,
    slices: &[&EndpointSlice],
    location: &NodeLocation,
) -> Option<Ipv4Addr> {
    let status = service.status.as_ref()?;
    let spec = service.spec.as_ref()?;
    let is_local =
        spec.external_traffic_policy.as_deref() == Some("Local") && sleep::settings(service).is_none();
    let is_fit = !location.is_excluded && (!is_local || local_endpoints(slices, location) > 0);
    let ingress = status.load_balancer.as_ref()?.ingress.as_ref()?.first()?;
    (is_from_pool(service) && is_fit).then(|| ingress.ip.as_ref()?.parse().ok())?
}

/// Whether it has ports of an unsupported protocol (SCTP).
pub(super) fn has_unserved_ports(service: &Service) -> bool {
    let spec = service.spec.iter();
    let mut ports = spec.flat_map(|spec| spec.ports.iter().flatten());
    ports.any(|port| protocol(port.protocol.as_deref()).is_none())
}

pub(super) fn protocol(text: Option<&str>) -> Option<Protocol> {
    match text.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        _ => None,
    }
}

fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    let Some(spec) = &service.spec else {
        return Vec::new();
    };
    let listed = spec.cluster_ips.iter().flatten().chain(&spec.cluster_ip);
    let mut seen = BTreeSet::new();
    listed
        .filter_map(|ip| ip.parse().ok())
        .filter(|ip| seen.insert(*ip))
        .collect()
}

/// Returns the slices of the family of `address`, or all if there is none: the proxy handles both families, and the cluster's servers
/// may have addresses of the other one only.
pub(super) fn of_family<'s>(slices: &[&'s EndpointSlice], address: IpAddr) -> Vec<&'s EndpointSlice> {
    let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
    let own: Vec<_> = slices
        .iter()
        .copied()
        .filter(|slice| slice.address_type == family)
        .collect();
    if own.is_empty() { slices.to_vec() } else { own }
}

/// The endpoints to consider.
#[derive(Clone, Copy)]
pub(super) enum Reach<'a> {
    /// All, preferring those hinted for this node or its zone.
    Cluster(&'a NodeLocation),
    /// Those on this node: traffic policy `Local`.
    Node(&'a NodeLocation),
    /// The same, but all for a TCP port that has no ready one here.
    NodeFirst(&'a NodeLocation),
}

/// An endpoint address that may get connections.
struct Candidate<'a> {
    backend: Backend,
    endpoint: &'a Endpoint,
}

/// Returns the backends of a Service port. A slice has the target port under the port's name.
pub(super) fn backends(port: &ServicePort, slices: &[&EndpointSlice], reach: Reach<'_>) -> Vec<Backend> {
    let wanted = port.name.as_deref().unwrap_or_default();
    let mut found: Vec<Candidate<'_>> = Vec::new();
    for slice in slices {
        let number = slice.ports.iter().flatten().find(|candidate| {
            candidate.name.as_deref().unwrap_or_default() == wanted
                && candidate.protocol.as_deref().unwrap_or("TCP") == port.protocol.as_deref().unwrap_or("TCP")
        });
        let Some(number) = number
            .and_then(|port| port.port)
            .and_then(|port| u16::try_from(port).ok())
        else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten() {
            let Some(terminating) = usable(endpoint) else {
                continue;
            };
            let addresses = endpoint
                .addresses
                .iter()
                .filter_map(|address| address.parse::<IpAddr>().ok())
                .filter(|ip| !is_own_host(*ip));
            found.extend(addresses.map(|ip| Candidate {
                backend: Backend {
                    address: SocketAddr::new(ip, number),
                    terminating,
                },
                endpoint,
            }));
        }
    }
    match reach {
        Reach::NodeFirst(location)
            if protocol(port.protocol.as_deref()) == Some(Protocol::Tcp)
                && !found
                    .iter()
                    .any(|one| !one.backend.terminating && is_on(one.endpoint, location)) => {}
        Reach::Node(location) | Reach::NodeFirst(location) => {
            found.retain(|candidate| is_on(candidate.endpoint, location))
        }
        Reach::Cluster(location) => prefer_hinted(&mut found, location),
    }
    let backends: BTreeSet<Backend> = found.into_iter().map(|candidate| candidate.backend).collect();
    backends.into_iter().collect()
}

/// Whether an endpoint is hinted for this node; `None` if it has no such hint.
type Hint<'a> = &'a dyn Fn(&Endpoint) -> Option<bool>;

/// Keeps only the endpoints that the EndpointSlice controller wants used from here, if every ready one has such a hint and
/// one of them is ours; node hints go before zone hints. Source: Kubernetes, "Topology aware routing", safeguards.
fn prefer_hinted(candidates: &mut Vec<Candidate<'_>>, location: &NodeLocation) {
    fn ready<'a, 'b>(candidates: &'b [Candidate<'a>]) -> impl Iterator<Item = &'a Endpoint> + 'b {
        let ready = candidates
            .iter()
            .filter(|candidate| !candidate.backend.terminating);
        ready.map(|candidate| candidate.endpoint)
    }
    let on_node = |endpoint: &Endpoint| -> Option<bool> {
        let nodes = endpoint
            .hints
            .as_ref()?
            .for_nodes
            .as_ref()
            .filter(|nodes| !nodes.is_empty())?;
        Some(nodes.iter().any(|node| node.name == location.node))
    };
    let in_zone = |endpoint: &Endpoint| -> Option<bool> {
        let zones = endpoint
            .hints
            .as_ref()?
            .for_zones
            .as_ref()
            .filter(|zones| !zones.is_empty())?;
        Some(
            zones
                .iter()
                .any(|zone| Some(&zone.name) == location.zone.as_ref()),
        )
    };
    for hint in [&on_node as Hint<'_>, &in_zone] {
        let all_hinted = ready(candidates).all(|endpoint| hint(endpoint).is_some());
        if all_hinted && ready(candidates).any(|endpoint| hint(endpoint) == Some(true)) {
            candidates.retain(|candidate| hint(candidate.endpoint) == Some(true));
            return;
        }
    }
}

/// Whether an address refers to the connecting host itself. Connections to backends other than pods are made from the host, so a slice,
/// which any user may write, must not expose its loopback to pods.
fn is_own_host(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

fn is_on(endpoint: &Endpoint, location: &NodeLocation) -> bool {
    endpoint.node_name.as_deref() == Some(&location.node)
}

/// Counts the ready endpoints on this node.
fn local_endpoints(slices: &[&EndpointSlice], location: &NodeLocation) -> usize {
    let all = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let local: BTreeSet<&String> = all
        .filter(|endpoint| is_on(endpoint, location) && usable(endpoint) == Some(false))
        .flat_map(|endpoint| endpoint.addresses.first())
        .collect();
    local.len()
}

/// Returns `Some(terminating)` for an endpoint that may get connections. Absent conditions mean ready; an endpoint published while not
/// ready counts as ready, whatever its other conditions. Source: Kubernetes, "EndpointSlices", conditions.
fn usable(endpoint: &Endpoint) -> Option<bool> {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let ready = conditions.ready.unwrap_or(true);
    let serving = conditions.serving.unwrap_or(ready);
    let terminating = conditions.terminating.unwrap_or(false);
    match (ready, serving && terminating) {
        (true, _) => Some(false),
        (false, true) => Some(true),
        (false, false) => None,
    }
}

/// Returns the DNS record of a Service.
pub(super) fn record(service: &Service, slices: &[&EndpointSlice]) -> ServiceRecord {
    let spec = service.spec.clone().unwrap_or_default();
    if spec.type_.as_deref() == Some("ExternalName") {
        return ServiceRecord {
            external_name: spec.external_name,
            ..ServiceRecord::default()
        };
    }
    let addresses = cluster_ips(service);
    let headless = addresses.is_empty();
    let unready = spec.publish_not_ready_addresses.unwrap_or(false);
    let named = |name: &Option<String>, kind: &Option<String>, port: i32| -> Option<NamedPort> {
        let number = u16::try_from(port).ok()?;
        Some((
            name.clone().unwrap_or_default(),
            protocol(kind.as_deref())?,
            number,
        ))
    };
    let mut endpoints: Vec<dns::Endpoint> = Vec::new();
    let mut ports = Vec::new();
    if headless {
        for slice in slices {
            let of_slice = slice.ports.iter().flatten();
            let of_slice: Vec<NamedPort> = of_slice
                .filter_map(|port| named(&port.name, &port.protocol, port.port?))
                .collect();
            for endpoint in slice.endpoints.iter().flatten() {
                let ready = endpoint
                    .conditions
                    .as_ref()
                    .and_then(|conditions| conditions.ready)
                    .unwrap_or(true);
                if !ready && !unready {
                    continue;
                }
                let host = endpoint.hostname.clone().filter(|name| !name.is_empty());
                for address in endpoint.addresses.iter().filter_map(|text| text.parse().ok()) {
                    let is_same = |known: &&mut dns::Endpoint| known.address == address && known.host == host;
                    // An endpoint may be in two slices, each with some of its ports.
                    if let Some(known) = endpoints.iter_mut().find(is_same) {
                        let new = of_slice.iter().filter(|port| !known.ports.contains(port));
                        let new: Vec<_> = new.cloned().collect();
                        known.ports.extend(new);
                        continue;
                    }
                    endpoints.push(dns::Endpoint {
                        host: host.clone(),
                        address,
                        ports: of_slice.clone(),
                    });
                }
            }
        }
    } else {
        ports = spec
            .ports
            .iter()
            .flatten()
            .filter_map(|port| named(&port.name, &port.protocol, port.port))
            .collect();
    }
    ServiceRecord {
        addresses,
        external_name: None,
        endpoints,
        ports,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
        serde_json::from_value(value).expect("object")
    }

    fn slice() -> EndpointSlice {
        parse(json!({
            "addressType": "IPv4",
            "ports": [{"name": "web", "port": 8080, "protocol": "TCP"}],
            "endpoints": [
                {"addresses": ["10.1.0.1"], "conditions": {"ready": true}},
                {"addresses": ["10.1.0.2"], "conditions": {"ready": false}},
                {"addresses": ["10.1.0.3"], "conditions": {"ready": false, "serving": true, "terminating": true}},
                {"addresses": ["10.1.0.4"], "hostname": "web-0"}
            ]
        }))
    }

    fn only(proxied: Proxied) -> proxy::Service {
        let [service] = proxied.services.try_into().expect("one service");
        service
    }

    /// Returns the last octet of the address of each backend of a port.
    fn backends_of(service: &proxy::Service) -> Vec<u8> {
        let last = |backend: &Backend| match backend.address.ip() {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(_) => 0,
        };
        service.ports[0].backends.iter().map(last).collect()
    }

    fn here() -> NodeLocation {
        NodeLocation {
            node: "here".into(),
            zone: Some("east".into()),
            ..NodeLocation::default()
        }
    }

    #[test]
    fn addresses_of_two_families_lead_to_the_endpoints_of_their_own() {
        let object: Service = parse(json!({"spec": {
            "type": "NodePort", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5", "fd00:96::5"],
            "ports": [{"name": "web", "port": 80, "nodePort": 30080},
                {"name": "dns", "port": 53, "nodePort": 30053, "protocol": "UDP"}]}}));
        let second: EndpointSlice = parse(json!({
            "addressType": "IPv6", "ports": [{"name": "web", "port": 8080}],
            "endpoints": [{"addresses": ["fd00:1::1"]}]}));
        let proxied = service("n/s", &object, &[&slice(), &second], &here());
        let [first, second] = &proxied.services[..] else {
            panic!("{proxied:?}")
        };
        assert_eq!(first.addresses, ["10.96.0.5".parse::<IpAddr>().expect("address")]);
        assert!(
            first.ports[0]
                .backends
                .iter()
                .all(|backend| backend.address.is_ipv4())
        );
        assert_eq!(first.ports[0].node_port, Some(30080));
        assert!(names("n/s").contains(&second.name));
        assert_eq!(
            second.addresses,
            ["fd00:96::5".parse::<IpAddr>().expect("address")]
        );
        let backends: Vec<String> = second.ports[0]
            .backends
            .iter()
            .map(|b| b.address.to_string())
            .collect();
        assert_eq!(backends, ["[fd00:1::1]:8080"]);
        let node_ports: Vec<_> = second.ports.iter().map(|port| port.node_port).collect();
        assert_eq!(
            node_ports,
            [None, Some(30053)],
            "TCP is listened for by the first"
        );
    }

    #[test]
    fn external_addresses_without_backends_are_kept_only_after_a_sleep() {
        for (annotation, kept) in [("other", 0), (skiff_sleep_protocol::FOOTPRINT, 1)] {
            let object: Service = parse(json!({
                "metadata": {"annotations": {"skiff.dev/sleep-after": "1m", annotation: "{}"}},
                "spec": {"clusterIP": "10.96.0.5", "externalIPs": ["192.0.2.10"], "ports": [{"port": 80}]}}));
            assert_eq!(
                service("n/s", &object, &[], &here()).services[0].external.len(),
                kept
            );
        }
    }

    #[test]
    fn a_local_service_that_may_sleep_is_served_by_every_node() {
        let object: Service = parse(json!({
            "metadata": {"annotations": {"skiff.dev/sleep-after": "1m"}},
            "spec": {"clusterIP": "10.96.0.5", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000,
                "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
            "status": {"conditions": [{"type": FROM_POOL, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}],
                "loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}}}));
        assert!(announced(&object, &[], &here()).is_some());
        assert_eq!(service("n/s", &object, &[], &here()).health, Some((31000, 1)));
        let external = |slice: &_| backends_of(&service("n/s", &object, &[slice], &here()).services[1]);
        let mut slice = slice();
        assert_eq!(external(&slice), [1, 3, 4]);
        slice.endpoints.as_mut().unwrap()[0].node_name = Some("here".into());
        assert_eq!(external(&slice), [1]);
    }

    #[test]
    fn an_address_of_the_pool_is_announced_where_clients_from_outside_find_endpoints() {
        let object = |policy: &str, from_pool: &str| -> Service {
            parse(json!({
                "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]},
                    "conditions": [{"type": FROM_POOL, "status": from_pool, "reason": "R", "message": "",
                        "lastTransitionTime": "2026-01-01T00:00:00Z"}]}
            }))
        };
        let slice: EndpointSlice = parse(json!({"addressType": "IPv4", "endpoints": [
            {"addresses": ["10.1.0.1"], "nodeName": "here"}
        ]}));
        let there = NodeLocation {
            node: "there".into(),
            ..here()
        };
        let excluded = NodeLocation {
            is_excluded: true,
            ..here()
        };
        let address = Some(Ipv4Addr::new(192, 0, 2, 1));
        let cluster = object("Cluster", "True");
        assert_eq!(announced(&cluster, &[&slice], &there), address);
        assert_eq!(announced(&cluster, &[&slice], &excluded), None);
        let local = object("Local", "True");
        assert_eq!(announced(&local, &[&slice], &here()), address);
        assert_eq!(announced(&local, &[&slice], &there), None);
        assert_eq!(announced(&object("Cluster", "False"), &[&slice], &here()), None);
    }

    #[test]
    fn a_policy_of_local_keeps_to_the_endpoints_of_this_node_on_its_side_only() {
        let object: Service = parse(json!({
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30100,
                "externalIPs": ["192.0.2.7"], "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "192.0.2.2", "ipMode": "Proxy"}]}}
        }));
        let slice: EndpointSlice = parse(json!({
            "addressType": "IPv4", "ports": [{"name": "web", "port": 8080}],
            "endpoints": [
                {"addresses": ["10.1.0.1"], "nodeName": "here"},
                {"addresses": ["10.1.0.2"], "nodeName": "there"},
                {"addresses": ["10.1.0.3"], "nodeName": "here", "conditions": {"ready": false}}
            ]
        }));
        let proxied = service("n/s", &object, &[&slice], &here());
        assert_eq!(proxied.health, Some((30100, 1)));
        let [inside, outside] = &proxied.services[..] else {
            panic!("{proxied:?}")
        };
        assert_eq!(
            (backends_of(inside), inside.ports[0].node_port),
            (vec![1, 2], None)
        );
        assert!(inside.external.is_empty());
        assert_eq!(
            (backends_of(outside), outside.ports[0].node_port),
            (vec![1], Some(30080))
        );
        assert_eq!(
            outside.external,
            ["192.0.2.7", "192.0.2.1"].map(|ip| ip.parse::<IpAddr>().expect("address"))
        );
        assert!(names("n/s").contains(&outside.name) && outside.addresses.is_empty());

        let mut both = object.clone();
        both.spec.as_mut().expect("spec").internal_traffic_policy = Some("Local".into());
        assert_eq!(backends_of(&only(service("n/s", &both, &[&slice], &here()))), [1]);
        let nobody = NodeLocation {
            node: "elsewhere".into(),
            ..here()
        };
        let proxied = service("n/s", &object, &[&slice], &nobody);
        assert_eq!(proxied.health, Some((30100, 0)));
        assert!(proxied.services[1].ports[0].backends.is_empty());
    }

    #[test]
    fn ranges_of_a_load_balancer_restrict_its_addresses_and_nothing_else() {
        let object: Service = parse(json!({
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5", "loadBalancerSourceRanges": ["192.0.2.128/25 "],
                "externalIPs": ["192.0.2.7"], "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
        }));
        let proxied = service("n/s", &object, &[&slice()], &here());
        let [open, restricted] = &proxied.services[..] else {
            panic!("{proxied:?}")
        };
        let address = |last: u8| IpAddr::from([192, 0, 2, last]);
        assert_eq!((&open.clients, &open.external[..]), (&None, &[address(7)][..]));
        assert_eq!(open.ports[0].node_port, Some(30080));
        assert_eq!(restricted.clients, Some(vec![address(128)..=address(255)]));
        assert_eq!(restricted.external, [address(1)]);
        assert_eq!(restricted.ports[0].node_port, None);
        assert_eq!(backends_of(restricted), backends_of(open));
        assert!(names("n/s").contains(&restricted.name));
    }

    #[test]
    fn hints_are_followed_when_every_ready_endpoint_has_one_and_one_is_ours() {
        let object: Service = parse(json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}}));
        let of = |endpoints: serde_json::Value| {
            let slice: EndpointSlice =
                parse(json!({"addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints}));
            backends_of(&only(service("n/s", &object, &[&slice], &here())))
        };
        let zone = |last: u8, zone: &str| json!({"addresses": [format!("10.1.0.{last}")], "hints": {"forZones": [{"name": zone}]}});
        assert_eq!(of(json!([zone(1, "east"), zone(2, "west")])), [1]);
        assert_eq!(
            of(json!([zone(1, "north"), zone(2, "west")])),
            [1, 2],
            "none is ours"
        );
        assert_eq!(
            of(json!([zone(1, "east"), {"addresses": ["10.1.0.2"]}])),
            [1, 2],
            "one has no hint"
        );
        let node = |last: u8, node: &str| {
            json!({"addresses": [format!("10.1.0.{last}")],
                "hints": {"forZones": [{"name": "east"}], "forNodes": [{"name": node}]}})
        };
        assert_eq!(of(json!([node(1, "here"), node(2, "there")])), [1]);
        assert_eq!(
            of(json!([node(1, "there"), node(2, "there")])),
            [1, 2],
            "the zone then"
        );
    }

    #[test]
    fn the_only_api_server_is_found_wherever_its_machine_is_now() {
        let object: Service = parse(json!({"spec": {"clusterIP": "10.96.0.1", "ports": [{"port": 443}]}}));
        let reached = |name: &str, published: &[&str], now: &str| {
            let endpoints: Vec<_> = published.iter().map(|ip| json!({ "addresses": [ip] })).collect();
            let slice: EndpointSlice =
                parse(json!({"addressType": "IPv4", "ports": [{"port": 6443}], "endpoints": endpoints}));
            let location = NodeLocation {
                address: now.parse().ok(),
                addresses: vec!["127.0.0.1".parse().unwrap(), "192.0.2.9".parse().unwrap()],
                server: "127.0.0.1:6443".parse().ok(),
                ..here()
            };
            let service = only(service(name, &object, &[&slice], &location));
            let backends = service.ports[0].backends.iter();
            backends.map(|one| one.address.to_string()).collect::<Vec<_>>()
        };
        let api = "default/kubernetes";
        assert_eq!(
            reached(api, &["192.0.2.1"], "198.51.100.7"),
            ["198.51.100.7:6443"]
        );
        assert_eq!(
            reached(api, &["192.0.2.9"], "198.51.100.7"),
            ["192.0.2.9:6443"],
            "another one that it was told to publish"
        );
        assert_eq!(reached(api, &["192.0.2.1"], "127.0.0.1"), ["127.0.0.1:6443"]);
        assert_eq!(reached(api, &["127.0.0.1"], "198.51.100.7"), ["127.0.0.1:6443"]);
        let all = ["192.0.2.1", "192.0.2.2"];
        assert_eq!(reached(api, &all, "198.51.100.7").len(), 2);
        assert!(reached("default/other", &["127.0.0.1"], "198.51.100.7").is_empty());
    }

    #[test]
    fn the_hosts_loopback_is_no_backend_however_it_is_written() {
        let object: Service = parse(json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}}));
        let slice: EndpointSlice = parse(
            json!({"addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [
                {"addresses": ["127.0.0.1"]}, {"addresses": ["127.8.8.8"]}, {"addresses": ["0.0.0.0"]}, {"addresses": ["::1"]},
                {"addresses": ["::ffff:127.0.0.1"]}, {"addresses": ["10.1.0.9"]}
            ]}),
        );
        assert_eq!(
            backends_of(&only(service("n/s", &object, &[&slice], &here()))),
            [9]
        );
    }

    #[test]
    fn published_endpoints_that_are_not_ready_count_as_ready() {
        let endpoint: Endpoint = parse(json!({"addresses": ["10.1.0.1"],
            "conditions": {"ready": true, "serving": false, "terminating": true}}));
        assert_eq!(usable(&endpoint), Some(false));
    }

    #[test]
    fn only_endpoints_that_may_get_connections_are_backends() {
        let object: Service = parse(json!({
            "metadata": {"name": "s"},
            "spec": {"clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "sessionAffinity": "ClientIP",
                "ports": [{"name": "web", "port": 80, "nodePort": 30080}, {"name": "other", "port": 81}]}
        }));
        let value = only(service("n/s", &object, &[&slice()], &NodeLocation::default()));
        assert_eq!(value.addresses.len(), 1);
        assert_eq!(value.affinity, Some(Duration::from_secs(10_800)));
        assert_eq!(value.ports[0].node_port, Some(30080));
        let backend = |text: &str, terminating| Backend {
            address: text.parse().expect("address"),
            terminating,
        };
        assert_eq!(
            value.ports[0].backends,
            vec![
                backend("10.1.0.1:8080", false),
                backend("10.1.0.3:8080", true),
                backend("10.1.0.4:8080", false)
            ]
        );
        assert!(value.ports[1].backends.is_empty());
    }

    #[test]
    fn a_headless_service_is_only_in_dns() {
        let object: Service = parse(json!({"spec": {"clusterIP": "None", "ports": [{"port": 80}]}}));
        assert_eq!(
            service("n/s", &object, &[&slice()], &NodeLocation::default()),
            Proxied::default()
        );
        // Pods whose port of the same name has another number are in another slice; one is in both.
        let other: EndpointSlice = parse(json!({
            "addressType": "IPv4", "ports": [{"name": "web", "port": 9090}],
            "endpoints": [{"addresses": ["10.1.0.1"]}, {"addresses": ["10.1.0.5"]}]
        }));
        let record = record(&object, &[&slice(), &other]);
        let hosts: Vec<_> = record.endpoints.iter().map(|one| one.host.as_deref()).collect();
        assert_eq!(hosts, [None, Some("web-0"), None]);
        let numbers = |one: &dns::Endpoint| one.ports.iter().map(|port| port.2).collect();
        let ports: Vec<Vec<u16>> = record.endpoints.iter().map(numbers).collect();
        assert_eq!(ports, [vec![8080, 9090], vec![8080], vec![9090]]);
    }

    #[test]
    fn an_external_name_is_an_alias() {
        let object: Service = parse(json!({"spec": {"type": "ExternalName", "externalName": "db.test"}}));
        assert_eq!(record(&object, &[]).external_name.as_deref(), Some("db.test"));
    }
}
