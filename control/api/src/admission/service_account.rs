//! Every pod runs as a service account and, unless it declines, gets its token, the cluster's CA and its
//! namespace at the well-known path (Kubernetes, `ServiceAccount` admission). An account can also limit the
//! Secrets that its pods name.

use std::{collections::HashSet, sync::Arc};

use serde_json::{Value, json};
use skiff_formats::json::list_mut;
use skiff_resources::{
    Part, Resource,
    kinds::service_account::limits_secrets,
    value::{get, list, text},
};

use super::attributes::{Attributes, Operation, name_or_prefix};
use crate::{
    status::Status,
    storage::{Storage, meta},
};

const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The lifetime of a projected token. Kubernetes requests an hour and seven seconds, which distinguishes
/// these tokens from others.
const TOKEN_SECONDS: i64 = 3607;

pub(super) fn admit(storage: &Storage, resource: &Resource, pod: &mut Value) -> Result<(), Status> {
    let name = match [
        text(pod, "spec.serviceAccountName"),
        text(pod, "spec.serviceAccount"),
    ] {
        ["", ""] => "default".to_owned(),
        ["", name] | [name, _] => name.to_owned(),
    };
    let spec = meta::child(pod, "spec");
    spec.insert("serviceAccountName".into(), json!(name));
    spec.insert("serviceAccount".into(), json!(name));
    let account = account_of(storage, resource, pod)?;
    if list(pod, "spec.imagePullSecrets").is_empty() && !list(&account, "imagePullSecrets").is_empty() {
        pod["spec"]["imagePullSecrets"] = account["imagePullSecrets"].clone();
    }
    let wanted = pod["spec"]["automountServiceAccountToken"]
        .as_bool()
        .or_else(|| account["automountServiceAccountToken"].as_bool())
        .unwrap_or(true);
    if wanted {
        mount_token(pod);
    }
    Ok(())
}

/// Returns the ServiceAccount that a pod names, or refuses the pod.
fn account_of(storage: &Storage, resource: &Resource, pod: &Value) -> Result<Arc<Value>, Status> {
    let namespace = meta::namespace(pod);
    let name = text(pod, "spec.serviceAccountName");
    let account = storage.try_peek("", "serviceaccounts", namespace, name)?;
    account.ok_or_else(|| {
        let why = format!(
            "error looking up service account {namespace}/{name}: serviceaccount \"{name}\" not found"
        );
        Status::forbidden(resource, name_or_prefix(pod), &why)
    })
}

/// Refuses a new pod or ephemeral container that names a Secret which its account does not list, if the
/// account asks for that. As in Kubernetes, the sources of projected and CSI volumes are not checked.
pub(super) fn check_secrets(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if !attributes.resource.is("", "pods") {
        return Ok(());
    }
    let is_new = match attributes.operation {
        Operation::Create => true,
        Operation::Update(Part::Other("ephemeralcontainers")) => false,
        _ => return Ok(()),
    };
    let mut references = Vec::new();
    let mut pull_secrets: &[Value] = &[];
    if is_new {
        references.extend(volume_references(pod));
        references.extend(variable_references(pod, "spec.initContainers", "init container"));
        references.extend(variable_references(pod, "spec.containers", "container"));
        pull_secrets = list(pod, "spec.imagePullSecrets");
    } else {
        references = variable_references(pod, "spec.ephemeralContainers", "ephemeral container");
    }
    // A pod whose account was deleted can still get a debug container that names no Secret.
    if references.is_empty() && pull_secrets.is_empty() {
        return Ok(());
    }
    let account = account_of(attributes.storage, attributes.resource, pod)?;
    if !limits_secrets(&account) {
        return Ok(());
    }
    let listed = |field| -> HashSet<&str> { list(&account, field).iter().map(|s| text(s, "name")).collect() };
    let refuse = |what: String, noun: &str| {
        let account = meta::name(&account);
        let why =
            format!("{what} is not allowed because service account {account} does not reference that {noun}");
        Err(attributes.forbidden(pod, &why))
    };
    let mountable = listed("secrets");
    for Reference { place, secret } in references {
        if !mountable.contains(secret) {
            return refuse(format!("{place} secret.secretName=\"{secret}\""), "secret");
        }
    }
    let pullable = listed("imagePullSecrets");
    for (index, secret) in pull_secrets.iter().enumerate() {
        let name = text(secret, "name");
        if !pullable.contains(name) {
            return refuse(
                format!("imagePullSecrets[{index}].name=\"{name}\""),
                "imagePullSecret",
            );
        }
    }
    Ok(())
}

