//! Chooses among the StorageClasses or IngressClasses that are marked as the default.

use serde_json::Value;
use skiff_resources::value::text;

use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// Returns the name of the newest default class; of equally new ones, the first by name.
pub(super) fn newest(
    storage: &Storage,
    group: &str,
    plural: &str,
    is_default: fn(&Value) -> bool,
) -> Result<Option<String>, Status> {
    let row = storage.built_in(group, plural)?;
    // An unreadable class cannot serve as the default, and must not stop the creation of claims and
    // Ingresses.
    let classes = storage.all(row, "")?;
    let newest = classes
        .iter()
        .filter(|class| is_default(class))
        .rev()
        .max_by_key(|class| text(class, "metadata.creationTimestamp"));
    Ok(newest.map(|class| meta::name(class).to_owned()))
}
