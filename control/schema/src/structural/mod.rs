//! The structural schema of a custom resource, compiled from the `openAPIV3Schema` of its definition.
//!
//! It keeps no descriptions, which are most of a definition's bytes. Compilation accepts anything: the
//! validation of a CustomResourceDefinition refuses what is not structural.

mod defaults;
mod prune;
#[cfg(test)]
mod tests;

pub use defaults::DefaultsTooLarge;
use serde_json::{Map, Value};

/// The schema of one version of a custom resource.
#[derive(Debug)]
pub struct Structural {
    /// The schema of the whole object.
    pub root: Node,
    /// The version has the status subresource.
    pub has_status: bool,
}

impl Structural {
    /// Compiles an `openAPIV3Schema`.
    pub fn new(schema: &Value, has_status: bool) -> Self {
        let root = Node {
            embedded: true,
            ..Node::new(schema)
        };
        Self { root, has_status }
    }
}

/// The `type` of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// No type: anything, or with `x-kubernetes-int-or-string` one of these two.
    #[default]
    Any,
    /// `object`.
    Object,
    /// `array`.
    Array,
    /// `string`.
    String,
    /// `integer`.
    Integer,
    /// `number`.
    Number,
    /// `boolean`.
    Boolean,
}

/// `x-kubernetes-list-type`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListType {
    /// Replaced as a whole.
    #[default]
    Atomic,
    /// Unique values.
    Set,
    /// Objects that are unique in these fields, which are sorted.
    Map(Box<[String]>),
}

/// The schema of one value.
#[derive(Debug, Default)]
pub struct Node {
    /// `type`.
    pub kind: Kind,
    /// `nullable`.
    pub nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`.
    pub preserve_unknown: bool,
    /// `x-kubernetes-embedded-resource`, or the root: it has `apiVersion`, `kind` and `metadata`.
    pub embedded: bool,
    /// `x-kubernetes-int-or-string`.
    pub int_or_string: bool,
    /// `x-kubernetes-map-type: atomic`.
    pub atomic: bool,
    /// `x-kubernetes-list-type`.
    pub list_type: ListType,
    /// `default`.
    pub default: Option<Box<Value>>,
    /// `properties`, sorted by name.
    pub properties: Box<[(Box<str>, Node)]>,
    /// `additionalProperties`; `true` is a schema without a type.
    pub additional: Option<Box<Node>>,
    /// `items`.
    pub items: Option<Box<Node>>,
    /// The keywords that only validate (`required`, `enum`, `pattern`, `oneOf`, `x-kubernetes-validations`
    /// and so on), as written.
    pub constraints: Option<Box<Map<String, Value>>>,
}

/// The schema of a field that no schema describes.
pub(crate) static UNKNOWN: std::sync::LazyLock<Node> = std::sync::LazyLock::new(|| Node {
    preserve_unknown: true,
    nullable: true,
    ..Node::default()
});

impl Node {
    /// Compiles a schema and all below it.
    pub fn new(schema: &Value) -> Self {
        let mut node = Self::default();
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            match keyword.as_str() {
                "type" => node.kind = Kind::named(value.as_str().unwrap_or_default()),
                "nullable" => node.nullable = *value == true,
                "x-kubernetes-preserve-unknown-fields" => node.preserve_unknown = *value == true,
                "x-kubernetes-embedded-resource" => node.embedded = *value == true,
                "x-kubernetes-int-or-string" => node.int_or_string = *value == true,
                "x-kubernetes-map-type" => node.atomic = value == "atomic",
                "x-kubernetes-list-type" => node.list_type = ListType::from_schema(schema),
                "default" => node.default = Some(Box::new(value.clone())),
                "properties" => node.properties = properties(value),
                "additionalProperties" if *value != false => {
                    node.additional = Some(Box::new(Self::new(value)))
                }
                "items" => node.items = Some(Box::new(Self::new(value))),
                "description" | "title" | "example" | "externalDocs" | "x-kubernetes-list-map-keys" => {}
                _ => {
                    let constraints = node.constraints.get_or_insert_default();
                    constraints.insert(keyword.clone(), value.clone());
                }
            }
        }
        node
    }

    /// The schema of a declared property.
    pub fn property(&self, name: &str) -> Option<&Self> {
        let index = self.properties.binary_search_by(|(known, _)| (**known).cmp(name));
        Some(&self.properties[index.ok()?].1)
    }

    /// The schema of a member of an object: its property, or else `additionalProperties`.
    pub fn member(&self, name: &str) -> Option<&Self> {
        self.property(name).or(self.additional.as_deref())
    }
}

fn properties(schemas: &Value) -> Box<[(Box<str>, Node)]> {
    let schemas = schemas.as_object().into_iter().flatten();
    let mut properties: Vec<(Box<str>, Node)> = schemas
        .map(|(name, schema)| (name.as_str().into(), Node::new(schema)))
        .collect();
    properties.sort_by(|a, b| a.0.cmp(&b.0));
    properties.into()
}

impl Kind {
    fn named(name: &str) -> Self {
        match name {
            "object" => Self::Object,
            "array" => Self::Array,
            "string" => Self::String,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            _ => Self::Any,
        }
    }
}

impl ListType {
    fn from_schema(schema: &Value) -> Self {
        match schema["x-kubernetes-list-type"].as_str() {
            Some("set") => Self::Set,
            Some("map") => {
                let keys = schema["x-kubernetes-list-map-keys"]
                    .as_array()
                    .into_iter()
                    .flatten();
                let mut keys: Vec<String> = keys.filter_map(|key| Some(key.as_str()?.into())).collect();
                keys.sort();
                Self::Map(keys.into())
            }
            _ => Self::Atomic,
        }
    }
}
