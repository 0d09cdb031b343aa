//! Finds the addresses of the pool that no machine has, from what the nodes report. No I/O.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use k8s_openapi::api::core::v1::Node;
use skiff_protocol::names::load_balancer::MISSING_ADDRESSES;

use super::is_ready;
use crate::machinery::Object;

/// Returns the addresses that a node neither has nor can announce. A node of release 0.4.0 or earlier lists
/// none.
fn listed(node: &Node) -> impl Iterator<Item = Ipv4Addr> {
    let text = node.annotations().get(MISSING_ADDRESSES).into_iter();
    text.flat_map(|text| text.split(','))
        .filter_map(|address| address.parse().ok())
}

/// Whether there is a ready node, and every ready node lacks the address.
pub(super) fn is_unreachable(address: Ipv4Addr, nodes: &[Arc<Node>]) -> bool {
    let mut ready = nodes.iter().filter(|node| is_ready(node)).peekable();
    ready.peek().is_some() && ready.all(|node| listed(node).any(|missing| missing == address))
}

/// Returns the addresses for which the change of one node may change [`is_unreachable`]. `all` lists the
/// nodes.
pub(super) fn affected(
    old: Option<&Arc<Node>>,
    new: Option<&Arc<Node>>,
    all: impl FnOnce() -> Vec<Arc<Node>>,
) -> BTreeSet<Ipv4Addr> {
    let report = |node: &Arc<Node>| is_ready(node).then(|| BTreeSet::from_iter(listed(node)));
    match (old.and_then(report), new.and_then(report)) {
        (None, None) => BTreeSet::new(),
        (Some(before), Some(after)) => &before ^ &after,
        (Some(mut own), None) | (None, Some(mut own)) => {
            own.extend(all().iter().flat_map(|node| listed(node)));
            own
        }
    }
}
