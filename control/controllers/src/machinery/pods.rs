//! The facts of pods that only controllers need, and changes to their conditions. `skiff_objects` has the
//! other facts.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{ContainerStatus, Pod, PodCondition, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use skiff_objects::{Condition as _, Conditions as _, PodFacts as _};

use super::{Object as _, remaining};

/// The statuses of the containers, then those of the init containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|s| [&s.container_statuses, &s.init_container_statuses]);
    lists.flatten().flatten()
}

/// Whether the pod has an IP address, without which it is no endpoint.
pub fn has_address(pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .is_some_and(|status| status.pod_ip.is_some() || status.pod_ips.is_some())
}

/// Returns the time at which the pod last became ready or unready.
pub fn readiness_changed_at(pod: &Pod) -> Option<Timestamp> {
    pod.condition("Ready")?.transition_time()
}

/// Returns a condition of the pod for changing it.
pub fn condition_mut<'a>(pod: &'a mut Pod, type_: &str) -> Option<&'a mut PodCondition> {
    let conditions = pod.status.as_mut()?.conditions.as_mut()?;
    conditions.iter_mut().find(|condition| condition.type_ == type_)
}

/// Whether the pod's node rejected it before starting it, so that it has no container status.
pub fn was_refused(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    pod.phase() == "Failed" && status.is_none_or(|s| s.container_statuses.iter().flatten().next().is_none())
}

/// Sets a condition, which is true unless there is a reason against it.
pub fn set_condition(status: &mut PodStatus, name: &str, reason_against: Option<&str>, now: &Time) {
    let new = PodCondition {
        type_: name.into(),
        status: if reason_against.is_some() { "False" } else { "True" }.into(),
        reason: reason_against.map(str::to_owned),
        last_transition_time: Some(now.clone()),
        ..Default::default()
    };
    let conditions = status.conditions.get_or_insert_default();
    match conditions.iter_mut().find(|condition| condition.type_ == name) {
        Some(old) if old.status == new.status => old.reason = new.reason,
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}

/// Sets the condition `DisruptionTarget`, which says why a pod is about to be deleted.
pub fn set_disruption_target(pod: &mut Pod, reason: &str, message: &str, now: Time) {
    let status = pod.status.get_or_insert_default();
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != "DisruptionTarget");
    conditions.push(PodCondition {
        type_: "DisruptionTarget".into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(now),
        observed_generation: pod.metadata.generation,
        ..PodCondition::default()
    });
}

/// The facts about a pod that its controller counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    pub has_ended: bool,
    pub is_ready: bool,
    pub has_address: bool,
    ready_since: Option<Timestamp>,
    /// The creation time of a pod that [`was_refused`].
    pub refused: Option<Timestamp>,
}

impl Summary {
    pub fn from_pod(pod: &Pod) -> Self {
        Self {
            has_ended: pod.has_ended(),
            is_ready: pod.is_ready(),
            has_address: has_address(pod),
            ready_since: pod.ready_since(),
            refused: if was_refused(pod) { pod.created_at() } else { None },
        }
    }

    /// Returns whether the pod has been ready for `min_ready` seconds. The error is the time that a ready pod
    /// still has to wait for that.
    pub fn availability(&self, min_ready: i32, now: Timestamp) -> Result<bool, Duration> {
        if !self.is_ready {
            return Ok(false);
        }
        if min_ready <= 0 {
            return Ok(true);
        }
        let Some(since) = self.ready_since else {
            return Ok(false);
        };
        remaining(since, min_ready.into(), now).map_or(Ok(true), Err)
    }
}
