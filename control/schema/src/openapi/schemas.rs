//! Schemas of the types: structure from the published facts, descriptions from `k8s-openapi`.
//!
//! The descriptions are read at run time. A generated file would save a few seconds of build time, but would
//! put Kubernetes' texts into this repository.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ListMeta, ObjectMeta};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde::ser::{Error as _, Serialize, SerializeMap as _, Serializer};
use serde_json::{Map, Value, json};

use super::{CustomRow, Row, custom, roots::ROOTS};
use crate::Subset;
use crate::facts::{self, Field, ListKind, MERGE, REPLACE, REQUIRED, RETAIN, Shape, Struct};

/// The version of the OpenAPI format. The versions differ in their references and in the value forms that
/// they can express.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    V2,
    V3,
}

pub(super) const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
pub(super) const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
pub(super) const TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Time";
pub(super) const MICRO_TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime";
pub(super) const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

impl Format {
    /// A reference to a schema.
    pub(super) fn reference(self, name: &str) -> Value {
        match self {
            Format::V2 => json!({"$ref": format!("#/definitions/{name}")}),
            Format::V3 => json!({"$ref": format!("#/components/schemas/{name}")}),
        }
    }
}

/// The input of one schema.
enum Source<'a> {
    Struct(&'static Struct),
    /// A built-in type that is no struct.
    Special,
    Custom(&'a Row<'a>, &'a CustomRow<'a>),
    CustomList(&'a Row<'a>, &'a CustomRow<'a>),
}

/// Collects the schemas that a document refers to.
pub(super) struct Schemas<'a> {
    format: Format,
    wanted: BTreeSet<&'static str>,
    custom: BTreeMap<String, Source<'a>>,
}

impl<'a> Schemas<'a> {
    pub(super) fn new(format: Format) -> Self {
        Schemas {
            format,
            wanted: BTreeSet::new(),
            custom: BTreeMap::new(),
        }
    }

    /// Adds the type called `name`.
    pub(super) fn add(&mut self, name: &'static str) {
        self.wanted.insert(name);
    }

    /// Adds a type by a name that may be that of a custom kind, which [`add_custom`](Self::add_custom) has
    /// added.
    pub(super) fn add_named(&mut self, name: &str) {
        if let Some(published) = facts::named(name)
            .map(|of| of.name)
            .or((name == PATCH).then_some(PATCH))
        {
            self.add(published);
        }
    }

    /// Adds a custom kind and its list.
    pub(super) fn add_custom(&mut self, row: &'a Row<'a>, schema: &'a CustomRow<'a>) {
        self.add(custom::OBJECT_META);
        self.add(custom::LIST_META);
        self.custom.extend([
            (custom::type_name(row, row.kind), Source::Custom(row, schema)),
            (
                custom::type_name(row, schema.list_kind),
                Source::CustomList(row, schema),
            ),
        ]);
    }

    /// Returns the added schemas and all that they refer to.
    pub(super) fn resolve(mut self, types: &Subset) -> Definitions<'a> {
        let mut pending = Vec::from_iter(self.wanted.iter().copied());
        while let Some(name) = pending.pop() {
            let fields = types.named(name).map_or(&[][..], |of| of.fields);
            for referred in fields.iter().filter_map(|field| referred_type(field.shape)) {
                if self.wanted.insert(referred) {
                    pending.push(referred);
                }
            }
        }
        let mut sources = self.custom;
        for name in &self.wanted {
            let source = types.named(name).map_or(Source::Special, Source::Struct);
            sources.insert((*name).to_owned(), source);
        }
        Definitions {
            format: self.format,
            descriptions: Descriptions::for_types(&self.wanted),
            sources,
        }
    }
}

/// The schemas of a document. Each is built when it is written, and dropped before the next.
pub(super) struct Definitions<'a> {
    format: Format,
    descriptions: Descriptions,
    sources: BTreeMap<String, Source<'a>>,
}

