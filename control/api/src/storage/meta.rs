//! Helpers for `metadata` and timestamps.

use serde_json::{Map, Value};
pub(crate) use skiff_formats::json::text;

/// A new uid: a random UUID, without a system call for each.
pub(crate) fn new_uid() -> String {
    uuid::Builder::from_random_bytes(rand::random())
        .into_uuid()
        .to_string()
}

/// Gives a pod a condition that begins now, in place of any other of its type.
pub(crate) fn set_pod_condition(pod: &mut Value, mut condition: Value) {
    condition["lastProbeTime"] = Value::Null;
    condition["lastTransitionTime"] = rfc3339(now()).into();
    let conditions = child_list(child(pod, "status"), "conditions");
    conditions.retain(|other| other["type"] != condition["type"]);
    conditions.push(condition);
}

/// The metadata that the server owns. No update and no mutating admission may change it.
pub(crate) const SERVER_FIELDS: [&str; 6] = [
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "resourceVersion",
];

/// Gives `new` the [`SERVER_FIELDS`] of `old`.
pub(crate) fn restore_server_fields(old: &Value, new: &mut Value) {
    let metadata = metadata(new);
    for field in SERVER_FIELDS {
        match old["metadata"].get(field) {
            Some(value) => metadata.insert(field.to_owned(), value.clone()),
            None => metadata.remove(field),
        };
    }
}

/// `metadata.name`.
pub(crate) fn name(object: &Value) -> &str {
    text(object, "metadata.name")
}

/// `metadata.namespace`.
pub(crate) fn namespace(object: &Value) -> &str {
    text(object, "metadata.namespace")
}

/// `metadata.uid`.
pub(crate) fn uid(object: &Value) -> &str {
    text(object, "metadata.uid")
}

/// Returns an annotation; empty if it is absent.
pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> &'a str {
    object["metadata"]["annotations"][key]
        .as_str()
        .unwrap_or_default()
}

/// Returns `metadata`, creating it if absent.
pub(crate) fn metadata(object: &mut Value) -> &mut Map<String, Value> {
    child(object, "metadata")
}

/// Drops the metadata of a new object that only the server sets.
pub(crate) fn remove_system_fields(object: &mut Value) {
    let metadata = metadata(object);
    for field in [
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
        "uid",
    ] {
        metadata.remove(field);
    }
}

/// Drops empty fields, because Kubernetes declares all fields of `metadata` with `omitempty`.
pub(crate) fn omit_empty(metadata: &mut Map<String, Value>) {
    metadata.retain(|_, value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        Value::Bool(_) | Value::Number(_) => true,
    });
}

/// Returns an object-valued field, creating it if absent.
pub(crate) fn child<'a>(object: &'a mut Value, key: &str) -> &'a mut Map<String, Value> {
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    let field = &mut object[key];
    if !field.is_object() {
        *field = Value::Object(Map::new());
    }
    field
        .as_object_mut()
        .unwrap_or_else(|| unreachable!("made an object above"))
}

/// Returns a list-valued field, creating it if absent.
pub(crate) fn child_list<'a>(object: &'a mut Map<String, Value>, key: &str) -> &'a mut Vec<Value> {
    let field = object.entry(key).or_insert(Value::Null);
    if !field.is_array() {
        *field = Value::Array(Vec::new());
    }
    field
        .as_array_mut()
        .unwrap_or_else(|| unreachable!("made a list above"))
}

/// Whether deletion has begun.
pub(crate) fn deleting(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// `metadata.finalizers`.
pub(crate) fn finalizers(object: &Value) -> Vec<&str> {
    skiff_formats::json::list(object, "metadata.finalizers")
        .iter()
        .filter_map(Value::as_str)
        .collect()
}

/// Seconds since the epoch.
pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// RFC 3339 with seconds, as `metadata.creationTimestamp`.
pub(crate) fn rfc3339(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds)
        .unwrap_or(jiff::Timestamp::UNIX_EPOCH)
        .to_string()
}
