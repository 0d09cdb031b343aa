//! Refuses a new claim that asks another provisioner for the data of a volume of the built-in provisioner.
//!
//! No other provisioner can read that data. The sidecar of a CSI driver refuses a source that is not its
//! driver's, and a provisioner that ignores `dataSource` gives the claim an empty volume. The controller that
//! binds claims makes the same check, for a class or a source that appears after the claim.

use std::sync::Arc;

use serde_json::Value;
use skiff_formats::json::text;
use skiff_resources::{
    class_alias::name_for_copy,
    kinds::persistent_volume::class,
    local_volume::{PROVISIONER, is_local},
    validate::{Errors, Path},
};

use super::{attributes::Attributes, volumes};
use crate::{
    status::Status,
    storage::{Storage, key, meta},
};

const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

/// Checks the class of a new claim that has a data source and needs a provisioner.
pub(super) fn check(attributes: &Attributes<'_>, claim: &Value) -> Result<(), Status> {
    let storage = attributes.storage;
    if !attributes.creates("persistentvolumeclaims")
        || !text(claim, "spec.volumeName").is_empty()
        || !has_local_source(storage, claim)?
    {
        return Ok(());
    }
    let Some(problem) = provisioner_mismatch(storage, claim)? else {
        return Ok(());
    };
    let mut errors = Errors::new();
    let source = text(claim, "spec.dataSource.name");
    errors.invalid(&Path::root("spec.dataSource"), source, &problem);
    Err(Status::invalid(
        attributes.resource,
        meta::name(claim),
        &errors.into_vec(),
    ))
}

/// Returns the reason for a refusal if the claim's class name leads to another provisioner.
pub(super) fn provisioner_mismatch(storage: &Storage, claim: &Value) -> Result<Option<String>, Status> {
    let name = class(claim);
    let Some(other_class) =
        volumes::class_named(storage, name)?.filter(|class| class["provisioner"] != PROVISIONER)
    else {
        return Ok(None);
    };
    let classes = volumes::classes(storage)?;
    let example = match name_for_copy(name, &classes) {
        Some(suitable) => format!(", such as {suitable:?}"),
        None => String::new(),
    };
    Ok(Some(format!(
        "needs a class of the provisioner {PROVISIONER}{example}, but the class {name:?} is of {}",
        text(&other_class, "provisioner")
    )))
}

/// Whether the claim's data source exists, and has its data in a volume of the built-in provisioner.
fn has_local_source(storage: &Storage, claim: &Value) -> Result<bool, Status> {
    let namespace = meta::namespace(claim);
    let source = &claim["spec"]["dataSource"];
    let name = text(source, "name");
    match (text(source, "apiGroup"), text(source, "kind")) {
        ("", "PersistentVolumeClaim") => {
            let Some(source) = storage.try_peek("", "persistentvolumeclaims", namespace, name)? else {
                return Ok(false);
            };
            let volume = storage.try_peek("", "persistentvolumes", "", text(&source, "spec.volumeName"))?;
            Ok(volume.is_some_and(|volume| is_local(&volume)))
        }
        (SNAPSHOT_GROUP, "VolumeSnapshot") => {
            let Some(snapshot) = snapshot_object(storage, "volumesnapshots", namespace, name)? else {
                return Ok(false);
            };
            let name = text(&snapshot, "status.boundVolumeSnapshotContentName");
            let content = snapshot_object(storage, "volumesnapshotcontents", "", name)?;
            Ok(content.is_some_and(|content| content["spec"]["driver"] == PROVISIONER))
        }
        _ => Ok(false),
    }
}

/// Reads an object of the VolumeSnapshot API, whose CRDs may not be installed.
fn snapshot_object(
    storage: &Storage,
    plural: &str,
    namespace: &str,
    name: &str,
) -> Result<Option<Arc<Value>>, Status> {
    let catalog = storage.catalog();
    let resource = catalog.find(SNAPSHOT_GROUP, "v1", plural);
    let entry = resource.and_then(|resource| storage.store().get(&key(resource, namespace, name)));
    entry.map(|entry| storage.parse(&entry)).transpose()
}
