//! Decides which pods of a StatefulSet to create and delete, and computes its status.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetStatus},
    core::v1::Pod,
};
use skiff_objects::PodFacts as _;

use super::identity;
use crate::machinery::{
    amounts::{Round, scaled},
    pods,
    replica::{Replica, count, non_zero},
};

/// The most pods that one reconcile creates.
const BURST: usize = 500;

/// The age at which a pod that its node rejected is replaced. The successor is likely to be rejected too.
const REJECTED_DELAY: SignedDuration = SignedDuration::from_secs(5);

/// The state that a plan is computed from.
pub struct ObservedState<'a> {
    pub set: &'a StatefulSet,
    /// The set's pods by ordinal.
    pub replicas: BTreeMap<i64, Replica>,
    /// The name of the last revision that was rolled out completely.
    pub current: &'a str,
    /// The name of the revision of the set's template.
    pub update: &'a str,
}

/// The revision to create a pod from.
#[derive(Clone, Copy, Debug)]
pub enum Revision {
    Current,
    Update,
}

/// The next step.
#[derive(Debug, Default)]
pub struct Plan {
    pub create: Vec<(i64, Revision)>,
    pub delete: Vec<Arc<Pod>>,
    /// Whether the state of the pods in range allows a scale-down.
    pub may_scale_down: bool,
    /// The time until a rejected pod may be replaced.
    pub again: Option<Duration>,
}

/// Plans the next step: missing pods first, then surplus ones, then outdated ones.
pub fn plan(observed: &ObservedState<'_>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    plan.may_scale_down = scale_up(observed, now, &mut plan).is_continue();
    if plan.may_scale_down && scale_down(observed, &mut plan).is_continue() {
        roll(observed, &mut plan);
    }
    plan
}

