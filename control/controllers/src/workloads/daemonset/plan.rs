//! Decides on which nodes a DaemonSet creates and deletes pods, and computes its status.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{DaemonSet, DaemonSetStatus},
        core::v1::Pod,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use skiff_objects::PodFacts as _;

use super::{backoff::Backoff, placement::Placement};
use crate::machinery::{
    amounts::{Round, scaled},
    replica::{Replica, count, non_zero},
};

/// A node and the DaemonSet's pods for it.
pub struct Slot {
    pub node: String,
    pub placement: Placement,
    /// Bound pods first, then by age.
    pub replicas: Vec<Replica>,
}

/// The state that a plan is computed from.
pub struct ObservedState<'a> {
    pub set: &'a DaemonSet,
    /// The hash of the latest revision.
    pub hash: &'a str,
    pub slots: Vec<Slot>,
}

/// The next step.
#[derive(Debug, Default)]
pub struct Plan {
    /// The nodes that get a pod.
    pub create: Vec<String>,
    pub delete: Vec<Arc<Pod>>,
    /// The time until a failed pod may be replaced.
    pub again: Option<Duration>,
}

/// The update strategy, with percentages resolved.
#[derive(Clone, Copy)]
enum Strategy {
    OnDelete,
    /// Deletes the old pod first, with this many nodes unavailable at most.
    Replace(i32),
    /// Creates the new pod first, on this many nodes at once.
    Surge(i32),
}

/// The pods that stay on a node after [`prune`].
struct KeptPods<'a> {
    slot: &'a Slot,
    outdated: Option<&'a Replica>,
    updated: Option<&'a Replica>,
}

/// Plans the next step.
pub fn plan(observed: &ObservedState<'_>, backoff: &Backoff, now: Timestamp) -> Plan {
    let strategy = strategy(observed);
    let surges = matches!(strategy, Strategy::Surge(_));
    let mut plan = Plan::default();
    let mut kept = Vec::new();
    for slot in &observed.slots {
        if slot.placement == Placement::Remove {
            plan.delete.extend(
                slot.replicas
                    .iter()
                    .filter(|r| !r.terminating)
                    .map(|r| r.pod.clone()),
            );
            continue;
        }
        // Without surge, a terminating pod keeps its node until its containers have stopped.
        let is_gone = |r: &Replica| r.terminating && (surges || r.pod.has_ended());
        if slot.placement == Placement::Run && slot.replicas.iter().all(is_gone) {
            plan.create.push(slot.node.clone());
        }
        delete_terminal(slot, backoff.remaining(&slot.node, now), &mut plan);
        kept.push(prune(slot, observed.hash, surges, &mut plan));
    }
    match strategy {
        Strategy::OnDelete => {}
        Strategy::Replace(limit) => replace(&kept, limit, &mut plan),
        Strategy::Surge(limit) => {
            surge(&kept, limit, &mut plan);
            retire(&kept, count(desired(observed)), &mut plan);
        }
    }
    plan
}

fn desired<'a>(observed: &'a ObservedState<'_>) -> impl Iterator<Item = &'a Slot> {
    observed
        .slots
        .iter()
        .filter(|slot| slot.placement == Placement::Run)
}

fn strategy(observed: &ObservedState<'_>) -> Strategy {
    let strategy = observed.set.spec.update_strategy.as_ref();
    if strategy.is_some_and(|s| s.type_.as_deref() == Some("OnDelete")) {
        return Strategy::OnDelete;
    }
    let rolling = strategy
        .and_then(|s| s.rolling_update.clone())
        .unwrap_or_default();
    let nodes = count(desired(observed));
    let resolve = |value: Option<IntOrString>| value.map_or(0, |value| scaled(&value, nodes, Round::Up));
    match resolve(rolling.max_surge) {
        0 => Strategy::Replace(resolve(rolling.max_unavailable).max(1)),
        surge => Strategy::Surge(surge),
    }
}

/// Deletes the pods that have ended, unless the node's backoff has `delay` left.
fn delete_terminal(slot: &Slot, delay: Option<Duration>, plan: &mut Plan) {
    for replica in slot
        .replicas
        .iter()
        .filter(|r| !r.terminating && r.pod.has_ended())
    {
        match delay {
            Some(delay) => plan.again = plan.again.into_iter().chain([delay]).min(),
            None => plan.delete.push(replica.pod.clone()),
        }
    }
}