/// A Secret that a pod names.
struct Reference<'a> {
    /// The start of the refusal, which says where the pod names the Secret.
    place: String,
    secret: &'a str,
}

fn volume_references(pod: &Value) -> impl Iterator<Item = Reference<'_>> {
    let sources = list(pod, "spec.volumes")
        .iter()
        .filter_map(|volume| get(volume, "secret"));
    sources.map(|source| Reference {
        place: "volume with".to_owned(),
        secret: text(source, "secretName"),
    })
}

/// Returns the Secrets in the environment of the containers at `path`, which a refusal calls `noun`.
fn variable_references<'a>(pod: &'a Value, path: &str, noun: &str) -> Vec<Reference<'a>> {
    let mut references = Vec::new();
    for container in list(pod, path) {
        let name = text(container, "name");
        for variable in list(container, "env") {
            if let Some(source) = get(variable, "valueFrom.secretKeyRef") {
                references.push(Reference {
                    place: format!("{noun} {name} with envVar {} referencing", text(variable, "name")),
                    secret: text(source, "name"),
                });
            }
        }
        for variables in list(container, "envFrom") {
            if let Some(source) = get(variables, "secretRef") {
                references.push(Reference {
                    place: format!("{noun} {name} with envFrom referencing"),
                    secret: text(source, "name"),
                });
            }
        }
    }
    references
}

fn mount_token(pod: &mut Value) {
    let mut names = list(pod, "spec.volumes")
        .iter()
        .map(|volume| text(volume, "name"));
    let existing = names
        .find(|name| name.starts_with("kube-api-access-"))
        .map(str::to_owned);
    let volume = existing
        .clone()
        .unwrap_or_else(|| skiff_resources::names::generate("kube-api-access-"));
    let mut mounted = false;
    for path in ["spec.initContainers", "spec.containers"] {
        for container in list_mut(pod, path).iter_mut().filter_map(Value::as_object_mut) {
            let mounts = meta::child_list(container, "volumeMounts");
            if !mounts.iter().any(|m| m["mountPath"] == MOUNT_PATH) {
                mounts.push(json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}));
                mounted = true;
            }
        }
    }
    if !mounted || existing.is_some() {
        return;
    }
    let source = json!({"name": volume, "projected": {"defaultMode": 420, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace",
            "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]}});
    meta::child_list(meta::child(pod, "spec"), "volumes").push(source);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_mounted_into_containers_without_one() {
        let mut pod = json!({"spec": {"containers": [{"name": "a"},
            {"name": "b", "volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]}]}});
        mount_token(&mut pod);
        let volume = pod["spec"]["volumes"][0]["name"].as_str().unwrap();
        assert!(volume.starts_with("kube-api-access-"));
        assert_eq!(pod["spec"]["containers"][0]["volumeMounts"][0]["name"], volume);
        assert_eq!(
            pod["spec"]["containers"][1]["volumeMounts"]
                .as_array()
                .unwrap()
                .len(),
            1
        );
    }

    #[test]
    fn no_volume_is_added_when_nobody_mounts_it() {
        let mut pod = json!({"spec": {"containers": [
            {"name": "b", "volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]}]}});
        mount_token(&mut pod);
        assert!(pod["spec"].get("volumes").is_none());
    }
}