impl ObservedState<'_> {
    fn is_ordered(&self) -> bool {
        self.set.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn is_on_delete(&self) -> bool {
        let strategy = self.set.spec.update_strategy.as_ref();
        strategy.is_some_and(|s| s.type_.as_deref() == Some("OnDelete"))
    }

    fn rolling_update(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.set.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    fn partition(&self) -> i32 {
        self.rolling_update().and_then(|r| r.partition).unwrap_or(0)
    }

    fn count_at(&self, revision: &str) -> i32 {
        count(
            self.replicas
                .values()
                .filter(|r| !r.terminating && r.revision() == revision),
        )
    }

    /// The lowest ordinal whose pod is created from the update revision.
    fn first_updated(&self) -> i64 {
        let held_back = match self.rolling_update() {
            None if self.is_on_delete() => 0,
            // Without `rollingUpdate`, Kubernetes keeps the pods that the rollout has not reached at the
            // current revision.
            None => self.count_at(self.current),
            Some(_) => self.partition(),
        };
        identity::ordinals(self.set).start + i64::from(held_back)
    }
}

/// Creates missing pods and deletes terminal ones, lowest ordinal first. An ordinal counts as missing only
/// once its pod has left the API, so two pods never share an identity.
fn scale_up(observed: &ObservedState<'_>, now: Timestamp, plan: &mut Plan) -> ControlFlow<()> {
    let first_updated = observed.first_updated();
    for ordinal in identity::ordinals(observed.set) {
        match observed.replicas.get(&ordinal) {
            Some(replica) if replica.available => continue,
            Some(replica) if !replica.terminating && replica.pod.has_ended() => {
                match rejection_delay(&replica.pod, now) {
                    Some(delay) => plan.again = plan.again.into_iter().chain([delay]).min(),
                    None => plan.delete.push(replica.pod.clone()),
                }
            }
            Some(_) => {}
            None if ordinal < first_updated => plan.create.push((ordinal, Revision::Current)),
            None => plan.create.push((ordinal, Revision::Update)),
        }
        if observed.is_ordered() || plan.create.len() == BURST {
            return ControlFlow::Break(());
        }
    }
    ControlFlow::Continue(())
}

fn rejection_delay(pod: &Pod, now: Timestamp) -> Option<Duration> {
    let age = now.duration_since(pod.metadata.creation_timestamp.as_ref()?.0);
    (pods::was_refused(pod) && age < REJECTED_DELAY).then(|| (REJECTED_DELAY - age).unsigned_abs())
}

/// Deletes the pods whose ordinals are out of range, highest first.
fn scale_down(observed: &ObservedState<'_>, plan: &mut Plan) -> ControlFlow<()> {
    let ordinals = identity::ordinals(observed.set);
    let surplus = observed
        .replicas
        .iter()
        .rev()
        .filter(|(ordinal, _)| !ordinals.contains(ordinal));
    let mut surplus = surplus.map(|(_, replica)| replica);
    if !observed.is_ordered() {
        plan.delete
            .extend(surplus.filter(|r| !r.terminating).map(|r| r.pod.clone()));
        return ControlFlow::Continue(());
    }
    let Some(highest) = surplus.next() else {
        return ControlFlow::Continue(());
    };
    // As in Kubernetes, an unavailable pod goes only if it is the lowest unavailable one.
    if !highest.terminating && (highest.available || surplus.all(|r| r.available)) {
        plan.delete.push(highest.pod.clone());
    }
    ControlFlow::Break(())
}

/// Deletes outdated pods from the highest ordinal down to the partition, within `maxUnavailable`.
fn roll(observed: &ObservedState<'_>, plan: &mut Plan) {
    if observed.is_on_delete() {
        return;
    }
    let ordinals = identity::ordinals(observed.set);
    let wanted = observed.set.spec.replicas.unwrap_or(1);
    let limit = observed.rolling_update().and_then(|r| r.max_unavailable.as_ref());
    let limit = limit.map_or(1, |limit| scaled(limit, wanted, Round::Down)).max(1);
    let mut unavailable = wanted
        - count(
            observed
                .replicas
                .range(ordinals.clone())
                .filter(|(_, r)| r.available),
        );
    let mut in_progress = 0;
    for ordinal in (ordinals.start + i64::from(observed.partition())..ordinals.end).rev() {
        if in_progress >= limit {
            break;
        }
        let replica = observed.replicas.get(&ordinal);
        match replica.filter(|r| !r.terminating && !r.pod.has_ended()) {
            Some(replica) if replica.revision() == observed.update => {
                in_progress += i32::from(!replica.available)
            }
            Some(replica) if replica.available && unavailable >= limit => {}
            // Replacing a pod that is unavailable already costs no availability.
            Some(replica) => {
                plan.delete.push(replica.pod.clone());
                unavailable += i32::from(replica.available);
                in_progress += 1;
            }
            None => in_progress += 1,
        }
    }
}

/// Computes the status. The update revision becomes the current one when every pod has it and is ready.
pub fn status(observed: &ObservedState<'_>, collision_count: Option<i32>) -> StatefulSetStatus {
    let set = observed.set;
    let all = || observed.replicas.values();
    let replicas = count(all());
    let ready = count(all().filter(|r| r.counts_as_ready));
    let updated = observed.count_at(observed.update);
    let is_complete = [replicas, ready, updated] == [set.spec.replicas.unwrap_or(1); 3];
    let current = if is_complete {
        observed.update
    } else {
        observed.current
    };
    StatefulSetStatus {
        replicas,
        ready_replicas: non_zero(ready),
        available_replicas: Some(count(all().filter(|r| r.counts_as_available))),
        current_replicas: non_zero(observed.count_at(current)),
        updated_replicas: non_zero(updated),
        current_revision: Some(current.to_owned()),
        update_revision: Some(observed.update.to_owned()),
        collision_count: Some(collision_count.unwrap_or(0)),
        observed_generation: set.metadata.generation,
        conditions: set.status.as_ref().and_then(|s| s.conditions.clone()),
    }
}
