//! Canonical form: the JSON that results when Kubernetes decodes an object into its Go type and encodes it
//! again.
//!
//! Two objects that a Go client cannot tell apart have the same canonical form.
//!
//! Create, update, patch, server-side apply and protobuf bodies all follow these rules:
//!
//! | field in Go | sent | stored |
//! | --- | --- | --- |
//! | scalar with `omitempty` | `hostNetwork: false`, `value: ""` | absent |
//! | pointer | `suspend: false`, `replicas: 0`, `emptyDir: {}` | as sent |
//! | list, map, bytes | `sysctls: []`, `limits: {}` | absent |
//! | pointer, list or map without `omitempty` | no `rules` in a Role, or `rules: []` | `rules: null` |
//! | struct that is no pointer | no `resources` | `resources: {}` |
//! | scalar without `omitempty` | no `status.replicas` in a ReplicaSet | `replicas: 0` |
//! | time that is no pointer, except `creationTimestamp` | no `lastProbeTime` | `lastProbeTime: null` |
//! | any | `null`, or Go's zero time | treated as not sent |
//! | item of a list or map | `args: [""]`, `labels: {a: ""}` | as sent |
//! | raw JSON | a ControllerRevision's `data` | as sent |
//! | schema in a CRD | `nullable: false`, `maximum: 2.0`, `default: false` | absent, `2`, as sent |
//! | base64 | `aGl=`, or with line breaks | `aGk=` |
//! | quantity | `0.5`, `1024Mi`, `1.2Gi` | `500m`, `1Gi`, `1288490188800m` |
//!
//! A manager that applies a zero value owns the field, although the object does not show it. A few lists may
//! be absent but not empty (`control/resources/src/empty_lists.rs`).
//!
//! Objects of earlier releases are served as they were stored, and compared in canonical form. The first
//! update that changes one normalizes it. `generate.py` writes the facts about Go's types.

use serde_json::{Map, Value};

use crate::{
    Type,
    decode::zero,
    facts::{ALWAYS, Field, NULL, OMIT_ZERO, Shape, Struct},
};

/// Go's zero time, which it encodes as `null`.
const ZERO_TIMES: [&str; 2] = ["0001-01-01T00:00:00Z", "0001-01-01T00:00:00.000000Z"];

/// Puts an object into canonical form. Idempotent. Unknown fields and values of the wrong type are left as
/// they are.
pub fn canonicalize(object: &mut Value, ty: Type) {
    normalize(object, Shape::Object(ty.0));
}

/// Whether [`canonicalize`] would leave the object unchanged. Does not allocate.
pub fn is_canonical(object: &Value, ty: Type) -> bool {
    is_normal(object, Shape::Object(ty.0))
}

fn normalize(value: &mut Value, shape: Shape) {
    match (shape.narrow(value), value) {
        (Shape::Object(of) | Shape::Granular(of), Value::Object(members)) => normalize_struct(members, of),
        (Shape::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|item| normalize(item, list.items));
        }
        (Shape::Map(map), Value::Object(entries)) => {
            entries
                .values_mut()
                .for_each(|entry| normalize(entry, map.values));
        }
        // Releases up to 0.2.0 stored a null value of a Secret as it was sent.
        (Shape::Bytes, value @ Value::Null) => *value = zero(shape),
        _ => {}
    }
}

fn normalize_struct(members: &mut Map<String, Value>, of: &Struct) {
    members.retain(|name, value| {
        of.field(name).is_none_or(|field| {
            normalize(value, field.shape);
            !is_omitted(field, value)
        })
    });
    for field in always_present(of) {
        if !members.contains_key(field.name) {
            members.insert(field.name.into(), absent(field));
        }
    }
}

fn is_normal(value: &Value, shape: Shape) -> bool {
    match (shape.narrow(value), value) {
        (Shape::Object(of) | Shape::Granular(of), Value::Object(members)) => {
            always_present(of).all(|field| members.contains_key(field.name))
                && members.iter().all(|(name, value)| {
                    of.field(name).is_none_or(|field| {
                        !is_omitted(field, value) && (value.is_null() || is_normal(value, field.shape))
                    })
                })
        }
        (Shape::List(list), Value::Array(items)) => items.iter().all(|item| is_normal(item, list.items)),
        (Shape::Map(map), Value::Object(entries)) => {
            entries.values().all(|entry| is_normal(entry, map.values))
        }
        (Shape::Bytes, Value::Null) => false,
        _ => true,
    }
}

/// Returns the value of an [`ALWAYS`] field that was not sent.
fn absent(field: &Field) -> Value {
    if field.flags & NULL != 0 {
        return Value::Null;
    }
    let mut value = zero(field.shape);
    normalize(&mut value, field.shape);
    value
}

fn always_present(of: &Struct) -> impl Iterator<Item = &'static Field> {
    of.fields.iter().filter(|field| field.flags & ALWAYS != 0)
}

