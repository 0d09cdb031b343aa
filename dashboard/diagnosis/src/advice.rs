//! Remedies for pods that name the container, object or value in question. `remedies` has the general ones.

use serde_json::Value;
use skiff_objects::PodFacts as _;
use skiff_protocol::messages::{PullBackOff, StartFailure};

use super::{Case, Subject, Text, addresses};
use crate::{
    api::SERVICES,
    object::{Object as _, needs_endpoints, ready_endpoints, service_selects},
};

fn spec<'a>(pod: &'a Value, status: &Value) -> &'a Value {
    let found = pod
        .init_and_main_containers()
        .find(|container| container["name"] == status["name"]);
    found.unwrap_or(&Value::Null)
}

/// Returns the remedy for a container that waits with `message`, if the message allows an exact one.
pub fn for_waiting(pod: &Subject, status: &Value, message: &str) -> Option<Text> {
    let own_image = spec(&pod.object, status).text("image");
    let image = named_image(&pod.object, own_image, message);
    let values = [("container", status.text("name")), ("image", image)];
    if let Some(remedy) = StartFailure::find(message).and_then(|failure| for_failure(pod, failure, &values)) {
        return Some(remedy);
    }
    let template = match status.text("state.waiting.reason") {
        "ErrImagePull" | "ImagePullBackOff" => {
            "Check the name and tag of {image}, and the pod's imagePullSecrets. Import a local image with `skiff image import`."
        }
        "ErrImageNeverPull" if image != own_image => {
            "Import {image} with `skiff image import`, or set the volume's pullPolicy to IfNotPresent."
        }
        "ErrImageNeverPull" => {
            "Import {image} with `skiff image import`, or set imagePullPolicy of container {container} to IfNotPresent."
        }
        _ => return None,
    };
    Some(pod.fill(template, &values))
}

/// Returns the image that a container's message is about, which is its own or that of an image volume.
fn named_image<'a>(pod: &'a Value, own_image: &'a str, message: &str) -> &'a str {
    // A back-off names the container's image before its cause.
    let cause = PullBackOff::find(message).map_or(message, |back_off| back_off.cause);
    let volumes = pod.items("spec.volumes").iter();
    let of_volumes = volumes.filter_map(|volume| volume.at("image.reference").as_str());
    let named = of_volumes
        .chain([own_image])
        .filter(|image| cause.contains(image));
    // One name may be a part of another.
    named.max_by_key(|image| image.len()).unwrap_or(own_image)
}

/// Returns the remedy for a pod that a warning holds back, if its message allows an exact one.
pub fn for_warning(pod: &Subject, reason: &str, message: &str) -> Option<Text> {
    if !matches!(reason, "FailedMount" | "FailedCreatePodSandBox") {
        return None;
    }
    for_failure(
        pod,
        StartFailure::find(message)?,
        &[("image", "the volume's image")],
    )
}

