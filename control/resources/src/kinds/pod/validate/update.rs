//! Validation of pod updates.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::whole;
use crate::{
    Part,
    kinds::pod::{annotations, qos_class},
    validate::{Errors, Path, meta},
    value::{carry, entries, get, get_mut, has, int, list, list_mut, remove, same, text},
};

/// Validates a change of a pod through `part`.
pub(in crate::kinds::pod) fn update(errors: &mut Errors, part: Part, new: &Value, old: &Value) {
    if part == Part::Status {
        meta::status_update(errors, new, old);
        super::status::validate(errors, new, old);
        annotations::validate_update(errors, new, old);
        terminated(errors, new, old);
        return;
    }
    if let Some(detail) = unsupported_operation(part, old) {
        errors.forbidden_operation(detail);
        return;
    }
    whole(errors, new);
    meta::update(errors, new, old);
    match part {
        Part::Other("ephemeralcontainers") => ephemeral(errors, new, old),
        Part::Other("resize") => resize(errors, new, old),
        Part::Other(_) => {}
        _ => main(errors, new, old),
    }
}

const SPEC: Path<'static> = Path::root("spec");

/// Returns the reason why a pod cannot be written through `part` at all.
fn unsupported_operation(part: Part, pod: &Value) -> Option<&'static str> {
    let is_static = pod["metadata"]["annotations"].get(annotations::MIRROR).is_some();
    match part.name() {
        "ephemeralcontainers" if is_static => Some("static pods do not support ephemeral containers"),
        // Kubernetes mistakes a container's unchanged claims for a change, and refuses the resize.
        "resize"
            if list(pod, "spec.containers")
                .iter()
                .any(|container| !list(container, "resources.claims").is_empty()) =>
        {
            Some("pods with resource claims cannot be resized")
        }
        "resize" if is_static => Some("static pods cannot be resized"),
        "resize" if text(pod, "spec.os.name") == "windows" => Some("windows pods cannot be resized"),
        _ => None,
    }
}

/// The first item of each name.
fn by_name(items: &[Value]) -> HashMap<&str, &Value> {
    items
        .iter()
        .rev()
        .map(|item| (text(item, "name"), item))
        .collect()
}

/// Refuses a status in which a container that has terminated permanently runs again.
fn terminated(errors: &mut Errors, new: &Value, old: &Value) {
    if text(old, "spec.restartPolicy") == "Never" {
        let path = Path::root("status.containerStatuses");
        let statuses = by_name(list(new, "status.containerStatuses"));
        let restartable: HashSet<&str> = super::restart::restartable(old).into_iter().collect();
        for (i, before) in list(old, "status.containerStatuses").iter().enumerate() {
            let name = text(before, "name");
            if has(before, "state.terminated")
                && !restartable.contains(name)
                && statuses.get(name).is_some_and(|s| !has(s, "state.terminated"))
            {
                errors.forbidden(
                    &path.index(i).field("state"),
                    "may not be transitioned to non-terminated state",
                );
            }
        }
    }
}

fn main(errors: &mut Errors, new: &Value, old: &Value) {
    annotations::validate_update(errors, new, old);
    for field in ["containers", "initContainers"] {
        let path = format!("spec.{field}");
        if list(new, &path).len() != list(old, &path).len() {
            errors.forbidden(&SPEC.field(field), "pod updates may not add or remove containers");
            return;
        }
    }
    if new["spec"] == old["spec"] {
        return;
    }
    let deadline = |pod| int(pod, "spec.activeDeadlineSeconds");
    let at = SPEC.field("activeDeadlineSeconds");
    match (deadline(new), deadline(old)) {
        (Some(new), Some(old)) if new > old => {
            errors.invalid(&at, new, "must be less than or equal to previous value");
        }
        (None, Some(_)) => errors.invalid(
            &at,
            Value::Null,
            "must not update from a positive integer to nil value",
        ),
        _ => {}
    }
    gates(errors, new, old);
    if is_gated(old) {
        narrowed_nodes(errors, new, old);
    }
    tolerations(errors, new, old);
    if !same(get(&with_old_mutable_fields(new, old), "spec"), get(old, "spec")) {
        errors.forbidden(
            &SPEC,
            "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)",
        );
    }
}

