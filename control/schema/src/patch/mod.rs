//! JSON patch, merge patch and strategic merge patch, as the API server applies them.

mod budget;
mod json;
mod strategic;

use serde_json::Value;

pub use json::json_patch;
pub use strategic::strategic_merge_patch;

/// Applies a JSON merge patch (RFC 7386). As in Kubernetes, null members are also dropped from the items of
/// the patch's lists.
pub fn merge_patch(object: &Value, patch: &Value) -> Value {
    let mut object = object.clone();
    merge(&mut object, patch);
    object
}

fn merge(value: &mut Value, patch: &Value) {
    *value = match patch {
        Value::Object(changes) => {
            let mut members = value.as_object_mut().map(std::mem::take).unwrap_or_default();
            for (name, change) in changes {
                if change.is_null() {
                    members.remove(name);
                } else {
                    merge(members.entry(name).or_insert(Value::Null), change);
                }
            }
            members.into()
        }
        Value::Array(items) => items.iter().map(|item| merge_patch(&Value::Null, item)).collect(),
        scalar => scalar.clone(),
    };
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merge_patch_deletes_by_null_and_replaces_lists() {
        let object = json!({"a": {"b": 1, "c": 2}, "l": [1, 2]});
        let patch = json!({"a": {"b": null, "d": {"e": null}}, "l": [3, null, {"f": null}]});
        assert_eq!(
            merge_patch(&object, &patch),
            json!({"a": {"c": 2, "d": {}}, "l": [3, null, {}]})
        );
    }

    mod properties {
        use proptest::prelude::*;

        use super::*;

        fn json_value() -> impl Strategy<Value = Value> {
            let leaf = prop_oneof![
                Just(Value::Null),
                any::<bool>().prop_map(Value::from),
                "[a-c/~]{0,2}".prop_map(Value::from)
            ];
            leaf.prop_recursive(3, 16, 3, |inner| {
                prop_oneof![
                    prop::collection::vec(inner.clone(), 0..3).prop_map(Value::Array),
                    prop::collection::btree_map("[a-c/~]{1,2}", inner, 0..3)
                        .prop_map(|map| Value::Object(map.into_iter().collect())),
                ]
            })
        }

        proptest! {
            #[test]
            fn the_patch_of_a_difference_makes_the_difference(from in json_value(), to in json_value()) {
                let from = json!({"spec": from});
                let to = json!({"spec": to});
                let patch = serde_json::to_value(json_patch::diff(&from, &to)).unwrap();
                prop_assert_eq!(super::json_patch(&from, &patch), Ok(to));
            }

            #[test]
            fn merging_twice_is_merging_once(object in json_value(), patch in json_value()) {
                let once = merge_patch(&object, &patch);
                prop_assert_eq!(merge_patch(&once, &patch), once);
            }
        }
    }
}
