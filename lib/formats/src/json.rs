//! Reads and writes the fields of a `serde_json::Value` by dotted path. Every reader starts at [`get`].
//!
//! A JSON `null` counts as absent, as it does when Kubernetes decodes an object. A path has no escapes and no
//! array indices, so look up a key that may contain a dot, such as a label's, in the map itself.
//!
//! ```
//! let pod = serde_json::json!({"metadata": {"name": "web", "labels": {"example.com/tier": "front"}}});
//! assert_eq!(skiff_formats::json::text(&pod, "metadata.name"), "web");
//! assert_eq!(skiff_formats::json::get(&pod, "metadata.labels").unwrap()["example.com/tier"], "front");
//! ```

use serde_json::{Map, Value};

/// Returns the keys of a path. For text this short, a plain scan is much cheaper than `str::split`.
fn keys(path: &str) -> impl Iterator<Item = &str> {
    let mut rest = (!path.is_empty()).then_some(path);
    std::iter::from_fn(move || {
        let path = rest?;
        let end = path.bytes().position(|byte| byte == b'.').unwrap_or(path.len());
        rest = path.get(end + 1..);
        path.get(..end)
    })
}

/// Returns the value at a dotted path such as `spec.nodeName`; `None` when absent or null. Path segments are
/// plain field names: label keys and list indexes are not reachable this way. The empty path is the value
/// itself.
pub fn get<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    let mut at = value;
    for key in keys(path) {
        at = at.as_object()?.get(key)?;
    }
    (!at.is_null()).then_some(at)
}

/// Returns the string at a path; empty when absent or not a string.
pub fn text<'a>(value: &'a Value, path: &str) -> &'a str {
    get(value, path).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the integer at a path.
pub fn int(value: &Value, path: &str) -> Option<i64> {
    get(value, path).and_then(Value::as_i64)
}

/// Returns the boolean at a path; false when absent.
pub fn flag(value: &Value, path: &str) -> bool {
    get(value, path).and_then(Value::as_bool).unwrap_or_default()
}

/// Returns the list at a path; empty when absent.
pub fn list<'a>(value: &'a Value, path: &str) -> &'a [Value] {
    get(value, path)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// Returns the entries of the object at a path; none when absent.
pub fn entries<'a>(value: &'a Value, path: &str) -> impl Iterator<Item = (&'a str, &'a Value)> {
    get(value, path)
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .map(|(k, v)| (k.as_str(), v))
}

/// Whether there is anything but null at a path.
pub fn has(value: &Value, path: &str) -> bool {
    get(value, path).is_some()
}

/// Returns the value at a path mutably; `None` when absent or null.
pub fn get_mut<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    let mut at = value;
    for key in keys(path) {
        at = at.as_object_mut()?.get_mut(key)?;
    }
    (!at.is_null()).then_some(at)
}

/// Returns the list at a path mutably; empty when absent.
pub fn list_mut<'a>(value: &'a mut Value, path: &str) -> &'a mut [Value] {
    get_mut(value, path)
        .and_then(Value::as_array_mut)
        .map_or(&mut [], Vec::as_mut_slice)
}

/// Returns the object at a path mutably, creating it if absent. If the path crosses a value of another type,
/// returns `None` and leaves that value for validation to report.
pub fn make_object<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Map<String, Value>> {
    let mut at = value;
    for key in keys(path) {
        let map = at.as_object_mut()?;
        at = map.entry(key).or_insert(Value::Null);
        if at.is_null() {
            *at = Value::Object(Map::new());
        }
    }
    at.as_object_mut()
}

/// Sets a path, creating its parent objects.
pub fn set(value: &mut Value, path: &str, to: impl Into<Value>) {
    let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
    if let Some(map) = make_object(value, parent) {
        map.insert(key.to_owned(), to.into());
    }
}

/// Sets `key` of an object unless it has a value already.
pub fn set_default(value: &mut Value, key: &str, to: impl Into<Value>) {
    if let Some(map) = value.as_object_mut()
        && map.get(key).is_none_or(Value::is_null)
    {
        map.insert(key.to_owned(), to.into());
    }
}

