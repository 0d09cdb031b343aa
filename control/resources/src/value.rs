//! Field access for strategies: the accessors of [`skiff_formats::json`], and Kubernetes' semantic
//! comparison.

use serde_json::{Map, Value};
pub use skiff_formats::json::{
    carry, entries, flag, get, get_mut, has, int, list, list_mut, make_object, remove, set, set_default,
    set_default_int, set_default_text, text,
};

/// Whether two values mean the same: null, a missing field, and an empty list or object are equal, as in
/// Kubernetes' semantic comparison.
pub fn same(a: Option<&Value>, b: Option<&Value>) -> bool {
    fn empty(v: &Value) -> bool {
        match v {
            Value::Null => true,
            Value::Array(a) => a.is_empty(),
            Value::Object(m) => m.values().all(empty_field),
            _ => false,
        }
    }
    // An empty nested object is a deliberate choice (`emptyDir: {}`), so only null and empty lists count as
    // absent.
    fn empty_field(v: &Value) -> bool {
        v.is_null() || v.as_array().is_some_and(Vec::is_empty)
    }
    let is_absent = |key: &str, v: &Value| {
        empty_field(v) || v.as_object().is_some_and(Map::is_empty) && is_plain_map(key)
    };
    match (a, b) {
        (None, None) => true,
        (None, Some(v)) | (Some(v), None) => empty(v),
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            a.iter().all(|(k, v)| match b.get(k) {
                Some(w) => same(Some(v), Some(w)),
                None => is_absent(k, v),
            }) && b.iter().all(|(k, v)| a.contains_key(k) || is_absent(k, v))
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            a.len() == b.len() && a.iter().zip(b).all(|(v, w)| same(Some(v), Some(w)))
        }
        (Some(a), Some(b)) => a == b || empty(a) && empty(b),
    }
}

/// Fields that are maps of strings, where empty and absent are one.
fn is_plain_map(key: &str) -> bool {
    matches!(
        key,
        "labels"
            | "annotations"
            | "matchLabels"
            | "nodeSelector"
            | "limits"
            | "requests"
            | "data"
            | "binaryData"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn null_and_empty_mean_absent() {
        assert!(same(
            Some(&json!({"a": null, "b": [], "c": 1})),
            Some(&json!({"c": 1}))
        ));
        assert!(same(Some(&json!({"labels": {}})), Some(&json!({}))));
        assert!(!same(Some(&json!({"emptyDir": {}})), Some(&json!({}))));
        assert!(!same(Some(&json!({"a": 1})), Some(&json!({"a": 2}))));
        assert!(same(None, Some(&json!({}))));
    }
}
