//! Canonical form on the write path.

use serde_json::Value;
use skiff_resources::{FieldError, Part, Resource};
use skiff_schema::Type;

use super::{RequestContext, meta};

fn type_of(object: &Value) -> Option<Type> {
    skiff_schema::lookup(meta::text(object, "apiVersion"), meta::text(object, "kind"))
}

/// Puts an object in the stored shape into canonical form. Kinds without a built-in type are left alone.
///
/// A write calls it twice: before the defaults, which must see a zero as unset, and after admission and the
/// strategy, which add fields.
pub(super) fn normalize(object: &mut Value) {
    if let Some(ty) = type_of(object) {
        skiff_schema::canonicalize(object, ty);
    }
}

/// Returns the errors that [`normalize`] would hide, except for those that come from a stored object.
pub(super) fn empty_list_errors(
    ctx: &RequestContext,
    resource: &Resource,
    part: Part,
    new: &Value,
    stored: &Value,
) -> Vec<FieldError> {
    let mut errors = resource.empty_list_errors(part, new);
    if !errors.is_empty() {
        let known = resource.empty_list_errors(part, stored);
        errors.retain(|error| !ctx.is_controller() && !known.contains(error));
    }
    errors
}
