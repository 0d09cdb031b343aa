//! Admission of claims and volumes (Kubernetes' `DefaultStorageClass`, `StorageObjectInUseProtection` and
//! `PersistentVolumeClaimResize`).

use std::sync::Arc;

use serde_json::Value;
use skiff_resources::{
    Part, Resource, class_alias,
    kinds::{persistent_volume as volume, persistent_volume_claim as claim, storage_class},
    value::{carry, get, has, set, text},
};

use super::default_class;
use crate::{
    profile::Plugin,
    status::Status,
    storage::{Storage, meta},
};

/// Gives a new claim or volume its protection finalizer, and a claim without a class the default class.
pub(super) fn mutate_create(
    storage: &Storage,
    resource: &Resource,
    object: &mut Value,
) -> Result<(), Status> {
    let is_claim = resource.is("", "persistentvolumeclaims");
    if storage.runs(Plugin::StorageObjectInUseProtection) {
        if resource.is("", "persistentvolumes") {
            add_finalizer(object, volume::PROTECTION_FINALIZER);
        } else if resource.is("storage.k8s.io", "volumeattributesclasses") {
            add_finalizer(object, volume::ATTRIBUTES_CLASS_FINALIZER);
        } else if is_claim {
            add_finalizer(object, claim::PROTECTION_FINALIZER);
        }
    }
    if is_claim
        && storage.runs(Plugin::DefaultStorageClass)
        && !has(object, "spec.storageClassName")
        && volume::class_annotation(object).is_none()
        && let Some(class) = default_class::newest(storage, "storage.k8s.io", "storageclasses", is_default)?
    {
        set(object, "spec.storageClassName", class);
    }
    Ok(())
}

/// Returns all StorageClasses. Fails if one is unreadable, because that one may stand in for an alias.
pub(super) fn classes(storage: &Storage) -> Result<Vec<Arc<Value>>, Status> {
    storage.all_or_error(storage.built_in("storage.k8s.io", "storageclasses")?, "")
}

/// Returns the StorageClass of this name, or the one that stands in for it.
pub(super) fn class_named(storage: &Storage, name: &str) -> Result<Option<Arc<Value>>, Status> {
    if !class_alias::is_alias(name) {
        return storage.try_peek("storage.k8s.io", "storageclasses", "", name);
    }
    Ok(class_alias::resolve(name, &classes(storage)?).cloned())
}

/// Warns of an unbound claim for a class of kind or k3s that nothing provides. Other classes often exist only
/// in PersistentVolumes.
pub(super) fn alias_warning(storage: &Storage, resource: &Resource, object: &Value) -> Option<String> {
    if !resource.is("", "persistentvolumeclaims") || !text(object, "spec.volumeName").is_empty() {
        return None;
    }
    let name = volume::class(object);
    (class_alias::is_alias(name) && matches!(class_named(storage, name), Ok(None))).then(|| {
        format!(
            "StorageClass {name:?} does not exist, so only a matching PersistentVolume can bind this claim: leave out storageClassName, \
             or start the server with --class-aliases"
        )
    })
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

/// Refuses to grow a claim unless its class allows expansion. Validation has already refused to grow an
/// unbound claim.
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
    let class = class_named(storage, name)?;
    if name == volume::class(new) && class.is_some_and(|class| class["allowVolumeExpansion"] == true) {
        return Ok(());
    }
    let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
    Err(Status::forbidden(resource, meta::name(new), why))
}