/// Returns the remedy for a failure to start. `values` name the container and its image.
fn for_failure(pod: &Subject, failure: StartFailure, values: &[(&str, &str)]) -> Option<Text> {
    let template = match failure {
        StartFailure::RootImage => {
            "Set securityContext.runAsUser of container {container} to a UID other than 0, such as 65534. If the image needs root, remove runAsNonRoot."
        }
        StartFailure::NonNumericUser(_) => {
            "Set securityContext.runAsUser of container {container} to the UID of the image's user, because runAsNonRoot cannot check a name."
        }
        StartFailure::RunAsRoot => {
            "Change runAsUser of container {container} from 0 to another UID, such as 65534. If the image needs root, remove runAsNonRoot."
        }
        StartFailure::NoSubordinateIds => {
            "Give the node's user subordinate IDs with the commands that `skiff check` prints there, or set runAsUser and runAsGroup of container {container} to 0."
        }
        StartFailure::UnknownUser(_) => {
            "Set securityContext.runAsUser of container {container} to a UID, or add that user to the image."
        }
        StartFailure::UnknownGroup(_) => {
            "Set securityContext.runAsUser and runAsGroup of container {container} to numbers, or add that group to the image."
        }
        StartFailure::DefaultProfileNotLoaded => {
            "Load the profile with the command that `skiff check` prints on the pod's node."
        }
        StartFailure::NoCommand => "Give container {container} a command, because its image has none.",
        StartFailure::ImageNeedsCredentials => {
            "Add a Secret with the login for {image} to the pod's imagePullSecrets."
        }
        StartFailure::UserNamespaceNeedsRoot => {
            "Remove hostUsers from the pod, or give it a nodeSelector for a node that runs as root."
        }
        StartFailure::NotFound { kind, name } => {
            let template = match kind {
                "secret" => {
                    "Create the Secret with `kubectl create secret generic {name} -n {namespace} \
                             --from-literal=KEY=VALUE`, or correct its name in the pod."
                }
                "configmap" => {
                    "Create the ConfigMap with `kubectl create configmap {name} -n {namespace} \
                                --from-literal=KEY=VALUE`, or correct its name in the pod."
                }
                _ => return None,
            };
            return Some(pod.fill(template, &[("name", name)]));
        }
        StartFailure::MissingVariableKey {
            key,
            kind,
            namespace,
            name,
        } => {
            return Some(
                format!("Add the key {key} to {kind} {namespace}/{name}, or correct the key in the pod.")
                    .into(),
            );
        }
        StartFailure::MissingVolumeKey { key, .. } => {
            return Some(
                format!("Add the key {key} to the volume's source, or correct the key in the pod.").into(),
            );
        }
    };
    Some(pod.fill(template, values))
}

/// Returns the remedy for a container that has exited. `cause` is the reason whose general remedy applies.
pub fn for_exit(pod: &Subject, status: &Value, cause: &str) -> Text {
    let limit = spec(&pod.object, status).text("resources.limits.memory");
    let template = match cause {
        "OOMKilled" if !limit.is_empty() => {
            "Raise the memory limit of container {container} above {limit}, or make it use less."
        }
        "Error" if status.at("state.running").is_object() => {
            "Read the log with `kubectl logs {name} -n {namespace} -c {container} --previous`, and check the container's command and configuration."
        }
        "Error" => {
            "Read the log with `kubectl logs {name} -n {namespace} -c {container}`, and check the container's command and configuration."
        }
        _ => return pod.remedy(cause),
    };
    pod.fill(template, &[("container", status.text("name")), ("limit", limit)])
}

/// Returns the remedy for an init container that keeps running. Most of them wait for a Service.
pub fn for_running_init(case: &Case, pod: &Subject, status: &Value) -> Text {
    let (template, service) = awaited_service(case, &pod.object, status).unwrap_or((
        "Provide what init container {container} waits for, because the other containers start only after it exits. \
         If it is meant to keep running, give it `restartPolicy: Always`.",
        "",
    ));
    pod.fill(
        template,
        &[("container", status.text("name")), ("service", service)],
    )
}

/// Finds a Service that a container's settings name and that cannot answer. Returns the remedy and its name.
fn awaited_service<'a>(case: &Case, pod: &'a Value, status: &Value) -> Option<(&'static str, &'a str)> {
    let namespace = pod.namespace();
    let services = case.evidence.list(&SERVICES, namespace)?;
    let container = spec(pod, status);
    let called = addresses::called_hosts(container, namespace);
    if let Some(name) = called
        .into_iter()
        .find(|name| services.get(namespace, name).is_none())
    {
        let template = "Init container {container} calls {service}, and no Service here has that name. Create \
                        Service {service}, or correct the name.";
        return Some((template, name));
    }
    let is_down = |name: &&str| {
        let service = services
            .get(namespace, name)
            .filter(|service| needs_endpoints(service));
        let slices = service.and_then(|service| case.evidence.slices(service));
        slices.is_some_and(|slices| slices.iter().all(|slice| ready_endpoints(slice) == 0))
    };
    // A Service of the pod itself has no endpoints because of the wait.
    let is_own = |name: &&str| {
        let service = services.get(namespace, name);
        service.is_some_and(|service| service_selects(service, pod))
    };
    let mut named = addresses::named_hosts(container, namespace).filter(|name| !is_own(name));
    let template = "Init container {container} names Service {service}, which has no ready pods. Fix that first: \
                    see `skiff why service/{service} -n {namespace}`.";
    Some((template, named.find(is_down)?))
}
