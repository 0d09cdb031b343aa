//! Validation of, and warnings about, the annotations that Kubernetes interprets on pods and templates.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::{CONTAINER_LISTS, each_container};
use crate::{
    TolerableRule,
    validate::{Errors, Path, local_path},
    value::{entries, get, has, list_mut, set, text},
};

pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";
const POD_SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// The prefixes of the seccomp and AppArmor annotations, which the name of a container follows.
const SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_FIELD: &str = "securityContext.seccompProfile";
const APPARMOR_FIELD: &str = "securityContext.appArmorProfile";

/// Annotations without effect, each with the release that ended it and the field that replaces it.
const REMOVED: [(&str, &str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "v1.16",
        "priorityClassName",
    ),
    ("security.alpha.kubernetes.io/sysctls", "v1.11", "sysctls"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "v1.11", "sysctls"),
];

/// Returns the `type` and `localhostProfile` that a seccomp or AppArmor annotation stands for.
fn parse_profile(value: &str) -> Option<(&str, &str)> {
    match value {
        "unconfined" => Some(("Unconfined", "")),
        "runtime/default" | "docker/default" => Some(("RuntimeDefault", "")),
        _ => Some(("Localhost", value.strip_prefix("localhost/")?)),
    }
}

/// Returns the member of a profile that an annotation contradicts.
fn mismatch(annotation: &Value, profile: &Value) -> Option<&'static str> {
    match parse_profile(text(annotation, "")) {
        Some((kind, name)) if kind == text(profile, "type") => {
            (name != text(profile, "localhostProfile")).then_some("localhostProfile")
        }
        _ => Some("type"),
    }
}

/// Validates the annotations of a pod or template, which are at `path`.
pub(super) fn validate(errors: &mut Errors, path: &Path<'_>, pod: &Value) {
    if !has(pod, "metadata.annotations") {
        return;
    }
    let mut containers = HashSet::new();
    each_container(path, &pod["spec"], |_, container| {
        containers.insert(text(container, "name"));
    });
    for (key, value) in entries(pod, "metadata.annotations") {
        let at = path.key(key);
        let value = text(value, "");
        if key == POD_SECCOMP || key.starts_with(SECCOMP) {
            match parse_profile(value) {
                Some((_, file)) => local_path(errors, &path.field(key), file),
                None => errors.invalid(&path.field(key), value, "must be a valid seccomp profile"),
            }
        } else if let Some(name) = key.strip_prefix(APPARMOR) {
            if !containers.contains(name) {
                errors.invalid(&at, name, "container not found");
            }
            if value == "docker/default" || !value.is_empty() && parse_profile(value).is_none() {
                errors.invalid(&at, value, &format!("invalid AppArmor profile name: {value:?}"));
            }
        } else if key == "controller.kubernetes.io/pod-deletion-cost" {
            if value.parse::<i32>().is_err() || value != "0" && value.starts_with(['+', '0']) {
                errors.invalid(&at, value, "must be a 32bit integer");
            }
        } else if key == MIRROR && text(pod, "spec.nodeName").is_empty() {
            errors.invalid(
                &at,
                value,
                "must set spec.nodeName if mirror pod annotation is set",
            );
        }
    }
}

/// Refuses changes to the AppArmor and mirror annotations of a pod.
pub(super) fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    const FIELD: &str = "metadata.annotations";
    let mut refuse = |key: &str, change: &str| {
        let noun = match key {
            MIRROR => "mirror pod annotation",
            _ if key.starts_with(APPARMOR) => "AppArmor annotations",
            _ => return,
        };
        errors.forbidden(&Path::root(FIELD).key(key), &format!("may not {change} {noun}"));
    };
    for (key, value) in entries(old, FIELD) {
        if new["metadata"]["annotations"].get(key) != Some(value) {
            refuse(key, "remove or update");
        }
    }
    for (key, _) in entries(new, FIELD) {
        if old["metadata"]["annotations"].get(key).is_none() {
            refuse(key, "add");
        }
    }
}

