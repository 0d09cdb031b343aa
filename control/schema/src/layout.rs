//! One handle for the two kinds of schema: the published types of built-in kinds, and the structural schemas
//! of custom ones.

use std::sync::Arc;

use serde_json::Value;

use crate::{PatchError, StrictError, Type, lookup, structural::Structural};

/// The schema that a served resource owns.
#[derive(Clone, Debug)]
pub enum Schema {
    /// A built-in kind; `None` if it has no published type.
    BuiltIn(Option<Type>),
    /// A version of a custom resource.
    Custom(Arc<Structural>),
}

impl Schema {
    /// The published schema of a built-in kind.
    pub fn built_in(api_version: &str, kind: &str) -> Self {
        Self::BuiltIn(lookup(api_version, kind))
    }

    /// The published type of a built-in kind.
    pub fn ty(&self) -> Option<Type> {
        match self {
            Self::BuiltIn(ty) => *ty,
            Self::Custom(_) => None,
        }
    }

    /// The schema for decoding and server-side apply.
    pub fn layout(&self) -> Option<Layout<'_>> {
        match self {
            Self::BuiltIn(ty) => ty.map(Layout::BuiltIn),
            Self::Custom(schema) => Some(Layout::Custom(schema)),
        }
    }
}

/// A borrowed [`Schema`].
#[derive(Clone, Copy, Debug)]
pub enum Layout<'a> {
    /// A published type.
    BuiltIn(Type),
    /// A structural schema.
    Custom(&'a Structural),
}

impl From<Type> for Layout<'_> {
    fn from(ty: Type) -> Self {
        Self::BuiltIn(ty)
    }
}

impl Layout<'_> {
    /// Parses an object; see [`decode`](crate::decode()).
    ///
    /// # Errors
    /// `BadRequest` for malformed JSON and for wrong types in a built-in kind or in metadata.
    pub fn decode(self, json: &[u8]) -> Result<(Value, Vec<StrictError>), PatchError> {
        match self {
            Self::BuiltIn(ty) => crate::decode(json, Some(ty)),
            Self::Custom(schema) => {
                let (mut object, mut problems) = crate::decode(json, None)?;
                problems.extend(schema.prune(&mut object)?);
                Ok((object, problems))
            }
        }
    }

    /// Decodes an object that is already parsed; see [`prune`](crate::prune()).
    ///
    /// # Errors
    /// As [`decode`](Self::decode).
    pub fn prune(self, object: &mut Value) -> Result<Vec<StrictError>, PatchError> {
        match self {
            Self::BuiltIn(ty) => crate::prune(object, ty),
            Self::Custom(schema) => schema.prune(object),
        }
    }

    /// Prunes the configuration of a server-side apply. The configuration of a built-in kind stays as sent,
    /// because its nulls and its spelling of quantities decide ownership and conflicts.
    ///
    /// # Errors
    /// As [`decode`](Self::decode).
    pub fn prune_applied(self, object: &mut Value) -> Result<Vec<StrictError>, PatchError> {
        match self {
            Self::BuiltIn(_) => Ok(Vec::new()),
            Self::Custom(schema) => schema.prune_applied(object),
        }
    }
}
