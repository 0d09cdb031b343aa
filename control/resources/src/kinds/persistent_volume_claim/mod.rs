//! PersistentVolumeClaim.

#[cfg(test)]
mod tests;
pub(crate) mod validate;

use serde_json::{Value, json};

use super::{
    persistent_volume::{class, class_annotation_warning, phase},
    pod::resources,
};
use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column, wide},
    quantity::Quantity,
    validate::{Errors, Path},
    value::{get, get_mut, has, remove, set, set_default, set_default_text, text},
    warn,
};

/// Finalizer that keeps a claim while a pod uses it.
pub const PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";

/// Returns the size that a claim requests, if it is a quantity.
pub fn requested(claim: &Value) -> Option<Quantity> {
    Quantity::from_value(get(claim, "spec.resources.requests.storage")?).ok()
}

pub(crate) struct PersistentVolumeClaim;

impl Strategy for PersistentVolumeClaim {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "volumeMode", "Filesystem");
        }
        resources::canonicalize(
            object,
            &[
                "spec.resources.requests",
                "spec.resources.limits",
                "status.capacity",
                "status.allocatedResources",
            ],
        );
        if let Some(status) = get_mut(object, "status") {
            set_default_text(status, "phase", "Pending");
        }
    }

    fn validating_form(&self, object: &Value) -> Option<Value> {
        let mut claim = object.clone();
        set(&mut claim, "status", json!({}));
        Some(claim)
    }

    fn prepare_create(&self, object: &mut Value) {
        set(object, "status", json!({"phase": "Pending"}));
        drop_foreign_source(object);
        mirror_data_source(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::keep_generation(new, old);
        if !has(old, "spec.dataSourceRef") {
            drop_foreign_source(new);
        }
        // Release 0.1.0 stored either field alone, and the spec is immutable.
        if has(old, "spec.dataSource") == has(old, "spec.dataSourceRef") {
            mirror_data_source(new);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::create(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        validate::update(errors, new, old);
        errors.append(self.validate(new));
    }

    fn warnings_before_create(&self, object: &Value) -> Vec<String> {
        match text(object, "spec.dataSourceRef.namespace") {
            "" => Vec::new(),
            _ => vec![
                "spec.dataSourceRef: dropped, because skiff does not support a source with a namespace"
                    .into(),
            ],
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::from_iter(class_annotation_warning(object));
        warn::resources(&mut found, &Path::root("spec"), &object["spec"]);
        found
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Status", "string", "Phase of the claim."),
            column("Volume", "string", "The volume it is bound to."),
            column("Capacity", "string", "Size of the volume."),
            column("Access Modes", "string", "How the volume can be mounted."),
            column("StorageClass", "string", "Storage class."),
            column("VolumeAttributesClass", "string", "Volume attributes class."),
            AGE,
            wide("VolumeMode", "string", "Filesystem or Block."),
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let bound = !text(object, "spec.volumeName").is_empty();
        let (capacity, modes) = if bound {
            (
                print::text_or(object, "status.capacity.storage", "0"),
                print::access_modes(get(object, "status.accessModes")),
            )
        } else {
            ("".into(), String::new())
        };
        vec![
            phase(object).into(),
            text(object, "spec.volumeName").into(),
            capacity,
            modes.into(),
            class(object).into(),
            print::text_or(object, "spec.volumeAttributesClassName", "<unset>"),
            print::text_or(object, "spec.volumeMode", "<unset>"),
        ]
    }
}

/// Drops a source with a namespace, as Kubernetes does while that alpha feature is off.
fn drop_foreign_source(claim: &mut Value) {
    if !text(claim, "spec.dataSourceRef.namespace").is_empty() {
        remove(claim, "spec.dataSourceRef");
    }
}

/// Copies `dataSource` to `dataSourceRef` or the reverse. Like Kubernetes, drops a lone `dataSource` that is
/// neither a claim nor a snapshot.
fn mirror_data_source(claim: &mut Value) {
    match (
        get(claim, "spec.dataSource").cloned(),
        get(claim, "spec.dataSourceRef").cloned(),
    ) {
        (Some(source), None) => match (text(&source, "apiGroup"), text(&source, "kind")) {
            ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot") => {
                set(claim, "spec.dataSourceRef", source);
            }
            _ => {
                remove(claim, "spec.dataSource");
            }
        },
        (None, Some(mut reference)) => {
            // Release 0.2.0 stored the reference without its namespace.
            remove(&mut reference, "namespace");
            set(claim, "spec.dataSource", reference.clone());
            set(claim, "spec.dataSourceRef", reference);
        }
        _ => {}
    }
}
