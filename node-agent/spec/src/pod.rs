//! Accessors of a Pod.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSecurityContext, PodStatus, Volume};
use skiff_objects::ContainerFacts as _;

/// The role of a container in its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Runs to completion before the next container starts.
    Init,
    /// Init container with `restartPolicy: Always`.
    Sidecar,
    /// A container of `spec.containers`.
    Main,
    /// Added for debugging.
    Ephemeral,
}

/// Returns all containers of a pod in order, with their roles.
pub fn containers(pod: &Pod) -> Vec<(Kind, Container)> {
    let all = each_container(pod);
    all.map(|(kind, container)| (kind, container.into_owned()))
        .collect()
}

/// Yields all containers of a pod in order, with their roles, and copies only the ephemeral ones.
pub fn each_container(pod: &Pod) -> impl Iterator<Item = (Kind, Cow<'_, Container>)> {
    containers_named(pod, |_| true)
}

/// Returns one container of a pod with its role, and copies no other.
pub fn container<'p>(pod: &'p Pod, name: &str) -> Option<(Kind, Cow<'p, Container>)> {
    containers_named(pod, |other| other == name).next()
}

fn containers_named(
    pod: &Pod,
    is_wanted: impl Fn(&str) -> bool + Copy,
) -> impl Iterator<Item = (Kind, Cow<'_, Container>)> {
    let init = pod
        .spec
        .iter()
        .flat_map(|spec| spec.init_containers.iter().flatten());
    let init = init.map(|container| {
        let kind = if container.is_sidecar() {
            Kind::Sidecar
        } else {
            Kind::Init
        };
        (kind, Cow::Borrowed(container))
    });
    let main = pod.spec.iter().flat_map(|spec| &spec.containers);
    let main = main.map(|container| (Kind::Main, Cow::Borrowed(container)));
    // An ephemeral container has the fields of a container and one more.
    let ephemeral = pod
        .spec
        .iter()
        .flat_map(|spec| spec.ephemeral_containers.iter().flatten())
        .filter(move |container| is_wanted(&container.name))
        .filter_map(|container| {
            let value = serde_json::to_value(container).ok()?;
            Some((Kind::Ephemeral, Cow::Owned(serde_json::from_value(value).ok()?)))
        });
    init.chain(main)
        .filter(move |(_, container)| is_wanted(&container.name))
        .chain(ephemeral)
}

/// Returns the pod's namespace, or `default` if it has none.
pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or("default")
}

/// Returns the pod's name.
pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

/// Returns the pod's UID.
pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Returns the volumes in the pod's spec.
pub fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

/// Returns a copy of the pod's security context, which may be empty.
pub fn security_context(pod: &Pod) -> PodSecurityContext {
    let spec = pod.spec.as_ref();
    spec.and_then(|spec| spec.security_context.clone())
        .unwrap_or_default()
}

/// Returns the statuses of the init, the main and the ephemeral containers, in that order.
pub fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        &status.init_container_statuses,
        &status.container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten()
}

/// Returns whether the pod asks for its own user namespace (`hostUsers: false`).
pub fn own_users(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_users) == Some(false)
}

/// Returns the `fieldPath` for an event about a container.
pub fn field_path(container: &Container, pod: &Pod) -> String {
    let kind = self::container(pod, &container.name).map(|(kind, _)| kind);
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

    #[test]
    fn an_ephemeral_container_has_the_settings_of_any_other() {
        let settings = serde_json::json!({
            "name": "debug", "args": ["a"], "env": [{"name": "A"}], "envFrom": [{"prefix": "P"}],
            "imagePullPolicy": "Never", "stdin": true, "stdinOnce": true, "tty": true, "workingDir": "/w",
            "terminationMessagePath": "/m", "terminationMessagePolicy": "File",
            "volumeDevices": [{"name": "d", "devicePath": "/d"}], "volumeMounts": [{"name": "v", "mountPath": "/v"}],
        });
        let spec = serde_json::json!({"containers": [], "ephemeralContainers": [settings]});
        let pod: Pod = serde_json::from_value(serde_json::json!({"spec": spec})).expect("pod");
        let (_, found) = container(&pod, "debug").expect("container");
        assert_eq!(serde_json::json!(found), settings);
    }
}
