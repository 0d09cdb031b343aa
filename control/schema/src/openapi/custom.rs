//! The published schemas of a custom resource and of its list.

use serde_json::{Map, Value, json};

use super::{Row, schemas::Format};

pub(super) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
pub(super) const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// The part of a [`Row`] that only a custom resource has.
#[derive(Clone, Debug)]
pub struct CustomRow<'a> {
    /// The `openAPIV3Schema` of the resource, as JSON.
    pub schema: &'a [u8],
    /// The kind of its list.
    pub list_kind: &'a str,
}

/// The name of a kind's schema: `com.example.v1.Widget`.
pub(super) fn type_name(row: &Row<'_>, kind: &str) -> String {
    let parts: Vec<&str> = row.group.rsplit('.').chain([row.version, kind]).collect();
    parts.join(".")
}

/// The schema of the kind.
pub(super) fn object(row: &Row<'_>, custom: &CustomRow<'_>, format: Format) -> serde_json::Result<Value> {
    let mut object: Value = serde_json::from_slice(custom.schema)?;
    // kubectl would refuse the fields that it does not know.
    if format == Format::V2 && object[PRESERVE] == true {
        object = json!({"type": "object"});
    } else {
        add_type_and_metadata(&mut object, format, OBJECT_META);
        adapt(&mut object, format);
    }
    Ok(with_kind(object, row, row.kind))
}

/// The schema of the kind's list.
pub(super) fn list(row: &Row<'_>, custom: &CustomRow<'_>, format: Format) -> Value {
    let name = type_name(row, row.kind);
    let items = json!({"type": "array", "items": format.reference(&name), "description": format!("List of {}.", row.plural)});
    let mut list = json!({"type": "object", "required": ["items"], "properties": {"items": items},
        "description": format!("{} is a list of {}", custom.list_kind, row.kind)});
    add_type_and_metadata(&mut list, format, LIST_META);
    with_kind(list, row, custom.list_kind)
}

fn with_kind(mut schema: Value, row: &Row<'_>, kind: &str) -> Value {
    schema["x-kubernetes-group-version-kind"] =
        json!([{"group": row.group, "version": row.version, "kind": kind}]);
    schema
}

fn add_type_and_metadata(schema: &mut Value, format: Format, metadata: &str) {
    let properties = &mut schema["properties"];
    // Clients match on the first words of these descriptions.
    properties["apiVersion"] = json!({"type": "string", "description": "APIVersion defines the group and version of this object's schema."});
    properties["kind"] = json!({"type": "string", "description": "Kind is a string value that names the type of this object."});
    properties["metadata"] = match format {
        Format::V2 => format.reference(metadata),
        Format::V3 => json!({"allOf": [format.reference(metadata)]}),
    };
    properties["metadata"]["description"] = json!("Standard object's metadata.");
}

/// Completes embedded resources and, for version 2, removes what that cannot say or what would make kubectl
/// refuse valid objects.
fn adapt(schema: &mut Value, format: Format) {
    if schema["x-kubernetes-embedded-resource"] == true {
        add_type_and_metadata(schema, format, OBJECT_META);
    }
    let Value::Object(keywords) = schema else { return };
    if format == Format::V2 {
        downgrade(keywords);
    }
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => properties
                .values_mut()
                .for_each(|property| adapt(property, format)),
            ("items" | "additionalProperties", below) => adapt(below, format),
            _ => {}
        }
    }
}

fn downgrade(keywords: &mut Map<String, Value>) {
    let is_set = |keyword| keywords.get(keyword).is_some_and(|flag| *flag == true);
    let is_nullable = is_set("nullable");
    let is_open = is_set(PRESERVE);
    if let Some(properties) = keywords.get("properties") {
        let is_required = |name: &&Value| properties[name.as_str().unwrap_or_default()]["nullable"] != true;
        let required = keywords.get("required").and_then(Value::as_array);
        if let Some(required) = required.map(|names| names.iter().filter(is_required).cloned().collect()) {
            keywords.insert("required".into(), Value::Array(required));
        }
    }
    keywords.retain(|keyword, _| match keyword.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "default" => false,
        "type" | "items" | "properties" => !is_nullable && !is_open,
        _ => true,
    });
}
