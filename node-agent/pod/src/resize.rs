//! In-place resize: compares the CPU and memory applied to running containers with their pod's current spec.
//! Source: Kubernetes, "Resize CPU and Memory Resources assigned to Containers". A container without a limit
//! of its own follows the pod-level one.

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_pod_spec::{
    pod::container_statuses,
    quantity,
    resources::{inherit_limits, pod_level},
};

use crate::model::{Instance, POD_LEVEL, RESIZE_PENDING, Resources, State, View};

/// The resources that can change on a running container.
const CPU: &str = "cpu";
const MEMORY: &str = "memory";

/// The resources that differ between a container's spec and its running instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    pub cpu: bool,
    pub memory: bool,
}

impl Change {
    /// Compares a running instance with its container's spec. An instance that does not run needs no change,
    /// because the next one starts with the current spec.
    pub fn new(pod: &Pod, container: &Container, instance: &Instance) -> Self {
        let (State::Running { .. }, Some(given)) = (&instance.state, &instance.given) else {
            return Self::default();
        };
        let whole = pod_level(pod);
        let wanted = &inherit_limits(container.resources.as_ref(), &whole);
        let given = &inherit_limits(Some(given), instance.pod_level.as_ref().unwrap_or(&whole));
        let differs = |name: &str| {
            let amounts = |resources: &ResourceRequirements| {
                [&resources.limits, &resources.requests]
                    .map(|map| map.as_ref().and_then(|map| quantity::milli(map.get(name)?)))
            };
            amounts(wanted) != amounts(given)
        };
        Self {
            cpu: differs(CPU),
            memory: differs(MEMORY),
        }
    }

    /// Returns whether anything differs.
    pub fn any(self) -> bool {
        self.cpu || self.memory
    }

    /// Returns whether the container's `resizePolicy` requires a restart for this change.
    pub fn restarts(self, container: &Container) -> bool {
        let mut policies = container.resize_policy.iter().flatten();
        policies.any(|policy| {
            policy.restart_policy == "RestartContainer"
                && match policy.resource_name.as_str() {
                    CPU => self.cpu,
                    MEMORY => self.memory,
                    _ => false,
                }
        })
    }
}

/// Returns whether the pod's cgroup has yet to get the pod-level resources. A failed update may have been
/// applied in part.
pub(crate) fn is_pod_changing(pod: &Pod, view: &View) -> bool {
    view.pod_level_is_uncertain
        || view
            .pod_level
            .as_ref()
            .is_some_and(|applied| *applied != pod_level(pod))
}

/// Returns the resources in a pod's spec.
pub(crate) fn resources(pod: &Pod) -> Resources {
    pod.init_and_main_containers()
        .map(|one| (one.name.clone(), one.resources.clone().unwrap_or_default()))
        .chain([(POD_LEVEL.to_owned(), pod_level(pod))])
        .collect()
}

/// Returns whether two versions of a pod ask for different resources.
pub(crate) fn differs(old: &Pod, new: &Pod) -> bool {
    resources(old) != resources(new)
}

/// Returns a copy of the pod with these resources, where they are named.
pub(crate) fn with_resources(pod: &Pod, resources: &Resources) -> Pod {
    let mut pod = pod.clone();
    if let Some(spec) = &mut pod.spec {
        if let Some(whole) = resources.get(POD_LEVEL) {
            spec.resources = Some(whole.clone());
        }
        for container in spec
            .init_containers
            .iter_mut()
            .flatten()
            .chain(&mut spec.containers)
        {
            if let Some(own) = resources.get(&container.name) {
                container.resources = Some(own.clone());
            }
        }
    }
    pod
}