impl Definitions<'_> {
    /// Builds the schemas, in the order of their names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, serde_json::Result<Value>)> {
        self.sources.iter().map(|(name, source)| {
            let schema = match *source {
                Source::Struct(of) => Ok(object(of, self.format, &self.descriptions)),
                Source::Special => Ok(special(name, self.format, &self.descriptions)),
                Source::Custom(row, schema) => custom::object(row, schema, self.format),
                Source::CustomList(row, schema) => Ok(custom::list(row, schema, self.format)),
            };
            (name, schema)
        })
    }
}

impl Serialize for Definitions<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.sources.len()))?;
        for (name, schema) in self.iter() {
            map.serialize_entry(name, &schema.map_err(S::Error::custom)?)?;
        }
        map.end()
    }
}

/// The descriptions of types and fields.
struct Descriptions(Map<String, Value>);

impl Descriptions {
    fn for_types(wanted: &BTreeSet<&'static str>) -> Descriptions {
        let mut generator = SchemaGenerator::new(SchemaSettings::draft2020_12());
        // A document of custom kinds has no built-in kind that leads to the metadata.
        generator.subschema_for::<ObjectMeta>();
        generator.subschema_for::<ListMeta>();
        for (name, describe) in ROOTS {
            if wanted.contains(name) {
                describe(&mut generator);
            }
        }
        Descriptions(generator.take_definitions(false).into_iter().collect())
    }

    fn type_description(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.get("description")?.as_str()
    }

    fn field_description(&self, of: &Struct, field: &str) -> Option<&str> {
        self.0
            .get(of.name)?
            .get("properties")?
            .get(field)?
            .get("description")?
            .as_str()
    }
}

/// Returns the published name of the type of a value, or of its elements.
fn referred_type(shape: Shape) -> Option<&'static str> {
    match shape {
        Shape::Object(of) | Shape::Granular(of) => Some(of.name),
        Shape::List(list) => referred_type(list.items),
        Shape::Map(map) => referred_type(map.values),
        other => special_name(other),
    }
}

/// The published name of a type that is no struct.
fn special_name(shape: Shape) -> Option<&'static str> {
    match shape {
        Shape::Quantity => Some(QUANTITY),
        Shape::IntOrString => Some(INT_OR_STRING),
        Shape::Time => Some(TIME),
        Shape::MicroTime => Some(MICRO_TIME),
        Shape::Any("") => None,
        Shape::Any(name) => Some(name),
        _ => None,
    }
}

fn special(name: &str, format: Format, descriptions: &Descriptions) -> Value {
    let mut schema = match (name, format) {
        (QUANTITY, Format::V3) => json!({"oneOf": [{"type": "string"}, {"type": "number"}]}),
        (QUANTITY, Format::V2) => json!({"type": "string"}),
        (INT_OR_STRING, Format::V3) => {
            json!({"oneOf": [{"type": "integer"}, {"type": "string"}], "format": "int-or-string"})
        }
        (INT_OR_STRING, Format::V2) => json!({"type": "string", "format": "int-or-string"}),
        (TIME | MICRO_TIME, _) => json!({"type": "string", "format": "date-time"}),
        // JSON values and schemas that may be a boolean or a list have no type.
        (name, _) if name.contains(".apiextensions.") => json!({}),
        _ => json!({"type": "object"}),
    };
    if let Some(text) = descriptions.type_description(name) {
        schema["description"] = text.into();
    }
    schema
}

fn object(of: &'static Struct, format: Format, descriptions: &Descriptions) -> Value {
    let mut schema = Map::new();
    if let Some(text) = descriptions.type_description(of.name) {
        schema.insert("description".into(), text.into());
    } else if let Some(kind) = of.go_name().strip_suffix("List") {
        schema.insert(
            "description".into(),
            format!("{} is a list of {kind} objects.", of.go_name()).into(),
        );
    }
    schema.insert("type".into(), "object".into());
    if !of.fields.is_empty() {
        let properties = of
            .fields
            .iter()
            .map(|field| (field.name.to_owned(), property(of, field, format, descriptions)));
        schema.insert("properties".into(), Value::Object(properties.collect()));
    }
    let required: Vec<_> = of
        .fields
        .iter()
        .filter(|field| field.flags & REQUIRED != 0)
        .map(|field| field.name)
        .collect();
    if !required.is_empty() {
        schema.insert("required".into(), required.into());
    }
    if of.atomic {
        schema.insert("x-kubernetes-map-type".into(), "atomic".into());
    }
    let kinds = group_version_kinds(of);
    if !kinds.is_empty() {
        schema.insert("x-kubernetes-group-version-kind".into(), kinds.into());
    }
    Value::Object(schema)
}