/// Whether a field with this value counts as not sent.
fn is_omitted(field: &Field, value: &Value) -> bool {
    let omits_zero = field.flags & OMIT_ZERO != 0;
    match (field.shape, value) {
        (Shape::Time | Shape::MicroTime, Value::Null) => field.flags & ALWAYS == 0,
        (_, Value::Null) => field.flags & NULL == 0,
        // Kubernetes stores protobuf, which has no empty list or map: with or without `omitempty` they are
        // lost.
        (Shape::List(_), Value::Array(items)) => items.is_empty(),
        (Shape::Map(_), Value::Object(entries)) => entries.is_empty(),
        (Shape::Bytes, Value::String(text)) => text.is_empty(),
        (Shape::Time | Shape::MicroTime, Value::String(text)) => ZERO_TIMES.contains(&text.as_str()),
        (Shape::String, Value::String(text)) => omits_zero && text.is_empty(),
        (Shape::Bool, Value::Bool(on)) => omits_zero && !on,
        (Shape::Int32 | Shape::Int64 | Shape::Number, Value::Number(number)) => {
            omits_zero && number.as_f64() == Some(0.0)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{facts, lookup, verify};

    fn canonical(api_version: &str, kind: &str, mut object: Value) -> Value {
        let ty = lookup(api_version, kind).unwrap();
        assert!(!is_canonical(&object, ty));
        canonicalize(&mut object, ty);
        assert!(is_canonical(&object, ty));
        object
    }

    #[test]
    fn omitempty_fields_lose_their_zero_and_pointers_keep_it() {
        let pod = json!({
            "metadata": {"name": "p", "labels": {"empty": ""}, "annotations": {}, "generation": 0,
                "creationTimestamp": "0001-01-01T00:00:00Z"},
            "spec": {
                "hostNetwork": false, "hostUsers": false, "priority": 0, "nodeName": "", "affinity": null,
                "securityContext": {"sysctls": [], "runAsUser": 0},
                "volumes": [{"name": "v", "emptyDir": {"medium": ""}}],
                "containers": [{"name": "c", "args": [""], "env": [{"name": "A", "value": ""}],
                    "resources": {"limits": {}}}],
            },
        });
        let expected = json!({
            "metadata": {"name": "p", "labels": {"empty": ""}},
            "spec": {
                "hostUsers": false, "priority": 0, "securityContext": {"runAsUser": 0},
                "volumes": [{"name": "v", "emptyDir": {}}],
                "containers": [{"name": "c", "args": [""], "env": [{"name": "A"}], "resources": {}}],
            },
            "status": {},
        });
        assert_eq!(canonical("v1", "Pod", pod), expected);
    }

    #[test]
    fn structs_and_fields_without_omitempty_are_always_present() {
        assert_eq!(
            canonical("v1", "Service", json!({"spec": {"ports": [{}]}})),
            json!({"metadata": {}, "spec": {"ports": [{"port": 0, "targetPort": 0}]}, "status": {"loadBalancer": {}}})
        );
        let set = canonical("apps/v1", "StatefulSet", json!({"status": {"readyReplicas": 0}}));
        assert_eq!(set["status"], json!({"replicas": 0, "availableReplicas": 0}));
    }

    #[test]
    fn raw_json_unknown_fields_and_wrong_types_are_kept() {
        let data = json!({"a": null, "b": [], "c": {}, "d": false});
        let revision = json!({"metadata": {"labels": []}, "data": data, "later": 0});
        let expected = json!({"metadata": {"labels": []}, "data": data, "later": 0, "revision": 0});
        assert_eq!(canonical("apps/v1", "ControllerRevision", revision), expected);
    }

    /// A value with every field, down to `depth`, and zero in every leaf.
    fn all_zero(shape: Shape, depth: usize) -> Value {
        match shape {
            Shape::Object(of) | Shape::Granular(of) if depth > 0 => {
                let fields = of.fields.iter();
                fields
                    .map(|field| (field.name, all_zero(field.shape, depth - 1)))
                    .collect()
            }
            Shape::List(list) => match list.items {
                Shape::Object(_) if depth > 0 => json!([all_zero(list.items, depth - 1)]),
                _ => json!([]),
            },
            Shape::Map(_) => json!({}),
            other => zero(other),
        }
    }

    #[test]
    fn the_form_of_every_kind_is_stable_and_readable() {
        for (_, kind, of) in facts::kinds() {
            for depth in [0, 2, 9] {
                let ty = Type(of);
                let given = all_zero(Shape::Object(of), depth);
                let mut once = given.clone();
                canonicalize(&mut once, ty);
                assert_eq!(is_canonical(&given, ty), given == once, "{kind}");
                assert!(is_canonical(&once, ty), "{kind}");
                verify(once.to_string().as_bytes(), Some(ty)).unwrap();
            }
        }
    }

    #[test]
    fn a_stored_null_in_a_secret_equals_an_empty_value() {
        let secret = json!({"metadata": {}, "data": {"a": null}});
        assert_eq!(canonical("v1", "Secret", secret)["data"], json!({"a": ""}));
    }

    #[test]
    fn unset_times_are_null_unless_they_are_pointers_or_have_omitzero() {
        let event = canonical("v1", "Event", json!({"lastTimestamp": ZERO_TIMES[0]}));
        for field in ["firstTimestamp", "lastTimestamp", "eventTime"] {
            assert_eq!(event.get(field), Some(&Value::Null), "{field}");
        }
        let pod = canonical(
            "v1",
            "Pod",
            json!({"metadata": {"creationTimestamp": null}, "status": {"startTime": null, "conditions": [{}]}}),
        );
        let condition = json!({"type": "", "status": "", "lastProbeTime": null, "lastTransitionTime": null});
        assert_eq!(pod["status"], json!({"conditions": [condition]}));
        assert_eq!(pod["metadata"], json!({}));
    }
}