/// Returns the new pod with its mutable fields reset to the old values. Any remaining difference is
/// forbidden.
fn with_old_mutable_fields(new: &Value, old: &Value) -> Value {
    let mut munged = new.clone();
    for field in ["spec.containers", "spec.initContainers"] {
        let before = list(old, field);
        for (container, before) in list_mut(&mut munged, field).iter_mut().zip(before) {
            carry("image", before, container);
        }
    }
    for field in [
        "spec.activeDeadlineSeconds",
        "spec.tolerations",
        "spec.schedulingGates",
    ] {
        carry(field, old, &mut munged);
    }
    if is_gated(old) {
        carry("spec.nodeSelector", old, &mut munged);
        let peers = ["spec.affinity.podAffinity", "spec.affinity.podAntiAffinity"];
        if peers.iter().all(|field| same(get(new, field), get(old, field))) {
            carry("spec.affinity", old, &mut munged);
        }
    }
    if int(old, "spec.terminationGracePeriodSeconds").is_some_and(|s| s < 0)
        && int(new, "spec.terminationGracePeriodSeconds") == Some(1)
    {
        carry("spec.terminationGracePeriodSeconds", old, &mut munged);
    }
    munged
}

fn is_gated(pod: &Value) -> bool {
    !list(pod, "spec.schedulingGates").is_empty()
}

/// Requires that an update of a gated pod only narrows the set of nodes that it may run on.
fn narrowed_nodes(errors: &mut Errors, new: &Value, old: &Value) {
    const TERMS: &str =
        "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let selector = &new["spec"]["nodeSelector"];
    if entries(old, "spec.nodeSelector").any(|(key, value)| selector.get(key) != Some(value)) {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid(&SPEC.field("nodeSelector"), selector.clone(), detail);
    }
    let path = Path::root(TERMS);
    let after = list(new, TERMS);
    let before = list(old, TERMS);
    if !before.is_empty() && after.len() != before.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.invalid(&path, after, detail);
        return;
    }
    let fields = ["matchExpressions", "matchFields"];
    // An empty term matches no node, so an addition would widen it.
    let is_empty = |term: &Value| fields.iter().all(|field| list(term, field).is_empty());
    for (i, (after, before)) in after.iter().zip(before).enumerate() {
        let is_extended = fields
            .iter()
            .all(|field| list(after, field).starts_with(list(before, field)));
        if !is_extended || is_empty(before) != is_empty(after) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.invalid(&path.index(i), after.clone(), detail);
        }
    }
}

fn gates(errors: &mut Errors, new: &Value, old: &Value) {
    let before: HashSet<&Value> = list(old, "spec.schedulingGates").iter().collect();
    for (i, gate) in list(new, "spec.schedulingGates").iter().enumerate() {
        if !before.contains(gate) {
            errors.forbidden(
                &SPEC.field("schedulingGates").index(i).field("name"),
                &format!(
                    "only deletion is allowed, but found new scheduling gate '{}'",
                    text(gate, "name")
                ),
            );
        }
    }
}

/// Tolerations may be added; of an existing one only `tolerationSeconds` may change.
fn tolerations(errors: &mut Errors, new: &Value, old: &Value) {
    let plain = |toleration: &Value| {
        let mut plain = toleration.clone();
        remove(&mut plain, "tolerationSeconds");
        plain
    };
    let after: HashSet<Value> = list(new, "spec.tolerations").iter().map(plain).collect();
    let kept = list(old, "spec.tolerations")
        .iter()
        .all(|t| after.contains(&plain(t)));
    if !kept {
        errors.forbidden(
            &SPEC.field("tolerations"),
            "existing toleration can not be modified except its tolerationSeconds",
        );
    }
}

