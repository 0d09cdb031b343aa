//! Every field of every served kind survives protobuf. The objects come from the OpenAPI document, which does
//! not depend on the table of field numbers.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Map, Value, json};
use skiff_schema::openapi::{self, Row, Subresource};

use crate::request::protobuf::{decode, encode};

const SEEDS: u64 = 4;

/// Returns the OpenAPI definitions of the served kinds, their lists and the bodies of their subresources.
fn definitions() -> Map<String, Value> {
    let rows = skiff_resources::table().iter().map(|resource| {
        let subresources = resource.subresources.iter().map(|sub| Subresource {
            name: sub.name,
            gvk: resource.kind_of(sub),
            verbs: sub.verbs,
        });
        Row {
            group: &resource.group,
            version: &resource.version,
            kind: &resource.kind,
            plural: &resource.plural,
            namespaced: resource.namespaced,
            verbs: resource.verbs,
            subresources: subresources.collect(),
            custom: None,
        }
    });
    let document = openapi::v2(&rows.collect::<Vec<_>>(), openapi::Edition::LATEST).unwrap();
    let document: Value = serde_json::from_slice(&document).unwrap();
    document["definitions"].as_object().unwrap().clone()
}

struct Generator<'a> {
    definitions: &'a Map<String, Value>,
    random: StdRng,
    /// With this set, every field has a value that is not zero. Otherwise some are absent or zero.
    is_complete: bool,
    /// The names of the types around the value that is being generated.
    enclosing: Vec<&'a str>,
}

impl<'a> Generator<'a> {
    fn is_zero(&mut self) -> bool {
        !self.is_complete && self.random.random_bool(0.3)
    }

    fn named(&mut self, name: &'a str) -> Value {
        let short_name = name.rsplit('.').next().unwrap();
        match short_name {
            "Time" => return json!("2026-01-02T03:04:05Z"),
            "MicroTime" => return json!("2026-01-02T03:04:05.123456Z"),
            "Quantity" => return json!("1500m"),
            "IntOrString" if self.random.random() => return json!("http"),
            "IntOrString" => return json!(8080),
            "FieldsV1" | "RawExtension" | "JSON" => return json!({"f:a": {}}),
            // A recursive type ends at its second level.
            _ if short_name.starts_with("JSONSchemaPropsOr") || self.enclosing.contains(&name) => {
                return json!({"type": "string"});
            }
            _ => {}
        }
        self.enclosing.push(name);
        let value = self.value(&self.definitions[name]);
        self.enclosing.pop();
        value
    }

    fn value(&mut self, schema: &'a Value) -> Value {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.named(reference.trim_start_matches("#/definitions/"));
        }
        match (schema["type"].as_str(), schema["format"].as_str()) {
            (Some("string"), _) if self.is_zero() => json!(""),
            (Some("string"), Some("byte")) => json!("AAH/"),
            (Some("string"), _) => json!(format!("ü{}", self.random.random::<u16>())),
            (Some("integer"), _) if self.is_zero() => json!(0),
            (Some("integer"), Some("int64")) => json!(self.random.random::<i64>() | 1),
            (Some("integer"), _) => json!(self.random.random::<i32>() | 1),
            (Some("number"), _) => json!(1.5),
            (Some("boolean"), _) => json!(!self.is_zero()),
            (Some("array"), _) => json!([self.value(&schema["items"])]),
            (Some("object"), _) if schema["additionalProperties"].is_object() => {
                json!({"key": self.value(&schema["additionalProperties"])})
            }
            (Some("object"), _) => {
                let mut object = Map::new();
                for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                    if !self.is_zero() {
                        object.insert(name.clone(), self.value(field));
                    }
                }
                Value::Object(object)
            }
            _ => panic!("cannot generate a value of {schema}"),
        }
    }
}

/// Adds the paths at which two values differ to `found`.
fn differences(path: &str, sent: &Value, read: &Value, found: &mut Vec<String>) {
    match (sent, read) {
        _ if sent == read => {}
        (Value::Object(left), Value::Object(right)) => {
            let added = right.keys().filter(|name| !left.contains_key(*name));
            for name in left.keys().chain(added) {
                differences(&format!("{path}.{name}"), &sent[name], &read[name], found);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            for (sent, read) in left.iter().zip(right) {
                differences(&format!("{path}[]"), sent, read, found);
            }
        }
        _ => found.push(format!("{path}: sent {sent}, read {read}")),
    }
}

/// Removes the type of an object that another one holds, which protobuf does not carry in Kubernetes either.
fn remove_inner_types(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            if fields.contains_key("metadata") {
                fields.remove("apiVersion");
                fields.remove("kind");
            }
            fields.values_mut().for_each(remove_inner_types);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_inner_types),
        _ => {}
    }
}

#[test]
fn every_field_of_every_kind_survives_protobuf() {
    let definitions = definitions();
    let mut found = Vec::new();
    let mut kinds = 0;
    for (name, definition) in &definitions {
        let gvk = &definition["x-kubernetes-group-version-kind"][0];
        let text = |member: &str| gvk[member].as_str().unwrap_or_default();
        let kind = text("kind");
        let api_version = format!("{}/{}", text("group"), text("version"));
        let api_version = api_version.trim_start_matches('/');
        // Parts of objects have no kind, and a watch event has a frame of its own.
        if matches!(kind, "" | "WatchEvent") {
            continue;
        }
        kinds += 1;
        for seed in 0..SEEDS {
            let mut generator = Generator {
                definitions: &definitions,
                random: StdRng::seed_from_u64(seed),
                is_complete: seed == 0,
                enclosing: Vec::new(),
            };
            let mut sent = generator.named(name);
            sent["apiVersion"] = json!(api_version);
            sent["kind"] = json!(kind);
            if let Some(ty) = skiff_schema::lookup(api_version, kind) {
                skiff_schema::canonicalize(&mut sent, ty);
            }
            let mut read = decode(&encode(&sent).expect(name), api_version, kind).expect(name);
            for object in [&mut sent, &mut read] {
                remove_inner_types(object);
                if let Some(options) = object.get_mut("deleteOptions").and_then(Value::as_object_mut) {
                    options.retain(|name, _| !matches!(name.as_str(), "apiVersion" | "kind"));
                }
            }
            differences(&format!("seed {seed}: {kind}"), &sent, &read, &mut found);
        }
    }
    assert!(kinds > skiff_resources::table().len(), "only {kinds} kinds");
    assert!(found.is_empty(), "{}", found.join("\n"));
}
