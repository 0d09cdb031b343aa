//! The types that an OpenAPI schema gives to values.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::ty::Type;

/// The fields that rules see in every resource.
static RESOURCE: LazyLock<Value> = LazyLock::new(|| {
    let text = json!({"type": "string"});
    let metadata = json!({"type": "object", "properties": {"name": text, "generateName": text}});
    json!({"type": "object", "properties": {"apiVersion": text, "kind": text, "metadata": metadata}})
});

/// Returns the CEL type of a schema, or `None` for what rules cannot see: a value without a type, and a list
/// or map of such values.
pub(super) fn type_of(schema: &Value) -> Option<Type<'_>> {
    if schema["x-kubernetes-int-or-string"] == true {
        return Some(Type::Dyn);
    }
    let values = &schema["additionalProperties"];
    Some(match (schema["type"].as_str()?, schema["format"].as_str()) {
        ("boolean", _) => Type::plain("bool"),
        ("integer", _) => Type::plain("int"),
        ("number", _) => Type::plain("double"),
        ("string", Some("byte")) => Type::plain("bytes"),
        ("string", Some("duration")) => Type::plain("duration"),
        ("string", Some("date" | "date-time")) => Type::plain("timestamp"),
        ("string", _) => Type::plain("string"),
        ("array", _) => Type::generic("list", vec![type_of(&schema["items"])?]),
        _ if values.is_object() => Type::generic("map", vec![Type::plain("string"), type_of(values)?]),
        _ => Type::Object {
            schema,
            is_resource: schema["x-kubernetes-embedded-resource"] == true,
        },
    })
}

/// Returns the type of an object's property. A resource's own `metadata` counts only if it declares all of
/// [`RESOURCE`].
pub(super) fn property<'a>(schema: &'a Value, is_resource: bool, name: &str) -> Option<Type<'a>> {
    match RESOURCE["properties"].get(name) {
        Some(implicit) if is_resource && !declares(schema, &RESOURCE) => type_of(implicit),
        _ => type_of(&schema["properties"][name]),
    }
}

fn declares(schema: &Value, wanted: &Value) -> bool {
    let mut properties = wanted["properties"].as_object().into_iter().flatten();
    schema["type"] == wanted["type"]
        && properties.all(|(name, inner)| declares(&schema["properties"][name], inner))
}
