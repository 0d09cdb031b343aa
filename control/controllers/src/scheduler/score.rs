//! Scores the nodes that can take a pod. Each rule gives 0 to 100 points, times its weight (Kubernetes'
//! default weights).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, Pod};

use super::{
    filter::{PodContext, is_tolerated, matches_term},
    snapshot::{NodeState, PlacedPod},
};
use crate::machinery::{Object, selector};

const FULL: i64 = 100;
const LEAST_ALLOCATED: i64 = 1;
const BALANCED: i64 = 1;
const IMAGE_LOCALITY: i64 = 1;
const SPREAD: i64 = 2;
const POD_AFFINITY: i64 = 2;
const NODE_AFFINITY: i64 = 2;
const TAINTS: i64 = 3;

/// The group whose pods are spread over the nodes.
pub enum Group<'a> {
    /// The pods of the same controller, counted by [`NodeState::number`].
    Owner(&'a BTreeMap<u64, i64>),
    /// The pods that match the selectors of all of the pod's Services.
    Services(Vec<BTreeMap<String, String>>),
    /// The pod belongs to no group.
    Alone,
}

impl Group<'_> {
    fn count(&self, pod: &Pod, state: &NodeState) -> i64 {
        match self {
            Self::Owner(counts) => counts.get(&state.number).copied().unwrap_or(0),
            Self::Services(selectors) => {
                let same = |p: &PlacedPod| {
                    p.namespace == pod.namespace()
                        && selectors.iter().all(|s| selector::matches_map(s, &p.labels))
                };
                i64::try_from(state.pods.values().filter(|p| same(p)).count()).unwrap_or(i64::MAX)
            }
            Self::Alone => 0,
        }
    }
}

/// Returns the score of each node, in order. The nodes in `warm` are known to have the pod's images.
pub fn score(
    wanted: &PodContext<'_>,
    group: &Group<'_>,
    warm: &BTreeSet<String>,
    nodes: &[(&Node, &NodeState)],
) -> Vec<i64> {
    let mut totals: Vec<i64> = nodes.iter().map(|(_, state)| resources(wanted, state)).collect();
    let mut raw = Vec::with_capacity(nodes.len());
    // The node with the highest number gets all points, and the lowest none. A negative weight favours the
    // lowest.
    let mut add = |weight: i64, number: &dyn Fn(&Node, &NodeState) -> i64| {
        raw.clear();
        raw.extend(nodes.iter().map(|(node, state)| number(node, state)));
        if let (Some(min), Some(max)) = (raw.iter().min(), raw.iter().max())
            && min < max
        {
            for (total, number) in totals.iter_mut().zip(&raw) {
                *total += weight * ((number - min) * FULL / (max - min));
            }
        }
    };
    add(-SPREAD, &|node, _| wanted.topology.spread_count(node));
    add(-SPREAD, &|_, state| group.count(wanted.pod, state));
    add(POD_AFFINITY, &|node, _| wanted.topology.preference(node));
    add(NODE_AFFINITY, &|node, _| node_preference(wanted, node));
    if !warm.is_empty() {
        add(IMAGE_LOCALITY, &|node, _| warm.contains(node.name()).into());
    }
    add(-TAINTS, &|node, state| {
        if state.is_tainted {
            untolerated_preferences(wanted, node)
        } else {
            0
        }
    });
    totals
}

/// Favours nodes with much CPU and memory left, and in equal proportion.
fn resources(wanted: &PodContext<'_>, state: &NodeState) -> i64 {
    let (cpu, memory) = wanted.requests.for_score();
    let fraction = |used: i64, all: i64| {
        if all <= 0 {
            FULL
        } else {
            (used.saturating_mul(FULL) / all).clamp(0, FULL)
        }
    };
    let cpu = fraction(state.score_used.0 + cpu, state.allocatable.cpu_milli);
    let memory = fraction(state.score_used.1 + memory, state.allocatable.memory);
    let least = ((FULL - cpu) + (FULL - memory)) / 2;
    // The standard deviation of two values is half their distance.
    let balanced = FULL - (cpu - memory).abs() / 2;
    LEAST_ALLOCATED * least + BALANCED * balanced
}

fn node_preference(wanted: &PodContext<'_>, node: &Node) -> i64 {
    let affinity = wanted
        .spec
        .affinity
        .as_ref()
        .and_then(|a| a.node_affinity.as_ref());
    let terms = affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let matching = terms
        .into_iter()
        .flatten()
        .filter(|t| matches_term(&t.preference, node));
    matching.map(|t| i64::from(t.weight)).sum()
}

fn untolerated_preferences(wanted: &PodContext<'_>, node: &Node) -> i64 {
    let tolerations = wanted.spec.tolerations.as_deref().unwrap_or_default();
    let taints = node.spec.iter().flat_map(|s| s.taints.iter().flatten());
    let soft = taints.filter(|t| t.effect == "PreferNoSchedule" && !is_tolerated(t, tolerations));
    i64::try_from(soft.count()).unwrap_or(i64::MAX)
}
