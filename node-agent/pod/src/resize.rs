//! In-place resize: compares the CPU and memory applied to running containers with their pod's current spec. Source: Kubernetes, "Resize
//! CPU and Memory Resources assigned to Containers".

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use skiff_pod_spec::quantity;

use crate::model::{Instance, RESIZE_PENDING, Resources, State, View};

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
    /// Compares a running instance. Any other needs no change, because the next one starts with the current spec.
    pub fn of(container: &Container, instance: &Instance) -> Self {
        let (State::Running { .. }, Some(given)) = (&instance.state, &instance.given) else {
            return Self::default();
        };
        let nothing = ResourceRequirements::default();
        let wanted = container.resources.as_ref().unwrap_or(&nothing);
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

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

/// Returns the resources in a pod's spec.
pub(crate) fn resources(pod: &Pod) -> Resources {
    containers(pod)
        .map(|one| (one.name.clone(), one.resources.clone().unwrap_or_default()))
        .collect()
}

/// Returns whether two versions of a pod ask for different resources.
pub(crate) fn differs(old: &Pod, new: &Pod) -> bool {
    resources(old) != resources(new)
}

/// Returns a copy of the pod in which the named containers have these resources.
pub(crate) fn with_resources(pod: &Pod, resources: &Resources) -> Pod {
    let mut pod = pod.clone();
    if let Some(spec) = &mut pod.spec {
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

/// Returns the pod with the resources that it had under an earlier agent, if its spec asks for others: the resize was pending
/// or in progress, or came while no agent ran. After a reboot the `view` is empty, and only the status tells.
pub(crate) fn before_resize(pod: &Pod, view: &View) -> Option<Pod> {
    let status = pod.status.iter();
    let mut conditions = status
        .clone()
        .flat_map(|status| status.conditions.iter().flatten());
    let trust_status =
        view.containers.is_empty() || conditions.any(|condition| condition.type_ == RESIZE_PENDING);
    let reported = status
        .filter(|_| trust_status)
        .flat_map(|status| {
            status
                .container_statuses
                .iter()
                .chain(&status.init_container_statuses)
        })
        .flatten()
        .filter_map(|container| Some((container.name.clone(), container.resources.clone()?)));
    let running = view
        .containers
        .iter()
        .filter(|(_, instance)| instance.state.is_alive());
    let given = running.filter_map(|(name, instance)| Some((name.clone(), instance.given.clone()?)));
    let before = with_resources(pod, &reported.chain(given).collect());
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
            let change = Change::of(&container(resources, json!([])), &instance);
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
        assert!(!Change::of(&container(json!({}), json!([])), &ended).any());
        // Started by an agent that did not record the resources.
        let unknown = Instance {
            given: None,
            ..instance
        };
        assert!(!Change::of(&container(json!({}), json!([])), &unknown).any());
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
}
