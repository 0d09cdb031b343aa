//! Decides how many pods a ReplicaSet creates or deletes, and computes its status.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};

use crate::machinery::{Object, cache::Member, replica::non_zero, selector};

/// One run creates or deletes at most this many pods, or a quarter of the set if that is more, so that the
/// number of runs does not grow in proportion to the set.
const BURST: usize = 500;

/// The delay before a rejected pod is replaced. Nodes reject a pod at once, and its successor too, so without
/// it they would fill the store.
const REJECTED_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// The state that a plan is computed from.
pub struct ObservedState<'a> {
    pub set: &'a ReplicaSet,
    /// False in a terminating namespace.
    pub may_create: bool,
    /// The set's pods that are neither terminal nor terminating.
    pub active: &'a [Member],
    /// The number of terminating pods.
    pub terminating: usize,
    /// The creation time of the newest pod that its node rejected.
    pub refused: Option<Timestamp>,
}

/// The next step.
#[derive(Debug)]
pub struct Plan {
    pub create: usize,
    pub delete: usize,
    pub status: ReplicaSetStatus,
    /// When a ready pod becomes available, or a refused one may be replaced.
    pub again: Option<Duration>,
}

/// Plans the next step.
pub fn plan(observed: &ObservedState<'_>, now: Timestamp) -> Plan {
    let set = observed.set;
    let spec = set.spec.clone();
    let wanted = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or_default();
    let have = observed.active.len();
    let mut create = 0;
    let mut delete = 0;
    let burst = BURST.max(have / 4);
    let pause = observed
        .refused
        .map(|made| REJECTED_DELAY - now.duration_since(made));
    let pause = pause
        .filter(SignedDuration::is_positive)
        .map(SignedDuration::unsigned_abs);
    if !set.is_terminating() {
        if observed.may_create && pause.is_none() {
            create = wanted.saturating_sub(have).min(burst);
        }
        delete = have.saturating_sub(wanted).min(burst);
    }

    let min_ready = spec.min_ready_seconds.unwrap_or(0);
    let template_labels = spec
        .template
        .and_then(|t| t.metadata)
        .and_then(|m| m.labels)
        .unwrap_or_default();
    let mut labeled = 0;
    let mut ready = 0;
    let mut available = 0;
    let mut again = pause;
    for pod in observed.active {
        labeled += i32::from(selector::matches_map(&template_labels, &pod.labels));
        ready += i32::from(pod.summary.is_ready);
        match pod.summary.availability(min_ready, now) {
            Ok(is) => available += i32::from(is),
            Err(left) => again = Some(again.map_or(left, |a| a.min(left))),
        }
    }
    let count = |n: usize| i32::try_from(n).unwrap_or(i32::MAX);
    let status = ReplicaSetStatus {
        replicas: count(have),
        fully_labeled_replicas: non_zero(labeled),
        ready_replicas: non_zero(ready),
        available_replicas: non_zero(available),
        terminating_replicas: Some(count(observed.terminating)),
        observed_generation: set.metadata.generation,
        conditions: set.status.as_ref().and_then(|s| s.conditions.clone()),
    };
    Plan {
        create,
        delete,
        status,
        again,
    }
}
