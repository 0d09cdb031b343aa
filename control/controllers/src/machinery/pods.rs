//! Accessors and predicates for pods.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Container, ContainerPort, ContainerStatus, Pod, PodCondition, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};

/// The node a pod is bound to, or empty.
pub fn node_name(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|s| s.node_name.as_deref())
        .unwrap_or_default()
}

/// Phase, or empty.
pub fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|s| s.phase.as_deref())
        .unwrap_or_default()
}

/// Whether the pod is in a terminal phase.
pub fn is_terminal(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Returns the pod's containers, and then its init containers.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
    })
}

/// The statuses of the containers, then those of the init containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|s| [&s.container_statuses, &s.init_container_statuses]);
    lists.flatten().flatten()
}

/// Returns the containers that run for the life of a pod: its regular ones, and then its sidecars.
pub fn with_sidecars(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    skiff_objects::containers::long_running(spec)
}

/// Returns the ports of the containers in [`with_sidecars`].
pub fn ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    with_sidecars(spec).flat_map(|c| c.ports.iter().flatten())
}

/// Whether the pod has an IP address, without which it is no endpoint.
pub fn has_address(pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .is_some_and(|status| status.pod_ip.is_some() || status.pod_ips.is_some())
}

/// Whether the pod's node rejected it before starting it, so that it has no container status.
pub fn was_refused(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    phase(pod) == "Failed" && status.is_none_or(|s| s.container_statuses.iter().flatten().next().is_none())
}

pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .iter()
        .flatten()
        .find(|c| c.type_ == type_)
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

/// Whether the Ready condition is True.
pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|c| c.status == "True")
}

/// When the Ready condition last changed.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    condition(pod, "Ready")?
        .last_transition_time
        .as_ref()
        .map(|t| t.0)
}

/// Available: ready for at least `min_ready` seconds. `Err`: ready, and how long until it is available.
pub fn availability(pod: &Pod, min_ready: i32, now: Timestamp) -> Result<bool, Duration> {
    Summary::of(pod).availability(min_ready, now)
}

/// The facts about a pod that its controller counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    pub is_terminal: bool,
    pub is_ready: bool,
    pub has_address: bool,
    ready_since: Option<Timestamp>,
    /// The creation time of a pod that [`was_refused`].
    pub refused: Option<Timestamp>,
}

impl Summary {
    pub fn of(pod: &Pod) -> Self {
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        Self {
            is_terminal: is_terminal(pod),
            is_ready: is_ready(pod),
            has_address: has_address(pod),
            ready_since: ready_since(pod),
            refused: created.filter(|_| was_refused(pod)),
        }
    }

    /// See [`availability`].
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
        let left = (since + SignedDuration::from_secs(min_ready.into())).duration_since(now);
        match Duration::try_from(left) {
            Ok(left) if !left.is_zero() => Err(left),
            _ => Ok(true),
        }
    }
}