/// Keeps the first active pod of a node and deletes the rest. With surge, a ready outdated pod stays until
/// the updated one is available.
fn prune<'a>(slot: &'a Slot, hash: &str, surges: bool, plan: &mut Plan) -> KeptPods<'a> {
    let mut outdated = None;
    let mut updated = None;
    for replica in slot
        .replicas
        .iter()
        .filter(|r| !r.terminating && !r.pod.has_ended())
    {
        let has_room = surges || outdated.or(updated).is_none();
        let place = if replica.revision() == hash {
            &mut updated
        } else {
            &mut outdated
        };
        if has_room && place.is_none() {
            *place = Some(replica);
        } else {
            plan.delete.push(replica.pod.clone());
        }
    }
    if let (Some(old), Some(new)) = (outdated, updated)
        && (new.available || !old.ready)
    {
        plan.delete.push(old.pod.clone());
        outdated = None;
    }
    KeptPods {
        slot,
        outdated,
        updated,
    }
}

/// Deletes outdated pods: unavailable ones at once, the others while fewer than `limit` nodes are
/// unavailable.
fn replace(kept: &[KeptPods<'_>], limit: i32, plan: &mut Plan) {
    let is_unavailable = |k: &&KeptPods<'_>| {
        k.slot.placement == Placement::Run && !k.outdated.or(k.updated).is_some_and(|r| r.available)
    };
    let room = limit - count(kept.iter().filter(is_unavailable));
    delete_within(kept.iter().filter_map(|k| k.outdated), room, plan);
}

/// Creates updated pods beside outdated ones: at once beside unavailable ones, else while fewer than `limit`
/// nodes wait for theirs.
fn surge(kept: &[KeptPods<'_>], limit: i32, plan: &mut Plan) {
    let nodes = || kept.iter().filter(|k| k.slot.placement == Placement::Run);
    // A terminal pod is a failed attempt that waits out its backoff.
    let has_failed = |k: &KeptPods<'_>| {
        k.slot
            .replicas
            .iter()
            .any(|r| !r.terminating && r.pod.has_ended())
    };
    let is_waiting = |k: &&KeptPods<'_>| {
        k.updated
            .map_or(k.outdated.is_none() || has_failed(k), |r| !r.available)
    };
    let mut room = limit - count(nodes().filter(is_waiting));
    let mut candidates: Vec<_> = nodes()
        .filter(|k| k.updated.is_none() && !has_failed(k))
        .filter_map(|k| Some((k.outdated?.available, &k.slot.node)))
        .collect();
    candidates.sort_unstable();
    for (available, node) in candidates {
        if !available || room > 0 {
            plan.create.push(node.clone());
            room -= 1;
        }
    }
}

/// Deletes the outdated pods of nodes that get no updated one: unavailable ones at once, the others while
/// more than `desired` nodes are available.
fn retire(kept: &[KeptPods<'_>], desired: i32, plan: &mut Plan) {
    let serving = kept.iter().filter_map(|k| k.outdated.or(k.updated));
    let room = count(serving.filter(|r| r.available)) - desired;
    let closed = kept
        .iter()
        .filter(|k| k.slot.placement == Placement::Keep && k.updated.is_none());
    delete_within(closed.filter_map(|k| k.outdated), room, plan);
}

/// Deletes all unavailable pods, and up to `room` available ones.
fn delete_within<'a>(replicas: impl Iterator<Item = &'a Replica>, mut room: i32, plan: &mut Plan) {
    for replica in replicas {
        if !replica.available || room > 0 {
            plan.delete.push(replica.pod.clone());
            room -= i32::from(replica.available);
        }
    }
}

/// Computes the status. A node with several pods counts as updated only when all of them are.
pub fn status(observed: &ObservedState<'_>, collision_count: Option<i32>) -> DaemonSetStatus {
    let occupied = || desired(observed).filter(|slot| !slot.replicas.is_empty());
    let wanted = count(desired(observed));
    let available = count(occupied().filter(|slot| slot.replicas.iter().any(|r| r.counts_as_available)));
    let updated = occupied().filter(|slot| slot.replicas.iter().all(|r| r.revision() == observed.hash));
    let misplaced = observed
        .slots
        .iter()
        .filter(|slot| slot.placement != Placement::Run);
    DaemonSetStatus {
        desired_number_scheduled: wanted,
        current_number_scheduled: count(occupied()),
        number_misscheduled: count(misplaced.filter(|slot| !slot.replicas.is_empty())),
        number_ready: count(occupied().filter(|slot| slot.replicas.iter().any(|r| r.counts_as_ready))),
        updated_number_scheduled: non_zero(count(updated)),
        number_available: non_zero(available),
        number_unavailable: non_zero(wanted - available),
        collision_count,
        observed_generation: observed.set.metadata.generation,
        conditions: observed.set.status.as_ref().and_then(|s| s.conditions.clone()),
    }
}
