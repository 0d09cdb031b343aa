//! Merges an apply configuration into an object without field ownership, as a MutatingAdmissionPolicy does.

use std::collections::HashMap;

use serde_json::Value;

use super::{
    topology::{Node, Shape},
    walk,
};
use crate::{Layout, PatchError};

/// Merges `configuration` into `object` by the rules of server-side apply. Leaves `managedFields` as they
/// are.
///
/// # Errors
/// `Schema` if the configuration does not fit the schema; `BadRequest` if it would replace an atomic list,
/// map or struct, which would drop the values that it does not name.
pub fn merge_configuration(
    object: &Value,
    configuration: &Value,
    layout: Layout<'_>,
) -> Result<Value, PatchError> {
    let shape = Shape::from(layout);
    if !configuration.is_object() {
        return Err(PatchError::BadRequest("must be an Object".into()));
    }
    super::check(configuration, shape)?;
    if let Some(path) = replaced_atomic(object, configuration, shape) {
        return Err(PatchError::BadRequest(format!(
            "may not mutate atomic arrays, maps or structs: {path}"
        )));
    }
    Ok(walk::merge(Some(object), configuration, shape))
}

/// The path of the first atomic value in `old` that `new` replaces.
fn replaced_atomic(old: &Value, new: &Value, shape: Shape<'_>) -> Option<String> {
    match (shape.node(new), old, new) {
        (Node::Object, Value::Object(old), Value::Object(new)) => new.iter().find_map(|(name, new)| {
            let path = replaced_atomic(old.get(name)?, new, shape.member(name).0)?;
            Some(format!(".{name}{path}"))
        }),
        (Node::Items(list), Value::Array(old), Value::Array(new)) => {
            let old: HashMap<_, _> = old
                .iter()
                .filter_map(|item| Some((walk::item_edge(list, item).ok()?, item)))
                .collect();
            new.iter().enumerate().find_map(|(index, new)| {
                let path = replaced_atomic(old.get(&walk::item_edge(list, new).ok()?)?, new, list.items)?;
                Some(format!("[{index}]{path}"))
            })
        }
        (Node::Leaf, Value::Array(items), _) if !items.is_empty() && old != new => Some(String::new()),
        (Node::Leaf, Value::Object(entries), _) if !entries.is_empty() && old != new => Some(String::new()),
        _ => None,
    }
}
