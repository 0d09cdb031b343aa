use serde_json::{Value, json};

use super::*;

fn errors(schema: Value, new: Value, old: Option<Value>) -> Vec<String> {
    let mut errors = Errors::new();
    Validator::new(&Node::new(&schema)).validate(&mut errors, &Path::root("spec"), &new, old.as_ref());
    errors
        .into_vec()
        .iter()
        .map(|error| format!("{}: {}", error.field, error.message))
        .collect()
}

#[test]
fn each_keyword_has_the_message_of_kubernetes() {
    let keyed =
        json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"]});
    for (schema, value, message) in [
        (
            json!({"type": "integer"}),
            json!(1.5),
            r#"spec: Invalid value: "number": spec in body must be of type integer: "number""#,
        ),
        (
            json!({"x-kubernetes-int-or-string": true}),
            json!(true),
            r#"spec: Invalid value: "boolean": spec in body must be of type integer,string: "boolean""#,
        ),
        (
            json!({"format": "ipv4"}),
            json!("x"),
            r#"spec: Invalid value: "x": spec in body must be of type ipv4: "x""#,
        ),
        (json!({"required": ["a"]}), json!({}), "spec.a: Required value"),
        (
            json!({"enum": ["a", 1]}),
            json!("b"),
            r#"spec: Unsupported value: "b": supported values: "a", "1""#,
        ),
        (
            json!({"pattern": "^a$"}),
            json!("b"),
            r#"spec: Invalid value: "b": spec in body should match '^a$'"#,
        ),
        (
            json!({"minimum": 1.0}),
            json!(0),
            "spec: Invalid value: 0: spec in body should be greater than or equal to 1",
        ),
        (
            json!({"maximum": 1, "exclusiveMaximum": true}),
            json!(1),
            "spec: Invalid value: 1: spec in body should be less than 1",
        ),
        (
            json!({"multipleOf": 0.1}),
            json!(0.35),
            "spec: Invalid value: 0.35: spec in body should be a multiple of 0.1",
        ),
        (
            json!({"maxLength": 2}),
            json!("abc"),
            "spec: Too long: may not be more than 2 bytes",
        ),
        (
            json!({"minItems": 1}),
            json!([]),
            "spec: Invalid value: 0: spec in body should have at least 1 items",
        ),
        (
            json!({"not": {"required": ["a"]}}),
            json!({"a": 1}),
            r#"<nil>: Invalid value: "": "spec" must not validate the schema (not)"#,
        ),
        (
            keyed,
            json!([{"a": 1, "b": 1}, {"a": 1}, {"a": 1}]),
            r#"spec[1]: Duplicate value: {"a":1}"#,
        ),
        (
            json!({"x-kubernetes-embedded-resource": true}),
            json!({"kind": "Pod"}),
            "spec.apiVersion: Required value",
        ),
    ] {
        assert_eq!(errors(schema, value, None), [message]);
    }
    let one_of = json!({"oneOf": [{"required": ["a"]}, {"required": ["b"]}]});
    let count = |value| errors(one_of.clone(), value, None).len();
    assert_eq!(
        [
            count(json!({})),
            count(json!({"a": 1})),
            count(json!({"a": 1, "b": 1}))
        ],
        [2, 0, 1]
    );
}

#[test]
fn an_update_may_keep_an_invalid_value_only_where_it_can_be_correlated() {
    let item = json!({"properties": {"size": {"maximum": 1}}});
    let list =
        |kind| json!({"x-kubernetes-list-type": kind, "x-kubernetes-list-map-keys": ["name"], "items": item});
    let old = json!([{"name": "a", "size": 5}]);
    let new = json!([{"name": "b", "size": 1}, {"name": "a", "size": 5, "note": "new"}]);
    assert_eq!(errors(list("map"), new.clone(), Some(old.clone())), [""; 0]);
    assert_eq!(errors(list("atomic"), old.clone(), Some(old.clone())), [""; 0]);
    assert_eq!(errors(list("atomic"), new, Some(old.clone())).len(), 1);
    assert_eq!(
        errors(list("map"), json!([{"name": "a", "size": 6}]), Some(old)).len(),
        1
    );
}
