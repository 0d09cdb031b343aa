//! Ranks pods for a scale-down, the least useful first.

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use skiff_objects::{Conditions as _, PodFacts as _};

use crate::machinery::Object;

/// Annotation: the higher, the later a pod is deleted.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The `count` pods to delete. Order (Kubernetes, "ReplicaSet", scaling): not bound; Pending before Unknown
/// before Running; not ready; lower deletion cost; more related pods on the same node; ready for less time;
/// more restarts; younger. Ages are compared by their order of magnitude, so that the victims of equal age
/// are spread.
pub fn deletion_victims(
    mut from: Vec<Arc<Pod>>,
    related: &[Arc<Pod>],
    count: usize,
    now: Timestamp,
) -> Vec<Arc<Pod>> {
    if count < from.len() {
        let mut on_node: HashMap<&str, usize> = HashMap::new();
        for pod in related.iter().filter(|p| !p.has_ended()) {
            *on_node.entry(pod.node_name()).or_default() += 1;
        }
        from.sort_by_cached_key(|pod| {
            let rank = on_node.get(pod.node_name()).copied().unwrap_or_default();
            (
                (
                    !pod.node_name().is_empty(),
                    phase_order(pod),
                    pod.is_ready(),
                    cost(pod),
                    Reverse(rank),
                ),
                magnitude(pod.ready_since(), now),
                Reverse(restarts(pod)),
                magnitude(pod.created_at(), now),
                pod.uid().to_owned(),
            )
        });
    }
    from.truncate(count);
    from
}

fn phase_order(pod: &Pod) -> u8 {
    match pod.phase() {
        "Running" => 2,
        "Unknown" => 1,
        _ => 0,
    }
}

/// Returns the deletion cost of a pod, which the API server has validated, or 0 if it has none.
fn cost(pod: &Pod) -> i32 {
    pod.annotations()
        .get(DELETION_COST)
        .and_then(|c| c.parse().ok())
        .unwrap_or(0)
}

fn restarts(pod: &Pod) -> i32 {
    let statuses = pod
        .status
        .iter()
        .flat_map(|s| s.container_statuses.iter().flatten());
    statuses.map(|c| c.restart_count).max().unwrap_or(0)
}

/// Returns log2 of an age in seconds. A missing time sorts first, as the youngest.
fn magnitude(since: Option<Timestamp>, now: Timestamp) -> Option<u32> {
    since.map(|t| {
        now.duration_since(t)
            .as_secs()
            .max(0)
            .unsigned_abs()
            .checked_ilog2()
            .unwrap_or(0)
    })
}
