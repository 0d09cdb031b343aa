//! The limits of earlier versions that are more than an absent field.

use std::collections::HashSet;

use serde_json::Value;
use skiff_formats::json::{entries, get, get_mut, has, int, list, list_mut, remove, text};
use skiff_objects::{ContainerFacts, containers};
use skiff_resources::{
    Part, Resource,
    validate::{Errors, Path, names::dns1035_label},
    value::same,
};

/// A write after its defaults, in the stored shape.
pub(super) struct Write<'a> {
    pub(super) resource: &'a Resource,
    pub(super) part: Part,
    pub(super) new: &'a Value,
    /// A create has none.
    pub(super) old: Option<&'a Value>,
}

impl Write<'_> {
    /// Whether the object itself is written, and is of this resource.
    fn is_of(&self, group: &str, plural: &str) -> bool {
        self.part == Part::Main && self.resource.is(group, plural)
    }

    /// Returns the pod before a resize.
    fn resized(&self) -> Option<&Value> {
        if self.part != Part::Other("resize") {
            return None;
        }
        self.old
    }

    /// Returns the pod spec that is written, with its path.
    fn pod_spec(&self) -> Option<(Path<'static>, &Value)> {
        if self.part != Part::Main {
            return None;
        }
        let path = self.resource.pod_spec()?;
        Some((Path::root(path), get(self.new, path)?))
    }
}

/// Drops the image volumes of a pod spec, and their mounts.
pub(super) fn drop_image_volumes(spec: &mut Value) {
    let Some(Value::Array(volumes)) = get_mut(spec, "volumes") else {
        return;
    };
    let dropped = volumes.extract_if(.., |volume| has(volume, "image"));
    let names: HashSet<_> = dropped.map(|volume| text(&volume, "name").to_owned()).collect();
    for field in containers::LISTS {
        for container in list_mut(spec, field) {
            if let Some(Value::Array(mounts)) = get_mut(container, "volumeMounts") {
                mounts.retain(|mount| !names.contains(text(mount, "name")));
            }
        }
    }
}

/// Drops the restart policies of a pod spec's containers, except those that make a sidecar.
pub(super) fn drop_restart_policies(spec: &mut Value) {
    for container in list_mut(spec, "containers") {
        remove(container, "restartPolicy");
    }
    for container in list_mut(spec, "initContainers") {
        if !container.is_sidecar() {
            remove(container, "restartPolicy");
        }
    }
}

/// Drops the stop signals of a pod spec's containers, and each `lifecycle` that held nothing else.
pub(super) fn drop_stop_signals(spec: &mut Value) {
    for field in containers::LISTS {
        for container in list_mut(spec, field) {
            let had_signal = remove(container, "lifecycle.stopSignal").is_some();
            if had_signal && entries(container, "lifecycle").next().is_none() {
                remove(container, "lifecycle");
            }
        }
    }
}

/// Returns the containers of a list whose resources differ between two pod specs.
fn resized<'a>(new: &'a Value, old: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    let pairs = list(new, field).iter().zip(list(old, field));
    let changed = pairs.filter(|(new, old)| !same(get(new, "resources"), get(old, "resources")));
    changed.map(|(new, _)| new)
}

pub(super) fn refuse_init_container_resize(errors: &mut Errors, write: &Write<'_>) {
    if let Some(old) = write.resized()
        && !resized(&write.new["spec"], &old["spec"], "initContainers").all(ContainerFacts::is_sidecar)
    {
        let detail = "resources for non-sidecar init containers are immutable";
        errors.forbidden(&Path::root("spec"), detail);
    }
}

pub(super) fn refuse_pod_level_resize(errors: &mut Errors, write: &Write<'_>) {
    let has_amounts = |pod| has(pod, "spec.resources.requests") || has(pod, "spec.resources.limits");
    if let Some(old) = write.resized()
        && (has_amounts(old) || has_amounts(write.new))
    {
        errors.forbidden(&Path::root(""), "pods with pod-level resources cannot be resized");
    }
}

/// Refuses other resources for the pods of a Job, even while it is suspended.
pub(super) fn refuse_job_resize(errors: &mut Errors, write: &Write<'_>) {
    let Some(old) = write.old else { return };
    if !write.is_of("batch", "jobs") {
        return;
    }
    let [new, old] = [write.new, old].map(|job| &job["spec"]["template"]["spec"]);
    let is_resized = |field| resized(new, old, field).next().is_some();
    if containers::LISTS.into_iter().any(is_resized) {
        errors.invalid_without_value(&Path::root("spec.template"), "field is immutable");
    }
}

pub(super) fn refuse_restart_of_all_containers(errors: &mut Errors, write: &Write<'_>) {
    let Some((path, spec)) = write.pod_spec() else {
        return;
    };
    for field in containers::LISTS {
        for (index, container) in list(spec, field).iter().enumerate() {
            for (number, rule) in list(container, "restartPolicyRules").iter().enumerate() {
                let action = text(rule, "action");
                if action == "RestartAllContainers" {
                    let place = format!("{field}[{index}].restartPolicyRules[{number}].action");
                    errors.not_supported(&path.field(&place), action, &["Restart"]);
                }
            }
        }
    }
}

pub(super) fn refuse_selinux_mount_option(errors: &mut Errors, write: &Write<'_>) {
    const POLICY: &str = "securityContext.seLinuxChangePolicy";
    if let Some((path, spec)) = write.pod_spec()
        && text(spec, POLICY) == "MountOption"
    {
        errors.not_supported(&path.field(POLICY), "MountOption", &["Recursive"]);
    }
}

pub(super) fn refuse_scale_to_zero(errors: &mut Errors, write: &Write<'_>) {
    const MINIMUM: &str = "spec.minReplicas";
    if write.is_of("autoscaling", "horizontalpodautoscalers") && int(write.new, MINIMUM) == Some(0) {
        errors.invalid(&Path::root(MINIMUM), 0, "must be greater than or equal to 1");
    }
}

/// Refuses such a name in a new Service, and in the backends of an Ingress.
pub(super) fn refuse_service_names_with_leading_digit(errors: &mut Errors, write: &Write<'_>) {
    let mut check = |path: Path<'_>, name: &str| {
        if name.starts_with(|first: char| first.is_ascii_digit()) {
            errors.invalid_each(&path, name, dns1035_label(name));
        }
    };
    if write.is_of("", "services") && write.old.is_none() {
        for path in ["metadata.generateName", "metadata.name"] {
            check(Path::root(path), text(write.new, path));
        }
    }
    if !write.is_of("networking.k8s.io", "ingresses") {
        return;
    }
    let default = "spec.defaultBackend.service.name";
    check(Path::root(default), text(write.new, default));
    for (index, rule) in list(write.new, "spec.rules").iter().enumerate() {
        for (number, route) in list(rule, "http.paths").iter().enumerate() {
            let place = format!("spec.rules[{index}].http.paths[{number}].backend.service.name");
            check(Path::root(&place), text(route, "backend.service.name"));
        }
    }
}
