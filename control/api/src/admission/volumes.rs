//! Admission of claims and volumes (Kubernetes' `DefaultStorageClass`, `StorageObjectInUseProtection` and `PersistentVolumeClaimResize`).

use serde_json::Value;
use skiff_resources::{
    Part, Resource,
    kinds::{persistent_volume as volume, persistent_volume_claim as claim, storage_class},
    value::{carry, get, has, set, text},
};

use super::default_class;
use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// Gives a new claim or volume its protection finalizer, and a claim without a class the default class.
pub(super) fn mutate_create(
    storage: &Storage,
    resource: &Resource,
    object: &mut Value,
) -> Result<(), Status> {
    if resource.is("", "persistentvolumes") {
        add_finalizer(object, volume::PROTECTION_FINALIZER);
    } else if resource.is("storage.k8s.io", "volumeattributesclasses") {
        add_finalizer(object, volume::ATTRIBUTES_CLASS_FINALIZER);
    } else if resource.is("", "persistentvolumeclaims") {
        add_finalizer(object, claim::PROTECTION_FINALIZER);
        if !has(object, "spec.storageClassName")
            && volume::class_annotation(object).is_none()
            && let Some(class) =
                default_class::newest(storage, "storage.k8s.io", "storageclasses", is_default)?
        {
            set(object, "spec.storageClassName", class);
        }
    }
    Ok(())
}

fn add_finalizer(object: &mut Value, finalizer: &str) {
    let mut finalizers = meta::finalizers(object);
    if !finalizers.contains(&finalizer) {
        finalizers.push(finalizer);
        let finalizers = Value::from(finalizers);
        set(object, "metadata.finalizers", finalizers);
    }
}

fn is_default(class: &Value) -> bool {
    storage_class::is_default(|key| class["metadata"]["annotations"][key].as_str())
}

/// Maintains a volume's `status.lastPhaseTransitionTime`, unless the client sets it.
pub(super) fn date_phase(resource: &Resource, part: Part, new: &mut Value, old: &Value) {
    const TIME: &str = "status.lastPhaseTransitionTime";
    if part != Part::Status || !resource.is("", "persistentvolumes") {
        return;
    }
    if !has(new, TIME) {
        carry(TIME, old, new);
    }
    if text(new, "status.phase") != text(old, "status.phase") && get(new, TIME) == get(old, TIME) {
        set(new, TIME, meta::rfc3339(meta::now()));
    }
}

/// Refuses to grow a claim unless its class allows expansion. Validation has already refused to grow an unbound claim.
pub(super) fn check_resize(
    storage: &Storage,
    resource: &Resource,
    new: &Value,
    old: &Value,
) -> Result<(), Status> {
    if !resource.is("", "persistentvolumeclaims") || claim::requested(new) <= claim::requested(old) {
        return Ok(());
    }
    let name = volume::class(old);
    let class = storage.peek("storage.k8s.io", "storageclasses", "", name);
    if name == volume::class(new) && class.is_some_and(|class| class["allowVolumeExpansion"] == true) {
        return Ok(());
    }
    let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
    Err(Status::forbidden(resource, meta::name(new), why))
}
