//! Decodes the objects of the API into the types of `k8s-openapi`, and reports those that cannot be decoded.
//!
//! `k8s-openapi` is stricter than Go in two ways: it requires a few times, and it checks the type that an
//! embedded object names. [`from_str`] and [`from_value`] supply Go's zero time, which the API stores as null
//! again, and ignore the embedded type. The API's test `safety::decodable` checks for every kind that no
//! other difference exists.
//!
//! An object that fails nevertheless is [`Undecodable`]. See `docs/internals/api.md`, "Decoding".

mod undecodable;

use serde::de::{DeserializeOwned, Error as _};
use serde_json::Value;

pub use undecodable::{Metric, Undecodable};

/// The request header that asks a list for placeholders of the objects that the server cannot read.
pub const PLACEHOLDERS_HEADER: &str = "skiff-placeholders";
/// The top-level field that marks a placeholder. [`from_value`] refuses such an object.
pub const PLACEHOLDER_FIELD: &str = "skiff.dev/unreadable";

const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Decodes the JSON of a stored object. Only an object that `k8s-openapi` refuses is parsed more than once.
///
/// # Errors
/// A value does not fit the type of its field.
pub fn from_str<T: DeserializeOwned>(json: &str) -> serde_json::Result<T> {
    serde_json::from_str(json).or_else(|_| {
        let mut object = serde_json::from_str(json)?;
        relax(&mut object);
        // Decoding the value itself would compile the decoder of each type a second time.
        serde_json::from_str(&object.to_string())
    })
}

/// Decodes a parsed object, and may rewrite the fields that `k8s-openapi` refuses.
///
/// # Errors
/// A value does not fit the type of its field, or the object is a placeholder.
pub fn from_value<T: DeserializeOwned>(object: &mut Value) -> serde_json::Result<T> {
    if object.get(PLACEHOLDER_FIELD).is_some() {
        return Err(serde_json::Error::custom("the server cannot read it"));
    }
    T::deserialize(&*object).or_else(|_| {
        relax(object);
        T::deserialize(&*object)
    })
}

/// Sets the times of conditions and of an Event's series, and removes the type of a StatefulSet's claim
/// templates.
fn relax(object: &mut Value) {
    if let Some(Value::Array(templates)) = object.pointer_mut("/spec/volumeClaimTemplates") {
        for template in templates.iter_mut().filter_map(Value::as_object_mut) {
            template.retain(|field, _| field != "apiVersion" && field != "kind");
        }
    }
    if let Some(series) = object.get_mut("series") {
        supply_time(series, "lastObservedTime");
    }
    if let Some(status) = object.get_mut("status") {
        supply_condition_times(status);
    }
}

fn supply_condition_times(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(supply_condition_times),
        Value::Object(members) => {
            for (name, member) in members {
                match member {
                    Value::Array(conditions) if name == "conditions" => {
                        for condition in conditions {
                            supply_time(condition, "lastTransitionTime");
                        }
                    }
                    other => supply_condition_times(other),
                }
            }
        }
        _ => {}
    }
}

fn supply_time(parent: &mut Value, field: &str) {
    if parent.is_object() && parent[field].is_null() {
        parent[field] = ZERO_TIME.into();
    }
}
