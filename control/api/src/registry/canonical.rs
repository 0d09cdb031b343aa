//! Canonical form on the write path, and its effect on objects that release 0.1.0 stored as they were sent.

use std::sync::Arc;

use serde_json::Value;
use skiff_resources::{FieldError, Part, Resource};
use skiff_schema::Type;

use super::{RequestContext, meta};

const TEMPLATE: &str = "/spec/template";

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

/// Returns a stored object in canonical form, for comparison with an update. Copies only one that is not yet
/// in it.
pub(super) fn of(stored: &Arc<Value>) -> Arc<Value> {
    let mut object = stored.clone();
    if type_of(stored).is_some_and(|ty| !skiff_schema::is_canonical(stored, ty)) {
        normalize(Arc::make_mut(&mut object));
    }
    object
}

/// Keeps the stored form of a pod template that an update does not change. `old` is [`of`] `stored`.
///
/// The controllers of 0.1.0 compare the templates of a Deployment and its ReplicaSets literally. They may
/// still lead during an upgrade or after a rollback, and would start a rollout if only one of the two were
/// normalized.
pub(super) fn keep_stored_template(stored: &Arc<Value>, old: &Arc<Value>, new: &mut Value) {
    if !Arc::ptr_eq(stored, old)
        && let (Some(as_stored), Some(template)) = (stored.pointer(TEMPLATE), new.pointer_mut(TEMPLATE))
        && old.pointer(TEMPLATE) == Some(template)
    {
        template.clone_from(as_stored);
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
