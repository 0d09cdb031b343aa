//! Support for the objects that earlier releases stored, and for the nodes that run 0.5.0.

mod node_fields;

use std::sync::Arc;

use serde_json::Value;
use skiff_formats::{json::text, quantity::Quantity};
use skiff_resources::Resource;
use skiff_store::Entry;

pub(crate) use self::node_fields::hand_over_node_fields;
use crate::status::Status;

/// Returns a stored object in canonical form, for comparison with an update. Release 0.1.0 stored objects as
/// they were sent, and only those are copied.
pub(crate) fn in_canonical_form(stored: &Arc<Value>) -> Arc<Value> {
    let mut object = stored.clone();
    if let Some(ty) = skiff_schema::lookup(text(stored, "apiVersion"), text(stored, "kind"))
        && !skiff_schema::is_canonical(stored, ty)
    {
        skiff_schema::canonicalize(Arc::make_mut(&mut object), ty);
    }
    object
}

/// Whether an entry's only fault is that it is too deep for a list or a watch event. Release 0.1.0 stored
/// such objects and served them by name.
pub(crate) fn is_readable_alone(resource: &Resource, entry: &Entry) -> bool {
    let ty = resource.schema.ty();
    resource.strategy.is_storage_form()
        && skiff_schema::verify(&entry.value, ty).is_err()
        && skiff_schema::verify_alone(&entry.value, ty).is_ok()
}

/// Whether two amounts of the resource `name` are the same pod overhead. Earlier releases stored bytes
/// rounded up.
pub(crate) fn is_same_overhead(name: &str, a: &Value, b: &Value) -> bool {
    let parse = |value| {
        let exact = Quantity::from_value(value).ok()?;
        Some(if name == "cpu" {
            exact
        } else {
            Quantity::units(exact.to_units())
        })
    };
    parse(a) == parse(b)
}

/// Refuses a restore by an agent of 0.5.0, which does not check the owner of a backup. The agent retries
/// after a conflict, so the restore goes on once it is upgraded.
///
/// Remove in the release after 0.6.0.
pub(crate) fn require_owner_check(node: &str, checks_owner: bool) -> Result<(), Status> {
    if checks_owner {
        return Ok(());
    }
    let message = format!("the agent of node {node} cannot tell whose a backup is; upgrade it");
    Err(Status::conflicting(message))
}
