//! The values of Kubernetes' own CEL types.

use std::any::Any;

use cel::ExecutionError;
use cel::common::types::{Kind, Type};
use cel::common::value::{CowVal, StaticVal, Val};
use skiff_formats::quantity::Quantity;

use super::urls::Url;
use crate::value::{Outcome, no_overload};

static URL: Type = Type::simple_type(Kind::Opaque, "kubernetes.URL");
static QUANTITY: Type = Type::simple_type(Kind::Opaque, "kubernetes.Quantity");
static SEMVER: Type = Type::simple_type(Kind::Opaque, "kubernetes.Semver");
static ERROR: Type = Type::simple_type(Kind::Error, "error");
static FORMAT: Type = Type::simple_type(Kind::Opaque, "kubernetes.NamedFormat");

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Opaque {
    Url(Url),
    Quantity(Quantity),
    /// A version without its build metadata, which comparisons ignore.
    Semver(semver::Version),
    Format(&'static str),
    /// The error of a policy's variable, raised when the variable is read.
    Error(String),
}

impl Opaque {
    pub(super) fn downcast<'b>(value: &'b (dyn Val + '_)) -> Result<&'b Self, ExecutionError> {
        value
            .as_any()
            .and_then(|any| any.downcast_ref())
            .ok_or_else(no_overload)
    }

    pub(super) fn into_value<'b, 'v>(self) -> Outcome<'b, 'v> {
        Ok(CowVal::owned(self))
    }
}

/// The bytes of text that an opaque value holds.
pub(crate) fn length(value: &dyn Val) -> usize {
    match value.as_any().and_then(|any| any.downcast_ref()) {
        Some(Opaque::Url(url)) => url.length(),
        Some(Opaque::Semver(version)) => version.pre.len(),
        _ => 0,
    }
}

impl Val for Opaque {
    fn get_type(&self) -> &Type {
        match self {
            Self::Url(_) => &URL,
            Self::Quantity(_) => &QUANTITY,
            Self::Semver(_) => &SEMVER,
            Self::Format(_) => &FORMAT,
            Self::Error(_) => &ERROR,
        }
    }

    fn cel_type() -> &'static Type {
        &ERROR
    }

    fn equals(&self, other: &dyn Val) -> bool {
        Self::downcast(other).is_ok_and(|other| self == other)
    }

    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v>
    where
        Self: 'v,
    {
        Box::new(self.clone())
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

impl StaticVal for Opaque {}
