//! Validation of PersistentVolumeClaims and of their templates.

use serde_json::Value;

use super::requested;
use crate::{
    kinds::persistent_volume::{
        CLASS_ANNOTATION, class_annotation,
        validate::{access_modes, class_and_mode, object_name, size},
    },
    quantity::Quantity,
    validate::{
        Errors, Path, labels,
        meta::{self, Scope},
        names, quantity, required_text,
    },
    value::{carry, entries, get, has, same, text},
};

/// Validates a new claim.
pub(super) fn create(errors: &mut Errors, object: &Value) {
    meta::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
    spec(errors, &Path::root("spec"), &object["spec"]);
    for field in ["status.capacity", "status.allocatedResources"] {
        quantity::amounts(
            errors,
            &Path::root(field),
            get(object, field).unwrap_or(&Value::Null),
        );
    }
    allocation(errors, object);
}

/// Validates the claim template of a generic ephemeral volume.
pub(crate) fn template(errors: &mut Errors, path: &Path<'_>, template: &Value) {
    meta::template(errors, path, template);
    spec(errors, &path.field("spec"), &template["spec"]);
}

/// Validates a claim's spec.
pub(crate) fn spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    access_modes(errors, path, spec, "at least 1 access mode is required");
    labels::selector(errors, &path.field("selector"), get(spec, "selector"));
    let resources = path.field("resources");
    match get(spec, "resources.requests.storage") {
        Some(value) => size(errors, &resources.key("storage"), value),
        None => errors.required(&resources.key("storage"), ""),
    }
    class_and_mode(errors, path, spec);
    data_sources(errors, path, spec);
    object_name(errors, path, spec, "volumeAttributesClassName");
}

fn data_sources(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    for field in ["dataSource", "dataSourceRef"] {
        let Some(source) = get(spec, field) else { continue };
        let at = path.field(field);
        required_text(errors, &at, source, "name");
        required_text(errors, &at, source, "kind");
        let kind = text(source, "kind");
        if text(source, "apiGroup").is_empty() && kind != "PersistentVolumeClaim" {
            let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.invalid(&at, kind, detail);
        }
        object_name(errors, &at, source, "apiGroup");
        let namespace = text(source, "namespace");
        if !namespace.is_empty() {
            errors.invalid_each(&at.field("namespace"), namespace, names::dns1123_label(namespace));
            if has(spec, "dataSource") {
                errors.invalid(
                    path,
                    serde_json::json!({}),
                    "may not be specified when dataSourceRef.namespace is specified",
                );
            }
        }
    }
    if let (Some(source), Some(reference)) = (get(spec, "dataSource"), get(spec, "dataSourceRef"))
        && ["apiGroup", "kind", "name"]
            .iter()
            .any(|f| text(source, f) != text(reference, f))
    {
        errors.invalid(path, serde_json::json!({}), "must match dataSourceRef");
    }
}

/// Validates a change of a claim.
pub(super) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    meta::update(errors, new, old);
    // `rest` is the new claim with every permitted change undone.
    let mut rest = new.clone();
    if text(old, "spec.volumeName").is_empty() {
        carry("spec.volumeName", old, &mut rest);
    }
    if class_change(errors, new, old) {
        carry("spec.storageClassName", old, &mut rest);
    }
    if text(old, "status.phase") == "Bound" {
        carry("spec.resources.requests.storage", old, &mut rest);
        carry("spec.volumeAttributesClassName", old, &mut rest);
    }
    if !same(get(&rest, "spec"), get(old, "spec")) {
        errors.forbidden(
            &Path::root("spec"),
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims",
        );
    }
    let class = "spec.volumeAttributesClassName";
    if has(old, "status.currentVolumeAttributesClassName")
        && text(new, class).is_empty()
        && get(new, class) != get(old, class)
    {
        let to = if has(new, class) { "empty string" } else { "nil" };
        let why =
            format!("update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil");
        errors.forbidden(&Path::root(class), &why);
    }
    // A request may shrink to recover from a failed expansion, but must stay above the volume's size.
    let capacity = Quantity::from_value(&old["status"]["capacity"]["storage"]).unwrap_or(Quantity::ZERO);
    if let (Some(size), Some(before)) = (requested(new), requested(old))
        && size < before
        && size <= capacity
    {
        errors.forbidden(
            &Path::root("spec.resources.requests.storage"),
            "field can not be less than status.capacity",
        );
    }
    errors.immutable(
        &Path::root("volumeMode"),
        get(new, "spec.volumeMode"),
        get(old, "spec.volumeMode"),
    );
}

/// Returns whether `storageClassName` may take its new value: it can be set once, and must then agree with
/// the class annotation. Reports a change of the annotation, unless the field replaces it.
fn class_change(errors: &mut Errors, new: &Value, old: &Value) -> bool {
    let annotation = class_annotation(new);
    let before = class_annotation(old);
    let name = new["spec"]["storageClassName"].as_str();
    let may_set = !has(old, "spec.storageClassName") && (before.is_none() || before == name);
    if annotation != before && !(may_set && annotation.is_none()) {
        let path = Path::root("metadata.annotations");
        errors.invalid(
            &path.field(CLASS_ANNOTATION),
            annotation.unwrap_or_default(),
            "field is immutable",
        );
    }
    may_set
}

/// Validates the status of a resize.
fn allocation(errors: &mut Errors, claim: &Value) {
    const STATUSES: &str = "status.allocatedResourceStatuses";
    for field in ["status.allocatedResources", STATUSES] {
        for (name, _) in entries(claim, field) {
            errors.invalid_each(&Path::root(field), name, names::qualified_name(name));
            if name != "storage" && !quantity::is_extended(name) && names::qualified_name(name).is_empty() {
                errors.not_supported(&Path::root(field), name, &["storage"]);
            }
        }
    }
    let known = [
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];
    for (_, status) in entries(claim, STATUSES) {
        errors.enumerated(&Path::root(STATUSES), Some(status), &known);
    }
}
