//! Pod ranges that were added to the cluster. They are read when a Node has a podCIDR outside the known ones,
//! so most clusters pay nothing for them.

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};
use serde::Deserialize;
use skiff_pod_network::{DualRange, PodNetwork};
use skiff_protocol::names::pod_ranges::{ANNOTATION, NAMESPACE};
use tracing::{info, warn};

use super::roster::Roster;
use crate::context::Context;

#[derive(Deserialize)]
struct Entry {
    cidr: String,
}

/// Returns those added ranges that hold the podCIDR of some Node.
pub(super) async fn read(
    context: &Context,
    network: &PodNetwork,
    roster: &Roster,
) -> anyhow::Result<Vec<DualRange>> {
    let holds = |range: &DualRange, node: &DualRange| range.v4.contains(&node.v4);
    let mut outside: Vec<DualRange> = roster.ranges().collect();
    outside.retain(|node| !holds(&context.config.cluster_cidr, node));
    let known = network.added_ranges();
    let mut ranges = known.clone();
    if outside
        .iter()
        .any(|node| !known.iter().any(|range| holds(range, node)))
    {
        let namespace = Api::<Namespace>::all(context.node.client.clone())
            .get(NAMESPACE)
            .await;
        for range in listed(&namespace.context("read the cluster's pod ranges")?) {
            if !ranges.contains(&range) {
                ranges.push(range);
            }
        }
    }
    ranges.retain(|range| outside.iter().any(|node| holds(range, node)));
    Ok(ranges)
}

pub(super) async fn apply(network: &PodNetwork, ranges: Vec<DualRange>) -> anyhow::Result<()> {
    if ranges != network.added_ranges() {
        info!(?ranges, "the added pod ranges in use have changed");
        network
            .set_added_ranges(ranges)
            .await
            .context("route the added pod ranges")?;
    }
    Ok(())
}

fn listed(namespace: &Namespace) -> Vec<DualRange> {
    let text = namespace
        .annotations()
        .get(ANNOTATION)
        .map_or("[]", String::as_str);
    let entries: Vec<Entry> = serde_json::from_str(text)
        .inspect_err(|error| warn!(%error, ANNOTATION, "invalid annotation on the namespace kube-system"))
        .unwrap_or_default();
    entries
        .iter()
        .filter_map(|entry| entry.cidr.parse().ok())
        .collect()
}