fn ephemeral(errors: &mut Errors, new: &Value, old: &Value) {
    let path = SPEC.field("ephemeralContainers");
    let containers = by_name(list(new, "spec.ephemeralContainers"));
    for before in list(old, "spec.ephemeralContainers") {
        let name = text(before, "name");
        match containers.get(name).copied() {
            None => errors.forbidden(
                &path,
                &format!("existing ephemeral containers {name:?} may not be removed\n"),
            ),
            Some(after) if !same(Some(after), Some(before)) => errors.forbidden(
                &path,
                &format!("existing ephemeral containers {name:?} may not be changed\n"),
            ),
            Some(_) => {}
        }
    }
}

/// Requires a resize to keep the names and the order of the containers, and returns whether it does.
fn keeps_containers(errors: &mut Errors, new: &Value, old: &Value) -> bool {
    let mut is_kept = true;
    for field in ["containers", "initContainers"] {
        let after = list(&new["spec"], field);
        let before = list(&old["spec"], field);
        let mut refuse = |path: &Path<'_>, change: &str| {
            errors.forbidden(path, &format!("{field} may not be {change} on resize"));
            is_kept = false;
        };
        if after.len() != before.len() {
            refuse(&SPEC.field(field), "added or removed");
            continue;
        }
        for (i, (after, before)) in after.iter().zip(before).enumerate() {
            if after["name"] != before["name"] {
                refuse(&SPEC.field(field).index(i).field("name"), "renamed or reordered");
            }
        }
    }
    is_kept
}

/// Lets a resize add or change the CPU and memory in `spec.resources`, and nothing else there.
fn resize_pod_level(errors: &mut Errors, new: &Value, old: &Value) {
    const KINDS: [&str; 2] = ["requests", "limits"];
    fn fixed<'a>(resources: &'a Value, kind: &str) -> HashMap<&'a str, &'a Value> {
        entries(resources, kind)
            .filter(|(name, _)| !matches!(*name, "cpu" | "memory"))
            .collect()
    }
    let after = &new["spec"]["resources"];
    let before = &old["spec"]["resources"];
    let path = Path::root("spec.resources");
    for kind in KINDS {
        if entries(before, kind).any(|(name, _)| after[kind][name].is_null()) {
            errors.forbidden(
                &path.field(kind),
                &format!("pod-level resource {kind} cannot be removed"),
            );
        }
    }
    if KINDS
        .into_iter()
        .any(|kind| fixed(after, kind) != fixed(before, kind))
    {
        errors.forbidden(&SPEC, "only cpu and memory resources are mutable at pod-level");
    }
}

fn resize(errors: &mut Errors, new: &Value, old: &Value) {
    if qos_class(new) != qos_class(old) {
        errors.invalid(
            &SPEC,
            qos_class(new),
            "Pod QOS Class may not change as a result of resizing",
        );
    }
    resize_pod_level(errors, new, old);
    if !keeps_containers(errors, new, old) {
        return;
    }
    let mut munged = new.clone();
    carry("spec.resources", old, &mut munged);
    for field in ["spec.containers", "spec.initContainers"] {
        let before = list(old, field);
        for (i, (container, before)) in list_mut(&mut munged, field).iter_mut().zip(before).enumerate() {
            carry("resizePolicy", before, container);
            for kind in ["requests", "limits"] {
                let amounts = &format!("resources.{kind}");
                let now = get(container, amounts);
                if entries(before, amounts).any(|(name, _)| now.and_then(|now| now.get(name)).is_none()) {
                    let detail = format!("resource {kind} cannot be removed");
                    errors.forbidden(&Path::root(field).index(i).field(amounts), &detail);
                }
                for name in ["cpu", "memory"] {
                    let old = get(before, amounts).and_then(|a| a.get(name)).cloned();
                    match (get_mut(container, amounts).and_then(Value::as_object_mut), old) {
                        (Some(now), Some(old)) => {
                            now.insert(name.to_owned(), old);
                        }
                        (Some(now), None) => {
                            now.remove(name);
                        }
                        (None, Some(old)) => {
                            crate::value::set(container, &format!("{amounts}.{name}"), old);
                        }
                        (None, None) => {}
                    }
                }
            }
        }
    }
    if !same(get(&munged, "spec"), get(old, "spec")) {
        errors.forbidden(&SPEC, "only cpu and memory resources are mutable");
    }
}
