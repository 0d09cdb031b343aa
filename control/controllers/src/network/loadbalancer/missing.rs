//! Finds the addresses of the pool and the `externalIPs` that no machine has, from what the nodes report. No
//! I/O.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use skiff_objects::{Conditions as _, ServiceFacts as _};
use skiff_protocol::names::{
    load_balancer::{LOCAL_ADDRESSES, MISSING_ADDRESSES},
    service::is_unproxied,
};

use crate::machinery::Object;

/// Returns the addresses that a node neither has nor can announce.
fn listed(node: &Node) -> impl Iterator<Item = Ipv4Addr> {
    let text = node.annotations().get(MISSING_ADDRESSES).into_iter();
    text.flat_map(|text| text.split(','))
        .filter_map(|address| address.parse().ok())
}

/// Whether there is a ready node, and every ready node lacks the address.
pub(super) fn is_unreachable(address: Ipv4Addr, nodes: &[Arc<Node>]) -> bool {
    let mut ready = nodes.iter().filter(|node| node.is_ready()).peekable();
    ready.peek().is_some() && ready.all(|node| listed(node).any(|missing| missing == address))
}

/// Returns the addresses for which the change of one node may change [`is_unreachable`]. `all` lists the
/// nodes.
pub(super) fn affected(
    old: Option<&Arc<Node>>,
    new: Option<&Arc<Node>>,
    all: impl FnOnce() -> Vec<Arc<Node>>,
) -> BTreeSet<Ipv4Addr> {
    let report = |node: &Arc<Node>| node.is_ready().then(|| BTreeSet::from_iter(listed(node)));
    match (old.and_then(report), new.and_then(report)) {
        (None, None) => BTreeSet::new(),
        (Some(before), Some(after)) => &before ^ &after,
        (Some(mut own), None) | (None, Some(mut own)) => {
            own.extend(all().iter().flat_map(|node| listed(node)));
            own
        }
    }
}

/// Returns the `externalIPs` that the nodes' proxies are to serve.
pub(super) fn external_ips(service: &Service) -> &[String] {
    if is_unproxied(service.labels()) || !service.needs_cluster_ip() {
        return &[];
    }
    let listed = service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_ips.as_deref());
    listed.unwrap_or_default()
}

/// Returns the first of a Service's `externalIPs` that no ready node has. A node that does not list its
/// addresses may have any. `nodes` lists the nodes.
pub(super) fn external_ip(service: &Service, nodes: impl FnOnce() -> Vec<Arc<Node>>) -> Option<IpAddr> {
    let declared = external_ips(service);
    if declared.is_empty() {
        return None;
    }
    let mut ranges: Vec<IpNet> = Vec::new();
    for node in nodes().iter().filter(|node| node.is_ready()) {
        for range in node.annotations().get(LOCAL_ADDRESSES)?.split(',') {
            ranges.push(range.parse().ok()?);
        }
    }
    if ranges.is_empty() {
        return None;
    }
    let ranges = IpNet::aggregate(&ranges);
    let mut addresses = declared.iter().filter_map(|text| text.parse::<IpAddr>().ok());
    addresses.find(|ip| !ranges.iter().any(|range| range.contains(&ip.to_canonical())))
}
