//! The schema of a built-in kind without references, for checks of types.

use serde_json::{Map, Value, json};

use crate::facts::{self, Shape, Struct};

/// Returns the types of all fields of a built-in kind. A value of several or unknown types is marked
/// `x-kubernetes-int-or-string`, and so is a type inside itself.
pub fn inline_schema(api_version: &str, kind: &str) -> Option<Value> {
    Some(inline(
        Shape::Object(facts::kind(api_version, kind)?),
        &mut Vec::new(),
    ))
}

/// Completes the schema of a custom resource with the fields that every object has.
pub fn with_object_fields(mut schema: Value) -> Value {
    if let Some(metadata) = facts::named(super::custom::OBJECT_META)
        && schema.is_object()
    {
        let properties = &mut schema["properties"];
        properties["apiVersion"] = json!({"type": "string"});
        properties["kind"] = json!({"type": "string"});
        properties["metadata"] = inline(Shape::Object(metadata), &mut Vec::new());
    }
    schema
}

fn inline(shape: Shape, outer: &mut Vec<&'static Struct>) -> Value {
    match shape {
        Shape::String => json!({"type": "string"}),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Int32 | Shape::Int64 => json!({"type": "integer"}),
        Shape::Number => json!({"type": "number"}),
        Shape::Bytes => json!({"type": "string", "format": "byte"}),
        Shape::Time | Shape::MicroTime => json!({"type": "string", "format": "date-time"}),
        Shape::List(list) => json!({"type": "array", "items": inline(list.items, outer)}),
        Shape::Map(map) => json!({"type": "object", "additionalProperties": inline(map.values, outer)}),
        Shape::Object(of) | Shape::Granular(of) if outer.iter().all(|around| around.name != of.name) => {
            outer.push(of);
            let fields = of.fields.iter();
            let properties: Map<_, _> = fields
                .map(|field| (field.name.to_owned(), inline(field.shape, outer)))
                .collect();
            outer.pop();
            json!({"type": "object", "properties": properties})
        }
        _ => json!({"x-kubernetes-int-or-string": true}),
    }
}
