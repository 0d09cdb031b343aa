//! Reads the addresses and protocols of a Service.

use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive, sync::Arc, time::Duration};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use kube::ResourceExt as _;
use skiff_netns_proxy::Protocol;
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::{
    load_balancer::{FROM_POOL, SOURCE_RANGES},
    service::is_unproxied,
};

use super::NodeLocation;

/// Returns the ranges of `loadBalancerSourceRanges`, or of its annotation if the field is empty. Source:
/// `GetLoadBalancerSourceRanges` in k8s.io/cloud-provider.
fn written_ranges(service: &Service) -> Vec<&str> {
    let field = service
        .spec
        .iter()
        .flat_map(|spec| spec.load_balancer_source_ranges.iter().flatten());
    let field: Vec<_> = field.map(String::as_str).collect();
    match service.annotations().get(SOURCE_RANGES) {
        Some(list) if field.is_empty() && !list.trim().is_empty() => list.split(',').collect(),
        _ => field,
    }
}

/// Returns the clients that may use the load balancer addresses; `None`: all. As with kube-proxy, this
/// restricts no other address and no node port. A range that does not parse admits nobody.
pub fn client_ranges(service: &Service) -> Option<Vec<RangeInclusive<IpAddr>>> {
    let ranges = written_ranges(service);
    if ranges.is_empty() {
        return None;
    }
    let parsed = ranges.iter().filter_map(|range| range.trim().parse().ok());
    Some(
        parsed
            .map(|range: IpNet| range.network()..=range.broadcast())
            .collect(),
    )
}

/// Returns the [`client_ranges`] of the listeners on this node.
pub(super) fn source_ranges(
    service: &Service,
    location: &NodeLocation,
) -> Option<Arc<[RangeInclusive<IpAddr>]>> {
    let mut clients = client_ranges(service)?;
    // The node's own connections to a balancer's address on one of its interfaces come from that address.
    if location
        .address()
        .is_some_and(|node| clients.iter().any(|range| range.contains(&node)))
    {
        let is_from_pool = is_from_pool(service);
        let may_be_here = |ip: &IpAddr| is_from_pool || location.machine.has(*ip);
        let own = balancer_listeners(service, location)
            .into_iter()
            .filter(may_be_here);
        clients.extend(own.map(|ip| ip..=ip));
    }
    Some(clients.into())
}

/// Turns a load balancer into a Service of the type NodePort, which is all that a node sees of it if another
/// process serves its addresses.
#[expect(clippy::disallowed_fields, reason = "it writes the type")]
pub(crate) fn reduce_to_node_ports(service: &mut Service) {
    if service.is_load_balancer()
        && let Some(spec) = &mut service.spec
    {
        spec.type_ = Some("NodePort".into());
        service.status = None;
    }
}

/// Returns the entries of `ports`.
pub(crate) fn service_ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| &spec.ports).flatten()
}

/// Returns the entries of `externalIPs`.
pub(crate) fn external_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let declared = service
        .spec
        .iter()
        .flat_map(|spec| spec.external_ips.iter().flatten());
    declared.filter_map(|ip| ip.parse().ok())
}

/// Whether a Service has external IPs or load balancer addresses.
pub(crate) fn has_external_addresses(service: &Service) -> bool {
    external_ips(service)
        .chain(balancer_addresses(service))
        .next()
        .is_some()
}

/// Whether a load balancer shows an address of this node.
pub(crate) fn is_shown_here(service: &Service, location: &NodeLocation) -> bool {
    wants_node_addresses(service, location) && balancer_addresses(service).any(|ip| location.is_known_as(ip))
}

/// Returns the addresses in a load balancer's status, and the local addresses that stand for this node's
/// among them. The table of ports decides which of them the node binds.
pub(super) fn balancer_listeners(service: &Service, location: &NodeLocation) -> Vec<IpAddr> {
    let mut addresses: Vec<_> = balancer_addresses(service).collect();
    if is_shown_here(service, location) {
        addresses.extend(location.balancer_addresses());
        addresses.extend(location.spare_addresses());
    }
    without_repeats(addresses)
}

/// Returns each address once, in the order of the first mentions.
pub(crate) fn without_repeats(addresses: impl IntoIterator<Item = IpAddr>) -> Vec<IpAddr> {
    let mut seen = BTreeSet::new();
    addresses.into_iter().filter(|ip| seen.insert(*ip)).collect()
}

/// Whether a load balancer belongs to another controller than the built-in one.
pub(crate) fn is_foreign(service: &Service, location: &NodeLocation) -> bool {
    let has_class = |spec: &ServiceSpec| spec.load_balancer_class.is_some();
    location.is_balancer_disabled || service.spec.as_ref().is_some_and(has_class)
}

/// Returns the addresses that this Service in particular has got, from the pool or from another controller.
pub(crate) fn assigned_addresses(service: &Service, location: &NodeLocation) -> impl Iterator<Item = IpAddr> {
    let is_assigned = is_foreign(service, location) || is_from_pool(service);
    balancer_addresses(service).filter(move |_| is_assigned)
}

/// Returns the load balancer addresses that are not handled elsewhere.
pub(crate) fn balancer_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref())
        .flat_map(|balancer| balancer.ingress.iter().flatten())
        // "Proxy": the load balancer sends to node ports, and answers for its address itself.
        .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"))
        .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
}

/// Whether the controller may give this Service the addresses of nodes.
pub(crate) fn wants_node_addresses(service: &Service, location: &NodeLocation) -> bool {
    let is_ours = service.is_load_balancer() && !is_foreign(service, location);
    // With a pool, a Service that has been refused an address gets none of the nodes either.
    is_ours && !is_for_gateway(service) && pool_condition(service).is_none()
}

/// Whether a Service only holds the address of a Gateway, whose listeners claim the ports.
pub(crate) fn is_for_gateway(service: &Service) -> bool {
    service
        .annotations()
        .contains_key(skiff_protocol::gateway::SERVICE_ANNOTATION)
}

/// Whether a Service's address is from the cluster's pool. Only controllers write the status, so users cannot
/// have an address announced.
pub(crate) fn is_from_pool(service: &Service) -> bool {
    pool_condition(service) == Some("True")
}

fn pool_condition(service: &Service) -> Option<&str> {
    let mut conditions = service
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    Some(&conditions.find(|known| known.type_ == FROM_POOL)?.status)
}

/// Whether a Service's labels keep the proxy from it. DNS and routes still serve it, as CoreDNS and ingress
/// controllers do.
pub(crate) fn is_for_another_proxy(service: &Service) -> bool {
    is_unproxied(service.labels())
}

/// Whether a Service has ports of an unsupported protocol (SCTP).
pub(crate) fn has_unserved_ports(service: &Service) -> bool {
    let is_proxied = !is_for_another_proxy(service) && !service.cluster_ips().is_empty();
    is_proxied && service_ports(service).any(|port| protocol(port.protocol.as_deref()).is_none())
}

/// Returns the timeout of a Service's `ClientIP` session affinity, if it has that.
pub(super) fn affinity(spec: &ServiceSpec) -> Option<Duration> {
    if spec.session_affinity.as_deref() != Some("ClientIP") {
        return None;
    }
    let config = spec.session_affinity_config.as_ref();
    let seconds = config.and_then(|config| u64::try_from(config.client_ip.as_ref()?.timeout_seconds?).ok());
    Some(Duration::from_secs(seconds.unwrap_or(10_800)))
}

pub(crate) fn protocol(text: Option<&str>) -> Option<Protocol> {
    match text.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        _ => None,
    }
}
