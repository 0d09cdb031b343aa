//! Containers, init containers and ephemeral containers.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_objects::{ContainerFacts as _, containers::init_and_main};

use super::{env, probes, restart, spec, volumes::Volumes};
use crate::{
    validate::{Errors, Path, fields, local_path, names, port, quantity, required_text},
    value::{entries, flag, get, has, int, list, text},
};

/// The list that a container is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Main,
    Init,
    Ephemeral,
}

/// All containers of a pod spec.
pub(super) fn all(errors: &mut Errors, path: &Path<'_>, spec: &Value, volumes: &Volumes<'_>) {
    let mut seen = BTreeSet::new();
    let mut host_ports = BTreeSet::new();
    let host_network = flag(spec, "hostNetwork");
    if list(spec, "containers").is_empty() {
        errors.required(&path.field("containers"), "");
    }
    for (field, role) in [
        ("containers", Role::Main),
        ("initContainers", Role::Init),
        ("ephemeralContainers", Role::Ephemeral),
    ] {
        let at = path.field(field);
        for (i, container) in list(spec, field).iter().enumerate() {
            let at = at.index(i);
            self::container(errors, &at, container, role, volumes);
            pod_constraints(errors, &at, container, spec);
            if role != Role::Main {
                // Init containers run one at a time, so they may use the same host port.
                host_ports.clear();
            }
            ports(
                errors,
                &at.field("ports"),
                container,
                host_network && role == Role::Main,
                &mut host_ports,
            );
            let name = text(container, "name");
            if !name.is_empty() && !seen.insert(name) {
                errors.duplicate(&at.field("name"), name);
            }
        }
    }
    let at = path.field("ephemeralContainers");
    let targets: BTreeSet<&str> = init_and_main(spec)
        .map(|container| text(container, "name"))
        .collect();
    for (i, container) in list(spec, "ephemeralContainers").iter().enumerate() {
        let target = text(container, "targetContainerName");
        if !target.is_empty() && !targets.contains(target) {
            errors.not_found(&at.index(i).field("targetContainerName"), target);
        }
    }
}

fn container(errors: &mut Errors, path: &Path<'_>, container: &Value, role: Role, volumes: &Volumes<'_>) {
    fields::name(errors, path, container, "name", names::dns1123_label);
    required_text(errors, path, container, "image");
    errors.one_of(
        &path.field("terminationMessagePolicy"),
        text(container, "terminationMessagePolicy"),
        &["File", "FallbackToLogsOnError"],
    );
    errors.one_of(
        &path.field("imagePullPolicy"),
        text(container, "imagePullPolicy"),
        &["Always", "IfNotPresent", "Never"],
    );
    env::env(errors, path, container, volumes);
    mounts(errors, path, container, volumes);
    devices(errors, path, container, volumes);
    if let Some(resources) = get(container, "resources") {
        quantity::requirements(errors, &path.field("resources"), resources);
    }
    security(errors, &path.field("securityContext"), container);
    let sidecar = role == Role::Init && container.is_sidecar();
    if role == Role::Main || role == Role::Init && has(container, "restartPolicy") {
        restart::policy(errors, path, container);
    }
    match role {
        Role::Ephemeral => {
            const NOT_EPHEMERAL: &str = "cannot be set for an Ephemeral Container";
            fields::each(errors, path, container, "volumeMounts", |errors, path, mount| {
                fields::forbid(errors, path, mount, &["subPath", "subPathExpr"], NOT_EPHEMERAL);
            });
            let refused = [
                "ports",
                "livenessProbe",
                "readinessProbe",
                "startupProbe",
                "lifecycle",
                "resizePolicy",
                "restartPolicy",
                "restartPolicyRules",
            ];
            fields::forbid(errors, path, container, &refused, NOT_EPHEMERAL);
            if has(container, "resources.claims")
                || ["limits", "requests"]
                    .iter()
                    .any(|f| entries(container, &format!("resources.{f}")).next().is_some())
            {
                errors.forbidden(&path.field("resources"), NOT_EPHEMERAL);
            }
        }
        Role::Init if !sidecar => {
            for field in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
                if has(container, field) {
                    errors.forbidden(
                        &path.field(field),
                        "may not be set for init containers without restartPolicy=Always",
                    );
                }
            }
        }
        Role::Main | Role::Init => probes::all(errors, path, container),
    }
}