/// Returns the pod with the resources that it had under an earlier agent, if its spec asks for others: the
/// resize was pending or in progress, or came while no agent ran. After a reboot the `view` is empty, and
/// only the status tells.
pub(crate) fn before_resize(pod: &Pod, view: &View) -> Option<Pod> {
    let is_pending = pod.condition(RESIZE_PENDING).is_some();
    let whole = view.pod_level.clone().or_else(|| {
        if !view.containers.is_empty() {
            return None;
        }
        let status = pod.status.as_ref()?;
        let is_behind = status.start_time.is_some() && status.observed_generation < pod.metadata.generation;
        // A status without pod-level resources is an older agent's, unless a resize may have added them.
        status
            .resources
            .clone()
            .or((is_pending || is_behind).then(ResourceRequirements::default))
    });
    let whole = whole.map(|resources| (POD_LEVEL.to_owned(), resources));
    let trusted_status = if view.containers.is_empty() || is_pending {
        pod.status.as_ref()
    } else {
        None
    };
    let reported = trusted_status
        .into_iter()
        .flat_map(container_statuses)
        .filter_map(|container| Some((container.name.clone(), container.resources.clone()?)));
    let running = view
        .containers
        .iter()
        .filter(|(_, instance)| instance.state.is_alive());
    let given = running.filter_map(|(name, instance)| Some((name.clone(), instance.given.clone()?)));
    let before = with_resources(pod, &reported.chain(given).chain(whole).collect());
    differs(&before, pod).then_some(before)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;

    fn container(resources: Value, policy: Value) -> Container {
        serde_json::from_value(json!({"name": "c", "resources": resources, "resizePolicy": policy}))
            .expect("container")
    }

    fn running(given: Value) -> Instance {
        Instance {
            given: serde_json::from_value(given).expect("resources"),
            state: State::Running {
                started_at: Timestamp::UNIX_EPOCH,
            },
            ..Instance::default()
        }
    }

    #[test]
    fn amounts_that_are_written_differently_are_no_change() {
        let instance = running(json!({"limits": {"cpu": "0.5", "memory": "64Mi"}}));
        let change = |resources: Value| {
            let change = Change::new(&Pod::default(), &container(resources, json!([])), &instance);
            (change.cpu, change.memory)
        };
        assert_eq!(
            change(json!({"limits": {"cpu": "500m", "memory": "65536Ki"}})),
            (false, false)
        );
        assert_eq!(
            change(json!({"limits": {"cpu": "1", "memory": "64Mi"}})),
            (true, false)
        );
        assert_eq!(change(json!({"limits": {"cpu": "500m"}})), (false, true));
        let ended = Instance {
            state: State::Waiting,
            ..instance.clone()
        };
        assert!(!Change::new(&Pod::default(), &container(json!({}), json!([])), &ended).any());
        // The instance was started by an agent that did not record the resources.
        let unknown = Instance {
            given: None,
            ..instance
        };
        assert!(!Change::new(&Pod::default(), &container(json!({}), json!([])), &unknown).any());
    }

    #[test]
    fn a_container_is_started_anew_for_a_change_of_what_its_policy_names() {
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "NotRequired"},
            {"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let container = container(json!({}), policy);
        let restarts = |cpu, memory| Change { cpu, memory }.restarts(&container);
        assert!(!restarts(true, false));
        assert!(restarts(false, true));
    }

    #[test]
    fn a_new_agent_learns_the_allocation_from_the_view_or_the_status() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let status = json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0, "resources": cpu("1")});
        let pod = json!({
            "spec": {"containers": [{"name": "c", "resources": cpu("64")}]},
            "status": {"containerStatuses": [status]},
        });
        let pod: Pod = serde_json::from_value(pod).expect("pod");
        let allocated = |view: &View| before_resize(&pod, view).map(|pod| json!(resources(&pod)["c"]));
        let running_with = |given| View {
            containers: [("c".to_owned(), running(cpu(given)))].into(),
            ..View::default()
        };
        assert_eq!(allocated(&View::default()), Some(cpu("1")));
        assert_eq!(allocated(&running_with("2")), Some(cpu("2")));
        assert_eq!(allocated(&running_with("64")), None);
    }

    #[test]
    fn a_new_agent_does_not_take_a_pod_level_resize_for_granted() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let pending = json!({"conditions": [{"type": RESIZE_PENDING, "status": "True"}]});
        for (saved, status, expected) in [
            (cpu("2"), json!({"resources": cpu("1")}), cpu("2")),
            (Value::Null, json!({"resources": cpu("1")}), cpu("1")),
            (Value::Null, pending, json!({})),
            (Value::Null, json!({}), Value::Null),
        ] {
            let pod = json!({"spec": {"containers": [], "resources": cpu("64")}, "status": status});
            let pod: Pod = serde_json::from_value(pod).expect("pod");
            let view: View =
                serde_json::from_value(json!({"containers": {}, "pod_level": saved})).expect("view");
            assert_eq!(
                json!(before_resize(&pod, &view).as_ref().map(pod_level)),
                expected
            );
        }
    }
}
