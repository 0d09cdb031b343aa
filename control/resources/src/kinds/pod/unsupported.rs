//! Warnings about fields of a pod that are valid in Kubernetes, but that skiff does not carry out.

use serde_json::Value;

use super::{defaults::source_names, host_paths};
use crate::{
    validate::Path,
    value::{get, int, text},
    warn::each,
};

/// The kinds of volume that nodes can mount.
const VOLUMES: [&str; 11] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "hostPath",
    "image",
    "nfs",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

const NO_START: &str = "not supported by skiff; the pod will not start";
const IGNORED: &str = "not supported by skiff; it has no effect";

/// Adds the warnings for a pod spec.
pub(super) fn warn(found: &mut Vec<String>, path: &Path<'_>, spec: &Value) {
    if_set(
        found,
        path,
        spec,
        &["evictionResponders", "schedulingGroup"],
        IGNORED,
    );
    if_set(found, path, spec, &["resourceClaims"], NO_START);
    security(found, path, spec);
    resources(found, path, spec);
    each(path, spec, "volumes", |at, volume| {
        self::volume(found, at, volume)
    });
    for field in ["initContainers", "containers", "ephemeralContainers"] {
        each(path, spec, field, |at, container| {
            self::container(found, at, container)
        });
    }
}

fn volume(found: &mut Vec<String>, path: &Path<'_>, volume: &Value) {
    for kind in source_names(volume).filter(|kind| !VOLUMES.contains(kind)) {
        found.push(format!("{}: {NO_START}", path.field(kind)));
    }
    host_paths::warn(found, path, volume);
    let medium = text(volume, "emptyDir.medium");
    if !matches!(medium, "" | "Memory" | "HugePages") && !medium.starts_with("HugePages-") {
        if_set(found, path, volume, &["emptyDir.medium"], NO_START);
    }
    each(path, volume, "projected.sources", |at, source| {
        if text(source, "podCertificate.keyType") == "ECDSAP521" {
            if_set(found, at, source, &["podCertificate.keyType"], NO_START);
        }
    });
}

fn container(found: &mut Vec<String>, path: &Path<'_>, container: &Value) {
    security(found, path, container);
    resources(found, path, container);
    let hooks = ["lifecycle.postStart.tcpSocket", "lifecycle.preStop.tcpSocket"];
    if_set(
        found,
        path,
        container,
        &hooks,
        "not supported in hooks; the hook will fail",
    );
    each(path, container, "ports", |at, port| {
        if text(port, "protocol") == "SCTP" && int(port, "hostPort").is_some_and(|port| port != 0) {
            if_set(
                found,
                at,
                port,
                &["hostPort"],
                "SCTP is not supported: skiff proxies only TCP and UDP",
            );
        }
    });
}

/// Checks the `securityContext` of a pod or a container.
fn security(found: &mut Vec<String>, path: &Path<'_>, owner: &Value) {
    let Some(context) = get(owner, "securityContext") else {
        return;
    };
    let at = path.field("securityContext");
    if_set(
        found,
        &at,
        context,
        &["seLinuxChangePolicy", "seLinuxOptions", "windowsOptions"],
        IGNORED,
    );
}

/// Checks the `resources` of a pod or a container.
fn resources(found: &mut Vec<String>, path: &Path<'_>, owner: &Value) {
    if_set(found, path, owner, &["resources.claims"], IGNORED);
}

/// Warns about those of `fields` that are set. Charts often set a field to `{}`, which asks for nothing.
fn if_set(found: &mut Vec<String>, path: &Path<'_>, object: &Value, fields: &[&str], effect: &str) {
    for field in fields {
        let is_set = get(object, field).is_some_and(|value| match value {
            Value::Object(members) => !members.is_empty(),
            Value::Array(items) => !items.is_empty(),
            _ => true,
        });
        if is_set {
            found.push(format!("{}: {effect}", path.field(field)));
        }
    }
}
