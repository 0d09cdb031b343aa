//! Accessors of a Pod.

use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};

/// What a container is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Runs to its end before the next.
    Init,
    /// Init container with `restartPolicy: Always`.
    Sidecar,
    /// Of `spec.containers`.
    Main,
    /// Added for debugging.
    Ephemeral,
}

/// All containers of a pod in order, with what they are for.
pub fn containers(pod: &Pod) -> Vec<(Kind, Container)> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let init = spec.init_containers.iter().flatten().map(|container| {
        let sidecar = container.restart_policy.as_deref() == Some("Always");
        (
            if sidecar { Kind::Sidecar } else { Kind::Init },
            container.clone(),
        )
    });
    let main = spec
        .containers
        .iter()
        .map(|container| (Kind::Main, container.clone()));
    // An ephemeral container has the fields of a container and one more.
    let ephemeral = spec
        .ephemeral_containers
        .iter()
        .flatten()
        .filter_map(|container| {
            let value = serde_json::to_value(container).ok()?;
            Some((Kind::Ephemeral, serde_json::from_value(value).ok()?))
        });
    init.chain(main).chain(ephemeral).collect()
}

/// `namespace`, or `default` for an object without one.
pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or("default")
}

/// Name of the pod.
pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

/// Uid of the pod.
pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// The status of a pod that has ended, by the API. It never leaves its phase, whatever becomes known later.
pub fn ended(pod: &Pod) -> Option<&PodStatus> {
    let ended = |status: &&PodStatus| matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    pod.status.as_ref().filter(ended)
}

/// Whether the pod uses the host's network.
pub fn host_network(pod: &Pod) -> bool {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.host_network)
        .unwrap_or(false)
}

/// Whether the pod's users are to be others than the host's.
pub fn own_users(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_users) == Some(false)
}

/// The field an event about a container points to.
pub fn field_path(container: &Container, pod: &Pod) -> String {
    let kind = containers(pod)
        .into_iter()
        .find(|(_, other)| other.name == container.name)
        .map(|(kind, _)| kind);
    let list = match kind {
        Some(Kind::Init | Kind::Sidecar) => "initContainers",
        Some(Kind::Ephemeral) => "ephemeralContainers",
        Some(Kind::Main) | None => "containers",
    };
    format!("spec.{list}{{{}}}", container.name)
}

/// The priority of `system-cluster-critical`.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Returns the pod's priority; 0 if it has none.
pub fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Returns whether a pod is exempt from eviction.
pub fn is_critical(pod: &Pod) -> bool {
    priority(pod) >= CRITICAL_PRIORITY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_point_to_the_list_their_container_is_in() {
        let pod: Pod = serde_json::from_value(serde_json::json!({"spec": {
            "initContainers": [{"name": "before"}, {"name": "beside", "restartPolicy": "Always"}],
            "containers": [{"name": "main"}],
            "ephemeralContainers": [{"name": "debugger"}],
        }}))
        .unwrap();
        let fields: Vec<String> = containers(&pod)
            .iter()
            .map(|(_, container)| field_path(container, &pod))
            .collect();
        assert_eq!(
            fields,
            [
                "spec.initContainers{before}",
                "spec.initContainers{beside}",
                "spec.containers{main}",
                "spec.ephemeralContainers{debugger}"
            ]
        );
    }
}
