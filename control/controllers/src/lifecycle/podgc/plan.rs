//! Decides which pods to delete.

use std::collections::BTreeSet;

use k8s_openapi::{
    api::core::v1::{Node, Pod},
    apimachinery::pkg::apis::meta::v1::Time,
};
use skiff_objects::{Conditions as _, PodFacts as _};

use crate::machinery::{Key, Object};

/// The most terminal pods to keep (Kubernetes, `--terminated-pod-gc-threshold`).
const MAX_TERMINAL_PODS: usize = 12_500;

/// The reason to delete a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The pod's node does not exist.
    NodeGone,
    /// The pod is terminating, and its node [is out of service](is_out_of_service).
    OutOfService,
    /// The pod is terminal, and there are too many terminal pods.
    Ended,
    /// The pod is terminating, and has no node to finish the deletion.
    NeverBound,
}

/// An index of the pods that may be deleted whatever the state of their node.
#[derive(Default)]
pub struct Candidates {
    /// Oldest first.
    ended: BTreeSet<(Option<Time>, Key)>,
    never_bound: BTreeSet<Key>,
}

impl Candidates {
    /// Updates the index for a change of one pod.
    pub fn note(&mut self, old: Option<&Pod>, new: Option<&Pod>) {
        let ended = |pod: &Pod| (pod.metadata.creation_timestamp.clone(), pod.key());
        if let Some(old) = old {
            self.ended.remove(&ended(old));
            self.never_bound.remove(&old.key());
        }
        if let Some(new) = new {
            if is_never_bound(new) {
                self.never_bound.insert(new.key());
            } else if new.has_ended() && !new.is_terminating() {
                self.ended.insert(ended(new));
            }
        }
    }

    /// Returns the pods to delete.
    pub fn due(&self) -> Vec<(Key, Reason)> {
        let excess = self.ended.len().saturating_sub(MAX_TERMINAL_PODS);
        let ended = self
            .ended
            .iter()
            .take(excess)
            .map(|(_, key)| (key, Reason::Ended));
        let never_bound = self.never_bound.iter().map(|key| (key, Reason::NeverBound));
        never_bound
            .chain(ended)
            .map(|(key, reason)| (key.clone(), reason))
            .collect()
    }
}

/// Whether the pod is terminating, and has no node to finish the deletion.
pub fn is_never_bound(pod: &Pod) -> bool {
    pod.node_name().is_empty() && pod.is_terminating()
}

/// Whether a node is not ready, and an administrator has declared that it is shut down.
pub fn is_out_of_service(node: &Node) -> bool {
    has_out_of_service_taint(node) && !node.is_ready()
}

/// Whether an administrator has declared that a node is shut down.
pub fn has_out_of_service_taint(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == "node.kubernetes.io/out-of-service")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(number: usize, node: &str, phase: &str, deleted: bool) -> Pod {
        let time = |second: usize| {
            format!(
                "2026-01-01T{:02}:{:02}:{:02}Z",
                second / 3600,
                second / 60 % 60,
                second % 60
            )
        };
        let value = json!({
            "metadata": {"name": format!("p{number}"), "creationTimestamp": time(number), "deletionTimestamp": deleted.then(|| time(0))},
            "spec": {"nodeName": node, "containers": []}, "status": {"phase": phase}});
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn unbound_pods_that_are_to_be_deleted_go() {
        let mut candidates = Candidates::default();
        for pod in [
            pod(1, "n", "Running", true),
            pod(2, "", "Pending", true),
            pod(3, "", "Pending", false),
        ] {
            candidates.note(None, Some(&pod));
        }
        assert_eq!(candidates.due(), [(Key::new("", "p2"), Reason::NeverBound)]);
        candidates.note(Some(&pod(2, "", "Pending", true)), None);
        assert_eq!(candidates.due(), []);
    }

    #[test]
    fn the_oldest_ended_pods_go_when_there_are_too_many() {
        let mut candidates = Candidates::default();
        for number in (0..MAX_TERMINAL_PODS + 2).rev() {
            candidates.note(None, Some(&pod(number, "n", "Succeeded", false)));
        }
        assert_eq!(
            candidates.due(),
            [
                (Key::new("", "p0"), Reason::Ended),
                (Key::new("", "p1"), Reason::Ended)
            ]
        );
        let running = pod(0, "n", "Running", false);
        candidates.note(Some(&pod(0, "n", "Succeeded", false)), Some(&running));
        assert_eq!(candidates.due(), [(Key::new("", "p1"), Reason::Ended)]);
    }
}