fn property(of: &Struct, field: &Field, format: Format, descriptions: &Descriptions) -> Value {
    let mut schema = value(field.shape, format);
    let mut extra = BTreeMap::new();
    if let Some(text) = descriptions
        .field_description(of, field.name)
        .or_else(|| list_text(of, field))
    {
        extra.insert("description", Value::from(text));
    }
    let strategy: Vec<&str> = [(MERGE, "merge"), (RETAIN, "retainKeys"), (REPLACE, "replace")]
        .into_iter()
        .filter(|(flag, _)| field.flags & flag != 0)
        .map(|(_, name)| name)
        .collect();
    if !strategy.is_empty() {
        extra.insert("x-kubernetes-patch-strategy", strategy.join(",").into());
    }
    if !field.merge_key.is_empty() {
        extra.insert("x-kubernetes-patch-merge-key", field.merge_key.into());
    }
    match field.shape {
        // The `items` of a list kind are never merged.
        Shape::List(_) if field.name == "items" && of.name.ends_with("List") => {}
        Shape::List(list) => match list.kind {
            ListKind::Atomic => {
                extra.insert("x-kubernetes-list-type", "atomic".into());
            }
            ListKind::Set => {
                extra.insert("x-kubernetes-list-type", "set".into());
            }
            ListKind::Keyed(keys) => {
                extra.insert("x-kubernetes-list-type", "map".into());
                let keys: Vec<&str> = keys.iter().map(|key| key.0).collect();
                extra.insert("x-kubernetes-list-map-keys", keys.into());
            }
        },
        Shape::Map(map) if map.atomic => {
            extra.insert("x-kubernetes-map-type", "atomic".into());
        }
        Shape::Granular(_) => {
            extra.insert("x-kubernetes-map-type", "granular".into());
        }
        _ => {}
    }
    // In version 3 a reference may have no siblings.
    if format == Format::V3 && schema.get("$ref").is_some() && !extra.is_empty() {
        schema = json!({"allOf": [schema]});
    }
    for (name, value) in extra {
        schema[name] = value;
    }
    schema
}

fn value(shape: Shape, format: Format) -> Value {
    match shape {
        Shape::String => json!({"type": "string"}),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Int32 => json!({"type": "integer", "format": "int32"}),
        Shape::Int64 => json!({"type": "integer", "format": "int64"}),
        Shape::Number => json!({"type": "number", "format": "double"}),
        Shape::Bytes => json!({"type": "string", "format": "byte"}),
        Shape::Object(of) | Shape::Granular(of) => format.reference(of.name),
        Shape::List(list) => json!({"type": "array", "items": value(list.items, format)}),
        Shape::Map(map) => json!({"type": "object", "additionalProperties": value(map.values, format)}),
        other => special_name(other).map_or_else(|| json!({}), |name| format.reference(name)),
    }
}

/// Lists of objects are generic in `k8s-openapi`: their fields get their text here.
fn list_text(of: &Struct, field: &Field) -> Option<&'static str> {
    if !of.name.ends_with("List") {
        return None;
    }
    Some(match field.name {
        "apiVersion" => "The version of the schema of this object.",
        "items" => "The objects.",
        "kind" => "The kind of this object.",
        "metadata" => "Standard list metadata.",
        _ => return None,
    })
}

/// The group, version and kind triples of a type; kinds that every group has are listed for their own.
fn group_version_kinds(of: &'static Struct) -> Vec<Value> {
    facts::kinds()
        .iter()
        .filter(|(_, _, other)| other.name == of.name)
        .map(|(api_version, kind, _)| {
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            json!({"group": group, "version": version, "kind": kind})
        })
        .collect()
}
