//! Kinds that are never stored: access reviews, token reviews and bindings.

use crate::Strategy;

/// A request in the form of an object.
pub(crate) struct VirtualKind;

impl Strategy for VirtualKind {}
