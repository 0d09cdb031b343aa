//! The part of a schema that server-side apply needs, for built-in and custom kinds alike: how each value is
//! merged and owned.

use serde_json::Value;

use crate::{
    Layout, Type,
    facts::{self, ALWAYS, ListKind, NULL},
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
                facts::Shape::Any("") if value.is_object() => Node::Object,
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

    /// Returns the shape of a member, and whether the schema declares it by name.
    pub(super) fn member(self, name: &str) -> (Self, bool) {
        match self {
            Self::BuiltIn(facts::Shape::Map(map)) => (Self::BuiltIn(map.values), false),
            Self::BuiltIn(shape) => shape
                .member(name)
                .map_or((ANY, false), |shape| (Self::BuiltIn(shape), true)),
            Self::Custom(schema) => match (name, schema.property(name)) {
                ("metadata", _) if schema.embedded => (Layout::from(Type::object_meta()).into(), true),
                ("apiVersion" | "kind", _) if schema.embedded => (ANY, true),
                (_, Some(property)) => (Self::Custom(property), true),
                (_, None) => (
                    Self::Custom(schema.additional.as_deref().unwrap_or(&UNKNOWN)),
                    false,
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

    /// Returns the name of the expected type if `value` has another. Validation checks the scalars of a
    /// custom resource.
    pub(super) fn mismatch(self, value: &Value) -> Option<&'static str> {
        use facts::Shape as Fact;
        let (fits, expected) = match (self, self.node(value)) {
            (_, Node::Object) | (Self::BuiltIn(Fact::Object(_) | Fact::Map(_)), _) => {
                (value.is_object(), "map")
            }
            (_, Node::Items(_)) | (Self::BuiltIn(Fact::List(_)), _) => (value.is_array(), "list"),
            (Self::BuiltIn(Fact::String | Fact::Bytes), _) => (value.is_string(), "string"),
            (Self::BuiltIn(Fact::Bool), _) => (value.is_boolean(), "boolean"),
            (Self::BuiltIn(Fact::Int32 | Fact::Int64 | Fact::Number), _) => {
                (value.is_number(), "numeric (int or float)")
            }
            (Self::Custom(schema), _) if !schema.int_or_string => match schema.kind {
                Kind::Object => (value.is_object(), "map"),
                Kind::Array => (value.is_array(), "list"),
                Kind::String => (value.is_string(), "string"),
                Kind::Boolean => (value.is_boolean(), "boolean"),
                Kind::Integer | Kind::Number => (value.is_number(), "numeric (int or float)"),
                Kind::Any => return None,
            },
            _ => return None,
        };
        (!fits && !value.is_null()).then_some(expected)
    }

    /// Whether applying null leaves `live` alone, apart from what its manager gives up.
    pub(super) fn ignores_null(self, live: &Value) -> bool {
        let has_content =
            live.as_object().is_some_and(|members| !members.is_empty()) || live.get(0).is_some();
        has_content
            && !matches!(self, Self::Custom(schema) if schema.nullable)
            && !matches!(self.node(live), Node::Leaf)
    }
}

impl<'a> List<'a> {
    /// The names of the list-map keys, each with the value of an item that leaves it out; `None` for a set.
    pub(super) fn keys(self) -> Option<Vec<(&'a str, Option<Value>)>> {
        match self.of {
            Shape::BuiltIn(facts::Shape::List(facts::List {
                kind: ListKind::Keyed(keys),
                items,
            })) => {
                let zero = |name| match items {
                    facts::Shape::Object(of) => of
                        .field(name)
                        .filter(|field| field.flags & (ALWAYS | NULL) == ALWAYS)
                        .map(|field| crate::decode::zero(field.shape)),
                    _ => None,
                };
                Some(
                    keys.iter()
                        .map(|key| (key.0, key.1.map(Value::from).or_else(|| zero(key.0))))
                        .collect(),
                )
            }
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
