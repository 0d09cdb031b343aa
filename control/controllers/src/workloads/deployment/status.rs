//! Status and conditions, with Kubernetes' reasons and messages.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{
    Deployment, DeploymentCondition, DeploymentStatus, ReplicaSet, ReplicaSetStatus,
};

use super::rollout;
use crate::machinery::replica::non_zero;
use crate::machinery::{Object, seconds};

/// The new template is fully rolled out.
pub const DONE: &str = "NewReplicaSetAvailable";
/// The progress deadline has passed.
pub const TIMED_OUT: &str = "ProgressDeadlineExceeded";

pub fn get<'a>(status: &'a DeploymentStatus, type_: &str) -> Option<&'a DeploymentCondition> {
    status
        .conditions
        .iter()
        .flatten()
        .find(|c| c.type_.as_deref() == Some(type_))
}

fn remove(status: &mut DeploymentStatus, type_: &str) {
    status
        .conditions
        .iter_mut()
        .for_each(|c| c.retain(|c| c.type_.as_deref() != Some(type_)));
}

/// Sets a condition; one with the same status and reason stays as it is, and with the same status keeps the
/// time of its last transition.
pub fn set(
    status: &mut DeploymentStatus,
    type_: &str,
    value: &str,
    reason: &str,
    message: impl Into<String>,
    now: Timestamp,
) {
    let current = get(status, type_).filter(|c| c.status.as_deref() == Some(value));
    if current.is_some_and(|c| c.reason.as_deref() == Some(reason)) {
        return;
    }
    let since = current
        .and_then(|c| c.last_transition_time.clone())
        .unwrap_or_else(|| seconds(now));
    remove(status, type_);
    status
        .conditions
        .get_or_insert_default()
        .push(DeploymentCondition {
            type_: Some(type_.to_owned()),
            status: Some(value.to_owned()),
            reason: Some(reason.to_owned()),
            message: Some(message.into()),
            last_update_time: Some(seconds(now)),
            last_transition_time: Some(since),
        });
}

/// Returns the progress deadline in seconds, if there is one.
fn deadline(deployment: &Deployment) -> Option<i32> {
    deployment
        .spec
        .progress_deadline_seconds
        .filter(|d| *d != i32::MAX)
}

/// Whether progress is reported.
pub fn has_deadline(deployment: &Deployment) -> bool {
    deadline(deployment).is_some()
}

/// Computes the replica counts and the `Available` condition.
pub fn calculate(
    deployment: &Deployment,
    sets: &[&ReplicaSet],
    newest: Option<&ReplicaSet>,
    now: Timestamp,
) -> DeploymentStatus {
    let sum = |field: fn(&ReplicaSetStatus) -> Option<i32>| -> i32 {
        sets.iter().filter_map(|set| field(set.status.as_ref()?)).sum()
    };
    let available = sum(|s| s.available_replicas);
    let planned: i32 = sets.iter().map(|s| rollout::size(s)).sum();
    let before = deployment.status.clone().unwrap_or_default();
    let mut status = DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: non_zero(sum(|s| Some(s.replicas))),
        updated_replicas: newest
            .and_then(|s| s.status.as_ref())
            .and_then(|s| non_zero(s.replicas)),
        ready_replicas: non_zero(sum(|s| s.ready_replicas)),
        available_replicas: non_zero(available),
        unavailable_replicas: non_zero((planned - available).max(0)),
        terminating_replicas: Some(sum(|s| s.terminating_replicas)),
        collision_count: before.collision_count,
        conditions: before.conditions,
    };
    let (value, reason, verb) =
        if available >= rollout::replicas(deployment) - rollout::max_unavailable(deployment) {
            ("True", "MinimumReplicasAvailable", "has")
        } else {
            ("False", "MinimumReplicasUnavailable", "does not have")
        };
    let text = format!("Deployment {verb} minimum availability.");
    set(&mut status, "Available", value, reason, text, now);
    status
}

pub fn is_complete(deployment: &Deployment, status: &DeploymentStatus) -> bool {
    let wanted = rollout::replicas(deployment);
    status.updated_replicas.unwrap_or(0) == wanted
        && status.replicas.unwrap_or(0) == wanted
        && status.available_replicas.unwrap_or(0) == wanted
        && status.observed_generation >= deployment.metadata.generation
}

fn is_progressing(old: &DeploymentStatus, new: &DeploymentStatus) -> bool {
    let n = |v: Option<i32>| v.unwrap_or(0);
    let outdated = |s: &DeploymentStatus| n(s.replicas) - n(s.updated_replicas);
    n(new.updated_replicas) > n(old.updated_replicas)
        || outdated(new) < outdated(old)
        || n(new.ready_replicas) > n(old.ready_replicas)
        || n(new.available_replicas) > n(old.available_replicas)
}