/// Requires the profile annotations to agree with the fields of the spec, which is at `path`.
pub(super) fn match_fields(errors: &mut Errors, path: &Path<'_>, pod: &Value) {
    let Some(annotations) = get(pod, "metadata.annotations") else {
        return;
    };
    let mut check = |path: &Path<'_>, owner: &Value, module: &str, prefix: &str, field: &str| {
        if let Some(profile) = get(owner, field)
            && let Some(annotation) = annotations.get(format!("{prefix}{}", text(owner, "name")))
            && let Some(member) = mismatch(annotation, profile)
        {
            let noun = if member == "type" { member } else { "profile" };
            errors.under_rule(TolerableRule::ProfileMismatch, |errors| {
                errors.forbidden(
                    &path.field(field).field(member),
                    &format!("{module} {noun} in annotation and field must match"),
                );
            });
        }
    };
    check(path, &pod["spec"], "seccomp", POD_SECCOMP, SECCOMP_FIELD);
    each_container(path, &pod["spec"], |path, container| {
        check(path, container, "seccomp", SECCOMP, SECCOMP_FIELD);
        check(path, container, "apparmor", APPARMOR, APPARMOR_FIELD);
    });
}

/// Warns about the deprecated annotations of the pod or template at `path`.
pub(super) fn warn(found: &mut Vec<String>, path: &Path<'_>, pod: &Value) {
    let Some(annotations) = get(pod, "metadata.annotations") else {
        return;
    };
    let at = path.field("metadata.annotations");
    let spec = &pod["spec"];
    let removed = |key: &str, since: &str, field: &str| {
        annotations.get(key)?;
        Some(format!(
            "{at}[{key}]: non-functional in {since}+; use the {field:?} field instead"
        ))
    };
    found.extend(
        REMOVED
            .iter()
            .filter_map(|(key, since, field)| removed(key, since, field)),
    );
    if !has(spec, SECCOMP_FIELD) {
        found.extend(removed(POD_SECCOMP, "v1.27", "seccompProfile"));
    }
    each_container(path, spec, |_, container| {
        let name = text(container, "name");
        if !has(container, SECCOMP_FIELD) {
            found.extend(removed(&format!("{SECCOMP}{name}"), "v1.27", "seccompProfile"));
        }
    });
    if !path.is_empty() {
        warn_apparmor(found, path, pod);
    }
}

/// Warns about AppArmor annotations without an equal field. For a pod, call it before they are copied to the
/// fields.
pub(crate) fn warn_apparmor(found: &mut Vec<String>, path: &Path<'_>, pod: &Value) {
    let Some(annotations) = get(pod, "metadata.annotations") else {
        return;
    };
    let at = path.field("metadata.annotations");
    let spec = &pod["spec"];
    each_container(path, spec, |_, container| {
        let key = format!("{APPARMOR}{}", text(container, "name"));
        let profile = get(container, APPARMOR_FIELD).or(get(spec, APPARMOR_FIELD));
        if let Some(annotation) = annotations.get(&key)
            && profile.is_none_or(|profile| mismatch(annotation, profile).is_some())
        {
            found.push(format!(
                "{at}[{key}]: deprecated since v1.30; use the \"appArmorProfile\" field instead"
            ));
        }
    });
}

/// Gives each container of a new pod the AppArmor profile of its annotation, unless it has one or inherits
/// the same.
pub(super) fn copy_apparmor_to_fields(pod: &mut Value) {
    let inherited = get(&pod["spec"], APPARMOR_FIELD);
    let mut profiles: HashMap<String, Value> = entries(pod, "metadata.annotations")
        .filter_map(|(key, value)| {
            let container = key.strip_prefix(APPARMOR)?;
            let profile = match parse_profile(text(value, ""))? {
                ("Localhost", name) if name.is_empty() || name.trim() != name => return None,
                (kind, "") => json!({"type": kind}),
                (kind, name) => json!({"type": kind, "localhostProfile": name}),
            };
            (inherited != Some(&profile)).then(|| (container.to_owned(), profile))
        })
        .collect();
    if profiles.is_empty() || text(pod, "spec.os.name") == "windows" {
        return;
    }
    for field in CONTAINER_LISTS {
        for container in list_mut(&mut pod["spec"], field) {
            if let Some(profile) = profiles.remove(text(container, "name"))
                && !has(container, APPARMOR_FIELD)
            {
                set(container, APPARMOR_FIELD, profile);
            }
        }
    }
}
