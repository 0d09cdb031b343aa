//! The status of a pod on the simulated node. It changes only with the pod's spec, readiness gates and
//! deletion, so a test can set it.

use k8s_openapi::{
    api::core::v1::{
        Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStatus, HostIP,
        Pod, PodIP,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use skiff_objects::{Conditions as _, ContainerFacts as _, PodFacts as _};

use super::ADDRESS;
use crate::machinery::{Object, pods::set_condition};

const GATES_CLOSED: &str = "ReadinessGatesNotReady";

/// Returns the pod with its next status.
#[expect(clippy::disallowed_fields, reason = "it writes the phase")]
pub(super) fn plan(pod: &Pod, next_address: impl FnOnce() -> String, now: &Time) -> Pod {
    let mut new = pod.clone();
    let Some(spec) = &pod.spec else { return new };
    if pod.has_ended() {
        return new;
    }
    let status = new.status.get_or_insert_default();
    let is_new = pod.phase() == "Pending" && status.container_statuses.is_none();
    if is_new {
        let ip = if pod.uses_host_network() {
            ADDRESS.to_owned()
        } else {
            next_address()
        };
        status.pod_ip = Some(ip.clone());
        status.pod_ips = Some(vec![PodIP { ip }]);
        status.host_ip = Some(ADDRESS.into());
        status.host_ips = Some(vec![HostIP { ip: ADDRESS.into() }]);
        status.start_time = Some(now.clone());
    }
    let is_changed =
        status.observed_generation.is_some() && status.observed_generation != pod.metadata.generation;
    if is_new || is_changed || pod.is_terminating() {
        // The containers of a deleted pod end by SIGTERM, so a Job does not count that pod as a success.
        let (phase, exit_code, not_ready) = if pod.is_terminating() {
            ("Failed", Some(143), Some("PodFailed"))
        } else {
            ("Running", None, None)
        };
        let of_main = |container| container_status(container, exit_code, now);
        let of_init = |container: &Container| {
            container_status(
                container,
                if container.is_sidecar() {
                    exit_code
                } else {
                    Some(0)
                },
                now,
            )
        };
        status.phase = Some(phase.into());
        status.observed_generation = pod.metadata.generation;
        status.container_statuses = Some(spec.containers.iter().map(of_main).collect());
        status.init_container_statuses = spec
            .init_containers
            .as_ref()
            .map(|all| all.iter().map(of_init).collect());
        for name in ["PodScheduled", "PodReadyToStartContainers", "Initialized"] {
            set_condition(status, name, None, now);
        }
        for name in ["ContainersReady", "Ready"] {
            set_condition(status, name, not_ready, now);
        }
    }
    let are_gates_open = spec
        .readiness_gates
        .iter()
        .flatten()
        .all(|gate| pod.has_condition(&gate.condition_type, "True"));
    match status
        .condition("Ready")
        .map(|ready| (ready.status.as_str(), ready.reason.as_deref()))
    {
        Some(("True", _)) if !are_gates_open => set_condition(status, "Ready", Some(GATES_CLOSED), now),
        Some((_, Some(GATES_CLOSED))) if are_gates_open => set_condition(status, "Ready", None, now),
        _ => {}
    }
    new
}

/// Returns the status of a container that runs, or that has ended with an exit code.
fn container_status(container: &Container, exit_code: Option<i32>, now: &Time) -> ContainerStatus {
    let ended = |exit_code| ContainerStateTerminated {
        exit_code,
        reason: Some(if exit_code == 0 { "Completed" } else { "Error" }.into()),
        started_at: Some(now.clone()),
        finished_at: Some(now.clone()),
        ..Default::default()
    };
    let running = ContainerStateRunning {
        started_at: Some(now.clone()),
    };
    let state = ContainerState {
        running: exit_code.is_none().then_some(running),
        terminated: exit_code.map(ended),
        waiting: None,
    };
    ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        ready: matches!(exit_code, None | Some(0)),
        started: Some(exit_code.is_none()),
        state: Some(state),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_follows_its_gates_and_its_deletion_and_keeps_a_status_that_a_test_has_set() {
        let now = Time(jiff::Timestamp::UNIX_EPOCH);
        let step = |pod: &Pod| {
            let next = plan(pod, || "198.18.0.1".into(), &now);
            assert_eq!(plan(&next, || unreachable!(), &Time(jiff::Timestamp::MAX)), next);
            next
        };
        let pod = json!({"metadata": {"generation": 1}, "status": {"phase": "Pending"},
            "spec": {"containers": [{"name": "main"}], "readinessGates": [{"conditionType": "Gate"}]}});
        let mut pod = step(&serde_json::from_value(pod).unwrap());
        assert_eq!((pod.phase(), pod.is_ready()), ("Running", false));
        set_condition(pod.status.as_mut().unwrap(), "Gate", None, &now);
        pod = step(&pod);
        assert!(pod.is_ready());
        set_condition(pod.status.as_mut().unwrap(), "Ready", Some("ByHand"), &now);
        assert_eq!(step(&pod), pod);
        pod.status = serde_json::from_value(json!({"phase": "Running"})).unwrap();
        assert_eq!(step(&pod), pod);
        pod.metadata.deletion_timestamp = Some(now.clone());
        assert_eq!(step(&pod).phase(), "Failed");
    }
}