/// Sets the conditions `Progressing` and `ReplicaFailure`. Returns the time until the deadline, if one is
/// running.
pub fn progress(
    deployment: &Deployment,
    sets: &[&ReplicaSet],
    newest: Option<&ReplicaSet>,
    status: &mut DeploymentStatus,
    now: Timestamp,
) -> Option<Duration> {
    let old = deployment.status.clone().unwrap_or_default();
    // A condition from this reconcile (a new set was created or found) counts as current.
    let current = get(status, "Progressing").cloned();
    let settled = status.replicas == status.updated_replicas
        && current
            .as_ref()
            .is_some_and(|c| c.reason.as_deref() == Some(DONE));
    let (kind, name) = match newest {
        Some(set) => ("ReplicaSet", set.name()),
        None => ("Deployment", deployment.name()),
    };
    if !has_deadline(deployment) {
        remove(status, "Progressing");
    } else if !settled {
        if is_complete(deployment, status) {
            let text = format!("{kind} {name:?} has successfully progressed.");
            set(status, "Progressing", "True", DONE, text, now);
        } else if is_progressing(&old, status) {
            let text = format!("{kind} {name:?} is progressing.");
            // The update time advances even with the same reason, because the deadline counts from the last
            // progress.
            let since = current
                .filter(|c| c.status.as_deref() == Some("True"))
                .and_then(|c| c.last_transition_time);
            remove(status, "Progressing");
            set(status, "Progressing", "True", "ReplicaSetUpdated", text, now);
            if let (Some(since), Some(c)) = (since, status.conditions.iter_mut().flatten().last()) {
                c.last_transition_time = Some(since);
            }
        } else if left(deployment, status, now).is_some_and(|left| left.is_zero()) {
            let text = format!("{kind} {name:?} has timed out progressing.");
            set(status, "Progressing", "False", TIMED_OUT, text, now);
        }
    }
    failures(sets, newest, status);
    if is_complete(deployment, status) {
        None
    } else {
        left(deployment, status, now).filter(|l| !l.is_zero())
    }
}

/// Time left until the deadline, zero when it has passed; `None` when it does not run.
fn left(deployment: &Deployment, status: &DeploymentStatus, now: Timestamp) -> Option<Duration> {
    let condition = get(status, "Progressing")?;
    if matches!(condition.reason.as_deref(), Some(DONE | TIMED_OUT)) {
        return None;
    }
    let from = condition.last_update_time.as_ref()?.0;
    let end = from + SignedDuration::from_secs(deadline(deployment)?.into());
    // Conditions have whole seconds, so a deadline passes at the end of its second.
    Some(Duration::try_from((end + SignedDuration::from_secs(1)).duration_since(now)).unwrap_or_default())
}

fn failures(sets: &[&ReplicaSet], newest: Option<&ReplicaSet>, status: &mut DeploymentStatus) {
    let failure = |set: &ReplicaSet| {
        let mut conditions = set.status.iter().flat_map(|s| s.conditions.iter().flatten());
        conditions
            .find(|c| c.type_.as_deref() == Some("ReplicaFailure"))
            .cloned()
    };
    let found = newest
        .and_then(failure)
        .or_else(|| sets.iter().find_map(|s| failure(s)));
    let before = get(status, "ReplicaFailure").cloned();
    remove(status, "ReplicaFailure");
    if let Some(found) = found {
        let same = before.filter(|b| b.status == found.status && b.reason == found.reason);
        let new = DeploymentCondition {
            type_: Some("ReplicaFailure".into()),
            status: found.status,
            reason: found.reason,
            message: found.message,
            last_update_time: found.last_transition_time.clone(),
            last_transition_time: found.last_transition_time,
        };
        status
            .conditions
            .get_or_insert_default()
            .push(same.unwrap_or(new));
    }
}

/// Records in the conditions that the Deployment was paused or resumed.
pub fn pause(deployment: &Deployment, status: &mut DeploymentStatus, now: Timestamp) {
    let reason = get(status, "Progressing").and_then(|c| c.reason.clone());
    if !has_deadline(deployment) || reason.as_deref() == Some(TIMED_OUT) {
        return;
    }
    let paused = deployment.spec.paused == Some(true);
    let (reason, message) = match (paused, reason.as_deref() == Some("DeploymentPaused")) {
        (true, false) => ("DeploymentPaused", "Deployment is paused"),
        (false, true) => ("DeploymentResumed", "Deployment is resumed"),
        _ => return,
    };
    set(status, "Progressing", "Unknown", reason, message, now);
}
