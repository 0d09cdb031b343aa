use serde_json::{Value, json};

use super::*;
use crate::{Layout, PatchError, Writer, apply};

fn schema(has_status: bool) -> Structural {
    let port = json!({"type": "object", "properties": {
        "port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"}, "name": {"type": "string"}}});
    let spec = json!({"type": "object", "default": {}, "properties": {
        "size": {"type": "integer", "default": 1},
        "note": {"type": "string"},
        "maybe": {"type": "string", "nullable": true, "default": "x"},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"strict": {"type": "object"}}},
        "pod": {"type": "object", "x-kubernetes-embedded-resource": true, "properties": {"spec": {"type": "object"}}},
        "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["protocol", "port"], "items": port},
    }});
    let status = json!({"type": "object", "properties": {"phase": {"type": "string"}}});
    Structural::new(
        &json!({"type": "object", "properties": {"spec": spec, "status": status}}),
        has_status,
    )
}

#[test]
fn unknown_fields_are_pruned_and_named_except_where_preserved() {
    let mut object = json!({"apiVersion": "a/v1", "kind": "K", "metadata": {"name": "n", "odd": 1}, "extra": 1, "spec": {
        "size": 2.0, "note": null, "maybe": null,
        "free": {"any": {"deep": null}, "strict": {"gone": 1}},
        "pod": {"kind": "Pod", "metadata": {"name": "p", "odd": 1, "labels": {}}},
        "ports": [{"port": 1, "gone": 1}],
    }});
    let unknown = schema(true).prune(&mut object).unwrap();
    let paths = [
        "extra",
        "metadata.odd",
        "spec.free.strict.gone",
        "spec.pod.metadata.odd",
        "spec.ports[0].gone",
    ];
    let unknown: Vec<String> = unknown.into_iter().map(|error| error.0).collect();
    assert_eq!(unknown, paths.map(|path| format!("unknown field \"{path}\"")));
    let spec = json!({"size": 2, "maybe": null, "free": {"any": {"deep": null}, "strict": {}},
        "pod": {"kind": "Pod", "metadata": {"name": "p"}}, "ports": [{"port": 1}]});
    assert_eq!(
        object,
        json!({"apiVersion": "a/v1", "kind": "K", "metadata": {"name": "n"}, "spec": spec})
    );
    assert!(
        schema(true)
            .prune(&mut json!({"metadata": {"labels": {"a": 1}}}))
            .is_err()
    );
}

#[test]
fn defaults_apply_top_down_and_spare_nullable_nulls() {
    let defaulted = |mut object: Value| {
        schema(true).root.apply_defaults(&mut object).unwrap();
        object
    };
    assert_eq!(defaulted(json!({})), json!({"spec": {"size": 1, "maybe": "x"}}));
    assert_eq!(
        defaulted(json!({"spec": {"size": null, "maybe": null, "ports": [{"port": 1}]}})),
        json!({"spec": {"size": 1, "maybe": null, "ports": [{"port": 1, "protocol": "TCP"}]}})
    );
}

#[test]
fn apply_merges_by_the_schemas_keys_and_owns_status_only_without_the_subresource() {
    let run = |schema: &Structural, manager, live: Option<&Value>, spec: Value| {
        let writer = Writer {
            manager,
            subresource: "",
            api_version: "a/v1",
            time: "2020-01-01T00:00:00Z",
            ignored: &[],
        };
        let applied = json!({"apiVersion": "a/v1", "kind": "K", "metadata": {"name": "n"}, "spec": spec, "status": {"phase": "A"}});
        apply(live, &applied, Layout::Custom(schema), &writer, false)
    };
    for has_status in [true, false] {
        let schema = schema(has_status);
        let first = run(
            &schema,
            "a",
            None,
            json!({"maybe": null, "ports": [{"port": 1, "name": "one"}]}),
        )
        .unwrap();
        assert_eq!(first["spec"].get("maybe"), Some(&Value::Null));
        let owned = &first["metadata"]["managedFields"][0]["fieldsV1"];
        assert!(owned["f:spec"]["f:ports"][r#"k:{"port":1,"protocol":"TCP"}"#].is_object());
        assert_eq!(owned.get("f:status").is_none(), has_status);
        let second = run(&schema, "b", Some(&first), json!({"ports": [{"port": 2}]})).unwrap();
        assert_eq!(second["spec"]["ports"].as_array().unwrap().len(), 2);
        let clash = run(
            &schema,
            "b",
            Some(&first),
            json!({"ports": [{"port": 1, "protocol": "TCP", "name": "uno"}]}),
        );
        assert!(matches!(clash, Err(PatchError::Conflicts(_))), "{clash:?}");
    }
}

#[test]
fn an_applied_configuration_keeps_nulls_and_may_have_unknown_fields_in_free_form_objects() {
    let mut object =
        json!({"spec": {"odd": 1, "note": null, "free": {"strict": {"a": 1}}, "pod": {"spec": {"a": 1}}}});
    let unknown = schema(true).prune_applied(&mut object).unwrap();
    assert!(
        matches!(unknown.as_slice(), [only] if only.0.contains("spec.odd")),
        "{unknown:?}"
    );
    assert_eq!(
        object,
        json!({"spec": {"note": null, "free": {"strict": {}}, "pod": {"spec": {}}}})
    );
}

#[test]
fn an_applied_null_replaces_a_scalar_and_spares_the_items_of_others() {
    let schema = schema(true);
    let run = |manager, live: Option<&Value>, spec: Value| {
        let writer = Writer {
            manager,
            subresource: "",
            api_version: "a/v1",
            time: "2020-01-01T00:00:00Z",
            ignored: &[],
        };
        apply(
            live,
            &json!({"metadata": {"name": "n"}, "spec": spec}),
            Layout::Custom(&schema),
            &writer,
            false,
        )
        .unwrap()
    };
    let live = run("a", None, json!({"ports": [{"port": 1}]}));
    let merged = run("b", Some(&live), json!({"ports": null, "note": null}));
    assert_eq!(merged["spec"], json!({"ports": [{"port": 1}], "note": null}));
}

#[test]
fn an_integer_past_int64_becomes_a_float() {
    let mut object = json!({"spec": {"size": u64::MAX}});
    schema(true).prune(&mut object).unwrap();
    assert!(object["spec"]["size"].is_f64());
}

#[test]
fn defaults_stop_at_the_size_limit_of_an_object() {
    use super::{DefaultsTooLarge, Node};

    let text = json!({"type": "string", "default": "x".repeat(1000)});
    let list = |items: Value| json!({"type": "array", "items": items});
    let defaulted = |schema: Value, mut value: Value| {
        let result = Node::new(&schema).apply_defaults(&mut value);
        assert!(value.to_string().len() < 4 << 20);
        result
    };
    let objects = list(json!({"type": "object", "properties": {"a": text}}));
    assert_eq!(defaulted(objects.clone(), json!(vec![json!({}); 3000])), Ok(()));
    assert_eq!(
        defaulted(objects.clone(), json!(vec![json!({}); 5000])),
        Err(DefaultsTooLarge)
    );
    assert_eq!(
        defaulted(list(text), json!(vec![Value::Null; 5000])),
        Err(DefaultsTooLarge)
    );

    // Defaults are defaulted too, so an empty object can be enough.
    let mut nested = objects;
    for _ in 0..3 {
        nested["default"] = json!(vec![json!({}); 1000]);
        nested = list(json!({"type": "object", "properties": {"a": nested}}));
    }
    assert_eq!(defaulted(nested, json!([{}])), Err(DefaultsTooLarge));
}
