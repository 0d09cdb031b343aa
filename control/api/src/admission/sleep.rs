//! Checks the settings of scale to zero, and keeps clients from changing or losing its state.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_protocol::sleep::{
    FOOTPRINT, IGNORE_NAMESPACES, IGNORE_PATHS, IGNORE_SOURCES, IGNORE_USER_AGENTS, SAVED_REPLICAS,
    SLEEP_AFTER, Settings, WAKE_TIMEOUT,
};
use skiff_resources::{
    Part,
    validate::{Errors, Path},
};
use skiff_sleep_plan::{RECORD, unsupported};

use super::attributes::{Attributes, Operation, name_or_prefix};
use crate::{
    status::Status,
    storage::sleep::{
        SCALES, annotation, condition, replicas, restore, saved_replicas, scales_entry, set_annotation,
        set_condition,
    },
};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const KEYS: [&str; 9] = [
    SLEEP_AFTER,
    WAKE_TIMEOUT,
    IGNORE_SOURCES,
    IGNORE_NAMESPACES,
    IGNORE_PATHS,
    IGNORE_USER_AGENTS,
    RECORD,
    FOOTPRINT,
    SCALES,
];

/// Keeps a Service's condition as stored, and records what the user who opts in may scale. Wakes a workload
/// whose spec changes, so that its rollout runs now.
pub(super) fn mutate(attributes: &Attributes<'_>, object: &mut Value) {
    let resource = attributes.resource;
    let old = attributes.old.unwrap_or(&Value::Null);
    // Nested writes, which are sleep transitions and writes to `scale`, are left as they are.
    if attributes.ctx.is_nested {
        return;
    }
    if resource.is("", "services") {
        if opts_in(attributes, object) {
            set_annotation(object, SCALES, scalable_resources(attributes).as_deref());
        } else if annotation(object, SLEEP_AFTER).is_none() {
            set_annotation(object, SCALES, None);
        }
        set_condition(object, condition(old));
        return;
    }
    if resource.strategy.scale().is_none() {
        return;
    }
    let saved = annotation(old, SAVED_REPLICAS);
    if attributes.operation == Operation::Update(Part::Status) {
        set_annotation(object, SAVED_REPLICAS, saved);
        return;
    }
    if annotation(object, SAVED_REPLICAS).is_some_and(|written| Some(written) != saved) {
        // Saved replicas that a client supplies, as in an exported manifest, become `replicas` at once, so
        // that policies and webhooks judge them.
        if saved_replicas(object).is_some() && !attributes.storage.has_scalable_owner(object) {
            restore(resource, object);
            return;
        }
        set_annotation(object, SAVED_REPLICAS, saved);
    }
    if saved.is_none() {
        return;
    }
    // Client-side apply sends no replicas if they are zero already.
    let applied = annotation(object, LAST_APPLIED).filter(|new| Some(*new) != annotation(old, LAST_APPLIED));
    // An annotation that is not JSON states no replicas.
    let applied: Value = applied
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default();
    if replicas(resource, &applied) == Some(0) && annotation(&applied, SAVED_REPLICAS).is_none() {
        set_annotation(object, SAVED_REPLICAS, None);
    } else if object["spec"] != old["spec"] {
        restore(resource, object);
    }
}

/// Refuses changed settings that are invalid or not permitted, and returns warnings about settings without
/// effect.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<Vec<String>, Status> {
    let resource = attributes.resource;
    let old = attributes.old.unwrap_or(&Value::Null);
    let changed = |key: &str| annotation(object, key).filter(|new| Some(*new) != annotation(old, key));
    let warning = |key: &str, why: &str| format!("metadata.annotations[{key}]: has no effect: {why}");
    if !resource.is("", "services") {
        return Ok(Vec::from_iter(
            changed(SLEEP_AFTER).map(|_| warning(SLEEP_AFTER, "it belongs on a Service")),
        ));
    }
    let mut errors = Errors::new();
    for error in Settings::parse(changed).1 {
        let value = changed(error.annotation).unwrap_or_default();
        errors.invalid(
            &Path::root("metadata.annotations").key(error.annotation),
            value,
            &format!("must be {}", error.expected),
        );
    }
    if let errors @ [_, ..] = &errors.into_vec()[..] {
        return Err(Status::invalid(resource, name_or_prefix(object), errors));
    }
    let keys = skiff_formats::json::entries(object, "metadata.annotations").map(|(key, _)| key);
    let unknown = keys.filter(|key| {
        (key.starts_with("skiff.dev/sleep") || key.starts_with("skiff.dev/wake")) && !KEYS.contains(key)
    });
    let mut warnings: Vec<_> = unknown
        .map(|key| warning(key, "there is no such setting"))
        .collect();
    if annotation(object, SLEEP_AFTER).is_none() {
        return Ok(warnings);
    }
    let may_scale_workloads = || {
        ["deployments", "statefulsets"]
            .iter()
            .any(|plural| may_scale(attributes, "apps", plural))
    };
    if let Some(why) = unsupported(&object["spec"]) {
        warnings.push(warning(SLEEP_AFTER, why));
    } else if opts_in(attributes, object) && !may_scale_workloads() {
        let why = format!(
            "{SLEEP_AFTER} scales workloads, so it needs the permission to update or patch deployments/scale or statefulsets/scale in this namespace"
        );
        return Err(Status::forbidden(resource, name_or_prefix(object), &why));
    }
    Ok(warnings)
}

/// Whether a write lets a Service put workloads to sleep that it could not before.
fn opts_in(attributes: &Attributes<'_>, service: &Value) -> bool {
    let old = attributes.old.unwrap_or(&Value::Null);
    // A write of the status changes annotations, but its spec is ignored.
    let is_status = attributes.operation == Operation::Update(Part::Status);
    let spec = if is_status { &old["spec"] } else { &service["spec"] };
    let is_enabled = annotation(service, SLEEP_AFTER).is_some() && unsupported(spec).is_none();
    is_enabled
        && (annotation(service, SLEEP_AFTER) != annotation(old, SLEEP_AFTER)
            || spec["selector"] != old["spec"]["selector"]
            || unsupported(&old["spec"]).is_some())
}

/// Returns the value of [`SCALES`] for the user who writes; `None` if that user may scale every resource.
fn scalable_resources(attributes: &Attributes<'_>) -> Option<String> {
    if may_scale(attributes, "*", "*") {
        return None;
    }
    let catalog = attributes.storage.catalog();
    let rows = catalog.stored().filter(|row| {
        row.namespaced && row.strategy.scale().is_some() && may_scale(attributes, &row.group, &row.plural)
    });
    let names: BTreeSet<_> = rows.map(|row| scales_entry(row)).collect();
    Some(Vec::from_iter(names).join(","))
}

fn may_scale(attributes: &Attributes<'_>, group: &str, resource: &str) -> bool {
    ["scale", ""].into_iter().any(|subresource| {
        ["update", "patch"].into_iter().any(|verb| {
            attributes.may(&skiff_auth::Attributes {
                verb,
                group,
                resource,
                subresource,
                namespace: attributes.namespace,
                ..Default::default()
            })
        })
    })
}