fn ports(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    host_network: bool,
    host_ports: &mut BTreeSet<String>,
) {
    let mut seen = BTreeSet::new();
    for (i, found) in list(container, "ports").iter().enumerate() {
        let at = path.index(i);
        let name = text(found, "name");
        if !name.is_empty() {
            errors.invalid_each(&at.field("name"), name, names::port_name(name));
            if !seen.insert(name) {
                errors.duplicate(&at.field("name"), name);
            }
        }
        let number = int(found, "containerPort").unwrap_or_default();
        if number == 0 {
            errors.required(&at.field("containerPort"), "");
        } else {
            port(errors, &at.field("containerPort"), number);
        }
        let protocol = text(found, "protocol");
        errors.one_of(&at.field("protocol"), protocol, &["SCTP", "TCP", "UDP"]);
        let host_port = int(found, "hostPort").unwrap_or_default();
        if host_port != 0 {
            port(errors, &at.field("hostPort"), host_port);
            let key = format!("{protocol}/{}/{host_port}", text(found, "hostIP"));
            if !host_ports.insert(key.clone()) {
                errors.duplicate(&at.field("hostPort"), key);
            }
        }
        if host_network && host_port != 0 && host_port != number {
            errors.invalid(
                &at.field("hostPort"),
                host_port,
                "must match `containerPort` when `hostNetwork` is true",
            );
        }
    }
}

fn mounts(errors: &mut Errors, path: &Path<'_>, container: &Value, volumes: &Volumes<'_>) {
    // Kubernetes reports some fields of a mount without its index.
    let all = path.field("volumeMounts");
    let mut seen = BTreeSet::new();
    for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
        let at = all.index(i);
        volumes.require(errors, &at.field("name"), text(mount, "name"));
        let target = text(mount, "mountPath");
        if target.is_empty() {
            errors.required(&at.field("mountPath"), "");
        } else if !seen.insert(target) {
            errors.invalid(&at.field("mountPath"), target, "must be unique");
        }
        for field in ["subPath", "subPathExpr"] {
            let inside = text(mount, field);
            if !inside.is_empty() {
                local_path(errors, &all.field(field), inside);
            }
        }
        if !text(mount, "subPath").is_empty() && !text(mount, "subPathExpr").is_empty() {
            errors.invalid(
                &at.field("subPathExpr"),
                text(mount, "subPathExpr"),
                "subPathExpr and subPath are mutually exclusive",
            );
        }
        let options = at.field("bindMountOptions");
        for (i, option) in list(mount, "bindMountOptions").iter().enumerate() {
            errors.one_of(
                &options.index(i),
                text(option, ""),
                &["nodev", "noexec", "nosuid"],
            );
        }
        propagation(errors, &all, mount, flag(container, "securityContext.privileged"));
    }
}

fn propagation(errors: &mut Errors, path: &Path<'_>, mount: &Value, is_privileged: bool) {
    fields::optional_choice(
        errors,
        path,
        mount,
        "mountPropagation",
        &["Bidirectional", "HostToContainer", "None"],
    );
    let propagation = text(mount, "mountPropagation");
    if propagation == "Bidirectional" && !is_privileged {
        errors.forbidden(
            &path.field("mountPropagation"),
            "Bidirectional mount propagation is available only to privileged containers",
        );
    }
    fields::optional_choice(
        errors,
        path,
        mount,
        "recursiveReadOnly",
        &["Disabled", "Enabled", "IfPossible"],
    );
    if matches!(text(mount, "recursiveReadOnly"), "Enabled" | "IfPossible") {
        let at = path.field("recursiveReadOnly");
        if !flag(mount, "readOnly") {
            errors.forbidden(&at, "may only be specified when readOnly is true");
        }
        if !matches!(propagation, "" | "None") {
            errors.forbidden(
                &at,
                "may only be specified when mountPropagation is None or not specified",
            );
        }
    }
}