/// Sets `key` of an object when it is absent, null or the empty string: for string fields whose Go type has
/// no pointer, where empty means unset.
pub fn set_default_text(value: &mut Value, key: &str, to: &str) {
    if let Some(map) = value.as_object_mut()
        && map.get(key).is_none_or(|v| v.is_null() || v.as_str() == Some(""))
    {
        map.insert(key.to_owned(), to.into());
    }
}

/// Sets `key` of an object when it is absent, null or zero: for integer fields whose Go type has no pointer.
pub fn set_default_int(value: &mut Value, key: &str, to: i64) {
    if let Some(map) = value.as_object_mut()
        && map.get(key).is_none_or(|v| v.is_null() || v.as_i64() == Some(0))
    {
        map.insert(key.to_owned(), to.into());
    }
}

/// Removes the field at a path.
pub fn remove(value: &mut Value, path: &str) -> Option<Value> {
    let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
    get_mut(value, parent)?.as_object_mut()?.remove(key)
}

/// Copies the field at `path` from `from` to `to`, or removes it there if `from` has none.
pub fn carry(path: &str, from: &Value, to: &mut Value) {
    match get(from, path) {
        Some(v) if get(to, path) == Some(v) => {}
        Some(v) => set(to, path, v.clone()),
        None => {
            remove(to, path);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn absent_null_and_mistyped_fields_read_as_empty() {
        let v = json!({"a": {"text": "x", "int": 1, "flag": true, "list": [1], "null": null}});
        assert_eq!((text(&v, "a.text"), int(&v, "a.int")), ("x", Some(1)));
        assert!(flag(&v, "a.flag") && has(&v, "a.list"));
        assert_eq!((list(&v, "a.list").len(), entries(&v, "a").count()), (1, 5));
        for path in ["b", "a.null", "a.null.b", "a.text.b"] {
            assert_eq!(get(&v, path), None, "{path}");
            assert_eq!((text(&v, path), int(&v, path)), ("", None), "{path}");
            assert!(!flag(&v, path) && list(&v, path).is_empty(), "{path}");
        }
        assert_eq!((text(&v, "a.int"), int(&v, "a.text")), ("", None));
    }

    #[test]
    fn the_empty_path_is_the_value_itself() {
        assert_eq!(text(&json!("x"), ""), "x");
        assert_eq!(get(&Value::Null, ""), None);
    }

    #[test]
    fn only_dots_separate_and_numbers_are_not_indices() {
        let v = json!({"a.b": 1, "c/d": 2, "list": [3], "map": {"0": 4}});
        let found = ["a.b", "c/d", "list.0", "map.0"].map(|path| int(&v, path));
        assert_eq!(found, [None, Some(2), None, Some(4)]);
    }

    #[test]
    fn setting_leaves_a_parent_of_another_type_alone() {
        let mut v = json!({"a": 1});
        set(&mut v, "a.b", 2);
        assert_eq!(remove(&mut v, "a.b"), None);
        assert_eq!(remove(&mut v, "a"), Some(json!(1)));
    }

    #[test]
    fn defaults_replace_only_unset_values_and_take_a_key() {
        let mut v = json!({"null": null, "kept": 0, "text": "", "int": 0});
        set_default(&mut v, "null", 1);
        set_default(&mut v, "kept", 1);
        set_default(&mut v, "a.b", 1);
        set_default_text(&mut v, "text", "x");
        set_default_int(&mut v, "int", 1);
        assert_eq!(v, json!({"null": 1, "kept": 0, "a.b": 1, "text": "x", "int": 1}));
    }

    #[test]
    fn setting_a_path_makes_the_way() {
        let mut v = json!({"a": null});
        set(&mut v, "a.b.c", 1);
        assert_eq!(v, json!({"a": {"b": {"c": 1}}}));
        carry("a.x", &json!({"a": {"x": 2}}), &mut v);
        carry("a.b", &json!({}), &mut v);
        assert_eq!(v, json!({"a": {"x": 2}}));
    }
}
