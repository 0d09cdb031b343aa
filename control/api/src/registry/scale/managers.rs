//! Maps the field managers of an object's replicas to its Scale and back. Source: `ScaleHandler` in
//! Kubernetes.

use std::collections::HashSet;

use serde_json::{Value, json};
use skiff_formats::json::{list, remove, text};

use super::{API_VERSION, REPLICAS, meta, set};

const ENTRIES: &str = "metadata.managedFields";

/// Gives a Scale the managers of the object's field at the pointer `replicas`.
pub(super) fn to_scale(object: &Value, replicas: &str, scale: &mut Value) {
    let entries = owners(object, replicas).map(|entry| owning_only(entry, API_VERSION, REPLICAS));
    put(scale, entries.collect());
}

/// Makes the managers of a Scale's replicas the only ones of the object's field at the pointer `replicas`.
///
/// An `Update` entry has another identity in the Scale, so the replicas that it keeps move to a second entry
/// of the same manager.
pub(super) fn to_object(scale: &Value, replicas: &str, object: &mut Value) {
    let before: HashSet<_> = owners(object, replicas).map(identity).collect();
    let after: HashSet<_> = owners(scale, REPLICAS).map(identity).collect();
    let mut entries = Vec::new();
    for owner in owners(scale, REPLICAS) {
        if !before.contains(&identity(owner)) {
            let mut entry = owning_only(owner, text(object, "apiVersion"), replicas);
            // Kubernetes loses the time of a new entry.
            remove(&mut entry, "time");
            entries.push(entry);
        }
    }
    for mut entry in distinct_entries(object).cloned() {
        if after.contains(&identity(&entry)) || !disown(&mut entry, &field_pointer(replicas)) {
            entries.push(entry);
        }
    }
    put(object, entries);
}

/// Returns the pointer to an object's field within an entry of its managed fields.
fn field_pointer(field: &str) -> String {
    format!("/fieldsV1{}", field.replace('/', "/f:"))
}

/// Returns the key of an entry. The API version does not distinguish appliers.
fn identity(entry: &Value) -> [&str; 4] {
    let [manager, operation, subresource] =
        ["manager", "operation", "subresource"].map(|key| text(entry, key));
    let version = if operation == "Apply" {
        ""
    } else {
        text(entry, "apiVersion")
    };
    [manager, operation, subresource, version]
}

/// Returns the last entry of each identity.
fn distinct_entries(object: &Value) -> impl Iterator<Item = &Value> {
    let mut seen = HashSet::new();
    list(object, ENTRIES)
        .iter()
        .rev()
        .filter(move |entry| seen.insert(identity(entry)))
}

fn owners<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    let pointer = field_pointer(field);
    distinct_entries(object).filter(move |entry| entry.pointer(&pointer).is_some())
}

fn owning_only(entry: &Value, api_version: &str, field: &str) -> Value {
    let mut entry = entry.clone();
    entry["apiVersion"] = api_version.into();
    entry["fieldsV1"] = json!({});
    set(&mut entry, &field_pointer(field), json!({}));
    entry
}

/// Removes a field from an entry, with the parents that only led to it. Returns whether it was the entry's
/// last field.
fn disown(entry: &mut Value, mut pointer: &str) -> bool {
    while let Some((parent, name)) = pointer.rsplit_once('/')
        && let Some(Value::Object(siblings)) = entry.pointer_mut(parent)
        && siblings.remove(name).is_some()
    {
        if !siblings.is_empty() {
            // The key "." marks a parent that is owned itself. Without children, such a field is written as
            // `{}`.
            if siblings.len() == 1 {
                siblings.remove(".");
            }
            return parent.is_empty();
        }
        pointer = parent;
    }
    false
}

fn put(object: &mut Value, mut entries: Vec<Value>) {
    entries.sort_by_cached_key(|entry| {
        ["operation", "time", "manager", "apiVersion", "subresource"].map(|key| text(entry, key).to_owned())
    });
    if entries.is_empty() {
        remove(object, ENTRIES);
    } else {
        meta::metadata(object).insert("managedFields".into(), entries.into());
    }
}