fn devices(errors: &mut Errors, path: &Path<'_>, container: &Value, volumes: &Volumes<'_>) {
    if !has(container, "volumeDevices") {
        return;
    }
    let mounts = ("volumeMounts", "mountPath");
    let devices = ("volumeDevices", "devicePath");
    for ((field, target), (other, other_target)) in [(mounts, devices), (devices, mounts)] {
        for (key, other_key, role) in [("name", "name", ""), (target, other_target, " as a path")] {
            let taken: BTreeSet<&str> = list(container, other)
                .iter()
                .map(|item| text(item, other_key))
                .collect();
            fields::each(errors, path, container, field, |errors, path, item| {
                if taken.contains(text(item, key)) {
                    errors.invalid(
                        &path.field(key),
                        text(item, key),
                        &format!("must not already exist{role} in {other}"),
                    );
                }
            });
        }
    }
    let mut seen = BTreeSet::new();
    let at = path.field("volumeDevices");
    for (i, device) in list(container, "volumeDevices").iter().enumerate() {
        let at = at.index(i);
        let name = text(device, "name");
        volumes.require(errors, &at.field("name"), name);
        if volumes.contains(name) && !volumes.is_claim(name) {
            errors.invalid(
                &at.field("name"),
                name,
                "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode",
            );
        }
        match text(device, "devicePath") {
            "" => errors.required(&at.field("devicePath"), ""),
            target if target.split('/').any(|part| part == "..") => errors.invalid(
                &at.field("devicePath"),
                target,
                "can not contain backsteps ('..')",
            ),
            _ => {}
        }
        for key in ["name", "devicePath"] {
            if !seen.insert((key, text(device, key))) {
                errors.invalid(&at.field(key), text(device, key), "must be unique");
            }
        }
    }
}

fn security(errors: &mut Errors, path: &Path<'_>, container: &Value) {
    let Some(context) = get(container, "securityContext") else {
        return;
    };
    spec::ids(errors, path, context, &["runAsUser", "runAsGroup"]);
    spec::profile(errors, path, context);
    errors.enumerated(
        &path.field("procMount"),
        get(context, "procMount"),
        &["Default", "Unmasked"],
    );
    if get(context, "allowPrivilegeEscalation").and_then(Value::as_bool) == Some(false) {
        if flag(context, "privileged") {
            errors.invalid(
                path,
                context.clone(),
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            );
        }
        if list(context, "capabilities.add")
            .iter()
            .any(|c| c == "CAP_SYS_ADMIN")
        {
            errors.invalid(
                path,
                context.clone(),
                "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN",
            );
        }
    }
}

/// Validates the fields of a container whose range depends on the pod.
fn pod_constraints(errors: &mut Errors, path: &Path<'_>, container: &Value, spec: &Value) {
    resize_policy(
        errors,
        &path.field("resizePolicy"),
        list(container, "resizePolicy"),
        spec,
    );
    for field in ["lifecycle.postStart.sleep", "lifecycle.preStop.sleep"] {
        if let Some(seconds) = get(container, field).and_then(|sleep| int(sleep, "seconds"))
            && let Some(grace) = int(spec, "terminationGracePeriodSeconds")
            && !(0..=grace).contains(&seconds)
        {
            let detail =
                format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
            errors.invalid(&path.field(field), seconds, &detail);
        }
    }
    if spec["hostUsers"] == false {
        fields::forbid(
            errors,
            path,
            container,
            &["volumeDevices"],
            "when `hostUsers` is false",
        );
    } else if text(container, "securityContext.procMount") == "Unmasked" {
        errors.invalid(
            &path.field("securityContext.procMount"),
            "Unmasked",
            "`hostUsers` must be false to use `Unmasked`",
        );
    }
}

fn resize_policy(errors: &mut Errors, path: &Path<'_>, policies: &[Value], spec: &Value) {
    let mut seen = BTreeSet::new();
    for (i, policy) in policies.iter().enumerate() {
        let resource = text(policy, "resourceName");
        let restart = text(policy, "restartPolicy");
        if !seen.insert(resource) {
            errors.duplicate(&path.index(i), resource);
        }
        errors.one_of(path, resource, &["cpu", "memory"]);
        errors.one_of(path, restart, &["NotRequired", "RestartContainer"]);
        if restart != "NotRequired" && text(spec, "restartPolicy") == "Never" {
            errors.invalid(
                path,
                restart,
                "must be 'NotRequired' when pod `restartPolicy` is 'Never'",
            );
        }
    }
}
