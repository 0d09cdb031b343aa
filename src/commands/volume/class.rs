//! Chooses the StorageClass of a claim that starts with the data of another.
//!
//! Only the built-in provisioner can fill such a claim. A user who may not read classes sends the original's
//! class name, and the API server refuses the claim if that name leads to another provisioner.

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};
use skiff_backup_repository::is_name;
use skiff_resources::{
    class_alias::{is_alias, name_for_copy, resolve},
    kinds::persistent_volume,
    local_volume::PROVISIONER,
};

use super::{
    claim::Claim,
    connection::{Connection, code},
};
use crate::output::printable;

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

/// Returns the class name for a clone or snapshot of `source`, as the value of `storageClassName`.
pub async fn for_copy(api: &Connection, source: &Claim) -> Result<Value> {
    let name = persistent_volume::class(&source.object);
    if name.is_empty() {
        return Ok(source.object["spec"]["storageClassName"].clone());
    }
    match choose(api, name).await? {
        Some(chosen) => Ok(json!(chosen)),
        None => bail!(
            "the class {name} of {source} no longer exists, or is no longer of the provisioner {PROVISIONER}; \
             create a claim that has a class of that provisioner, and {} as its dataSource",
            source.name()
        ),
    }
}

/// Returns the class name for a restored claim, or `None` for the default class. `recorded` is the class name
/// in the backup, which counts if the original claim is gone.
pub async fn for_restore(
    api: &Connection,
    original: Option<&Claim>,
    recorded: &str,
) -> Result<Option<String>> {
    let name = original.map_or(recorded, |claim| persistent_volume::class(&claim.object));
    let why = if is_name(name) {
        if let Some(chosen) = choose(api, name).await? {
            return Ok(Some(chosen));
        }
        format!("the class {name} of the backup no longer exists, or is of another provisioner")
    } else {
        "the backup does not record its class".into()
    };
    eprintln!(
        "skiff: warning: {why}, so the claim gets the default class and its reclaim policy; --storage-class sets another"
    );
    Ok(None)
}

/// Whether the class of a claim is known to give its volumes the reclaim policy `Retain`.
pub async fn is_known_to_retain(api: &Connection, claim: &Claim) -> bool {
    let name = persistent_volume::class(&claim.object);
    match candidates(api, name).await {
        Ok(Some(classes)) => resolve(name, &classes).is_some_and(|class| class["reclaimPolicy"] == "Retain"),
        // The caller then sets the policy itself, or warns.
        Ok(None) | Err(_) => false,
    }
}

/// Returns `name`, or the class that has its volumes if `name` no longer leads to the built-in provisioner.
async fn choose(api: &Connection, name: &str) -> Result<Option<String>> {
    let Some(classes) = candidates(api, name).await? else {
        return Ok(Some(name.into()));
    };
    let chosen = name_for_copy(name, &classes);
    if let Some(chosen) = chosen.filter(|chosen| *chosen != name) {
        eprintln!(
            "skiff: warning: the class name {name} no longer leads to {PROVISIONER}, so the new claim gets the \
             class {}; a manifest of that claim must name it too",
            printable(chosen)
        );
    }
    Ok(chosen.map(String::from))
}

/// Reads the classes to which `name` may lead. Returns `None` if the user may not read them.
async fn candidates(api: &Connection, name: &str) -> Result<Option<Vec<Value>>> {
    if !is_name(name) {
        return Ok(Some(Vec::new()));
    }
    let read = if is_alias(name) {
        let list = api.get(CLASSES).await;
        list.and_then(|mut list| Ok(serde_json::from_value(list["items"].take())?))
    } else {
        let class = api.get(&format!("{CLASSES}/{name}")).await;
        class.map(|class| vec![class])
    };
    match read {
        Err(error) if code(&error) == Some(403) => Ok(None),
        Err(error) if code(&error) == Some(404) => Ok(Some(Vec::new())),
        read => read
            .map(Some)
            .with_context(|| format!("read the StorageClass {name}")),
    }
}
