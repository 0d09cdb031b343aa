//! The part of a schema that server-side apply needs, for built-in and custom kinds alike: how each value is merged and owned.

use serde_json::Value;

use crate::{
    Layout, Type,
    facts::{self, ListKind, REQUIRED},
    structural::{self, Kind, ListType, UNKNOWN},
};

/// The schema of one value.
#[derive(Clone, Copy)]
pub(super) enum Shape<'a> {
    BuiltIn(facts::Shape),
    Custom(&'a structural::Node),
}

/// How a value is merged and owned.
#[derive(Clone, Copy)]
pub(super) enum Node<'a> {
    /// Owned and replaced as a whole.
    Leaf,
    /// Merged by member.
    Object,
    /// Merged by item.
    Items(List<'a>),
}

/// A list whose items are merged one by one.
#[derive(Clone, Copy)]
pub(super) struct List<'a> {
    pub(super) items: Shape<'a>,
    of: Shape<'a>,
}

/// A declared field of an object, as opposed to an entry of a map.
#[derive(Clone, Copy)]
pub(super) struct Field {
    /// Go keeps it by value, so it exists even in an empty object and no manager adds or removes it.
    pub(super) is_always_there: bool,
}

/// Fields that Go keeps by value although they are not required.
const ALWAYS_THERE: &[&str] = &[
    "daemonEndpoints",
    "jobTemplate",
    "loadBalancer",
    "metadata",
    "nodeInfo",
    "spec",
    "status",
    "strategy",
    "template",
    "updateStrategy",
];

/// The shape of a value that nothing is known about.
pub(super) const ANY: Shape<'static> = Shape::BuiltIn(facts::Shape::Any(""));

impl<'a> From<Layout<'a>> for Shape<'a> {
    fn from(layout: Layout<'a>) -> Self {
        match layout {
            Layout::BuiltIn(ty) => Self::BuiltIn(facts::Shape::Object(ty.0)),
            Layout::Custom(schema) => Self::Custom(&schema.root),
        }
    }
}

impl<'a> Shape<'a> {
    pub(super) fn node(self, value: &Value) -> Node<'a> {
        let items = || {
            Node::Items(List {
                items: self.items().unwrap_or(ANY),
                of: self,
            })
        };
        match self {
            Self::BuiltIn(shape) => match shape {
                facts::Shape::Object(of) if !of.atomic => Node::Object,
                facts::Shape::Granular(_) => Node::Object,
                facts::Shape::Map(map) if !map.atomic => Node::Object,
                facts::Shape::List(list) if !matches!(list.kind, ListKind::Atomic) => items(),
                facts::Shape::Any(_) if value.is_object() => Node::Object,
                _ => Node::Leaf,
            },
            Self::Custom(schema) => match schema.kind {
                Kind::Object if !schema.atomic => Node::Object,
                Kind::Any if value.is_object() => Node::Object,
                Kind::Array if schema.list_type != ListType::Atomic => items(),
                _ => Node::Leaf,
            },
        }
    }

    /// The shape of a member, and its field if the schema declares it by name.
    pub(super) fn member(self, name: &str) -> (Self, Option<Field>) {
        let field = |is_always_there| Some(Field { is_always_there });
        match self {
            Self::BuiltIn(facts::Shape::Object(of) | facts::Shape::Granular(of)) => match of.field(name) {
                Some(known) => (
                    Self::BuiltIn(known.shape),
                    field(known.flags & REQUIRED != 0 || ALWAYS_THERE.contains(&name)),
                ),
                None => (ANY, None),
            },
            Self::BuiltIn(facts::Shape::Map(map)) => (Self::BuiltIn(map.values), None),
            Self::BuiltIn(_) => (ANY, None),
            Self::Custom(schema) => match (name, schema.property(name)) {
                ("metadata", _) if schema.embedded => (Layout::from(Type::object_meta()).into(), field(true)),
                ("apiVersion" | "kind", _) if schema.embedded => (ANY, field(false)),
                (_, Some(property)) => (Self::Custom(property), field(false)),
                (_, None) => (
                    Self::Custom(schema.additional.as_deref().unwrap_or(&UNKNOWN)),
                    None,
                ),
            },
        }
    }

    /// The shape of the items of a list.
    pub(super) fn items(self) -> Option<Self> {
        match self {
            Self::BuiltIn(facts::Shape::List(list)) => Some(Self::BuiltIn(list.items)),
            Self::BuiltIn(_) => None,
            Self::Custom(schema) => schema.items.as_deref().map(Self::Custom),
        }
    }

    /// Whether an object may have declared fields only. Pruning has found the others of a custom resource.
    pub(super) fn is_closed(self) -> bool {
        matches!(
            self,
            Self::BuiltIn(facts::Shape::Object(_) | facts::Shape::Granular(_))
        )
    }

    /// Whether applying null leaves `live` alone, apart from what its manager gives up.
    pub(super) fn ignores_null(self, live: &Value) -> bool {
        matches!(self, Self::Custom(schema) if !schema.nullable) && !matches!(self.node(live), Node::Leaf)
    }

    /// Whether null is a value here, and not a way to remove one. In a custom resource, defaulting and validation see it.
    pub(super) fn keeps_null(self) -> bool {
        matches!(self, Self::Custom(_))
    }
}

impl<'a> List<'a> {
    /// The names of the list-map keys, each with the value of an item that leaves it out; `None` for a set.
    pub(super) fn keys(self) -> Option<Vec<(&'a str, Option<Value>)>> {
        match self.of {
            Shape::BuiltIn(facts::Shape::List(facts::List {
                kind: ListKind::Keyed(keys),
                ..
            })) => Some(keys.iter().map(|key| (key.0, key.1.map(Value::from))).collect()),
            Shape::Custom(structural::Node {
                list_type: ListType::Map(keys),
                items,
                ..
            }) => {
                let default = |key: &str| items.as_ref()?.property(key)?.default.as_deref().cloned();
                Some(keys.iter().map(|key| (&**key, default(key))).collect())
            }
            _ => None,
        }
    }
}
