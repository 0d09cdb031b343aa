//! CEL's types, and when two of them agree.

use std::{fmt, ptr};

use serde_json::Value;

pub(super) const OPTIONAL: &str = "optional_type";
/// A type with more nodes than this becomes [`Type::Unknown`]. Each `.map(x, {x: x})` doubles the size.
const MAX_SIZE: usize = 32;

#[derive(Clone, Debug)]
pub(super) enum Type<'a> {
    /// A type that was not inferred, like that of the elements of `[]`. It never causes an error.
    Unknown,
    /// `dyn`, which fits every parameter, but differs from other types as a result and in a literal.
    Dyn,
    /// A name with its parameters, such as `map(string, int)`.
    Named(&'static str, Vec<Self>),
    /// An object. Each place in a schema is a distinct type.
    Object { schema: &'a Value, is_resource: bool },
}

impl Type<'_> {
    pub fn plain(name: &'static str) -> Self {
        Self::Named(name, Vec::new())
    }

    pub fn generic(name: &'static str, parameters: Vec<Self>) -> Self {
        let built = Self::Named(name, parameters);
        if built.size() > MAX_SIZE {
            Self::Unknown
        } else {
            built
        }
    }

    pub fn optional(self) -> Self {
        Self::generic(OPTIONAL, vec![self])
    }

    /// Returns the name and the parameters.
    pub fn parts(&self) -> (&'static str, &[Self]) {
        match self {
            Self::Unknown | Self::Dyn => ("dyn", &[]),
            Self::Named(name, parameters) => (name, parameters),
            Self::Object { .. } => ("object", &[]),
        }
    }

    fn size(&self) -> usize {
        1 + self.parts().1.iter().map(Self::size).sum::<usize>()
    }

    pub fn has_unknown(&self) -> bool {
        matches!(self, Self::Unknown) || self.parts().1.iter().any(Self::has_unknown)
    }

    fn is_nullable(&self) -> bool {
        !matches!(
            self.parts().0,
            "bool" | "int" | "uint" | "double" | "string" | "bytes" | "list" | "map" | "type"
        )
    }

    /// Returns the type that covers both, if a value of one may stand for the other.
    pub fn join(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Dyn, _) | (_, Self::Dyn) => Some(Self::Dyn),
            (Self::Unknown, known) | (known, Self::Unknown) => Some(known.clone()),
            (Self::Named("null", _), with) | (with, Self::Named("null", _)) => {
                with.is_nullable().then(|| self.clone())
            }
            (Self::Named("type", _), Self::Named("type", _)) => Some(other.clone()),
            _ => self.combine(other, Self::join),
        }
    }

    /// Returns the common type if the two are equal apart from their unknown parts.
    pub fn same(&self, other: &Self) -> Option<Self> {
        match (self, other) {
            (Self::Unknown, known) | (known, Self::Unknown) => Some(known.clone()),
            (Self::Dyn, Self::Dyn) => Some(Self::Dyn),
            _ => self.combine(other, Self::same),
        }
    }

    fn combine(&self, other: &Self, each: fn(&Self, &Self) -> Option<Self>) -> Option<Self> {
        match (self, other) {
            (Self::Object { schema: a, .. }, Self::Object { schema: b, .. }) => {
                ptr::eq(*a, *b).then(|| self.clone())
            }
            (Self::Named(name, a), Self::Named(other, b)) if name == other => {
                let parameters = a.iter().zip(b).map(|(a, b)| each(a, b));
                Some(Self::generic(name, parameters.collect::<Option<_>>()?))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (name, []) => f.write_str(name),
            (name, parameters) => write!(f, "{name}{}", tuple(parameters)),
        }
    }
}

/// Formats types as `(int, string)`.
pub(super) fn tuple(types: &[Type<'_>]) -> String {
    let names: Vec<_> = types.iter().map(Type::to_string).collect();
    format!("({})", names.join(", "))
}
