//! Schema-guided walks over objects: listing, checking, merging and removing fields.
//!
//! Source: the merge strategy section of "Server-Side Apply" in the Kubernetes documentation; the behaviour
//! at the edges (empty containers, order of merged lists) is that of the structured-merge-diff library
//! Kubernetes uses.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::set::{FieldSet, extend_path, field_edge, key_edge, print_edge, push_json};
use super::topology::{ANY, List, Node, Shape};

/// The most faults that are reported of one configuration.
const MAX_FAULTS: usize = 100;

/// The edge of a list item.
pub(super) fn item_edge(list: List<'_>, item: &Value) -> Result<String, String> {
    match list.keys() {
        Some(keys) => {
            let Some(object) = item.as_object() else {
                return Err("associative list with keys may not have non-map elements".into());
            };
            let present = keys
                .iter()
                .filter_map(|(name, default)| Some((*name, object.get(*name).or(default.as_ref())?)));
            let edge = key_edge(present);
            if edge == "k:{}" {
                let names: Vec<_> = keys.iter().map(|key| format!("{:?}", key.0)).collect();
                return Err(format!(
                    "associative list with keys has an element that omits all key fields [{}] (and doesn't have \
                     default values for any key fields)",
                    names.join(" ")
                ));
            }
            Ok(edge)
        }
        None => match item {
            Value::Object(_) => Err("associative list without keys has an element that's a map type".into()),
            Value::Array(_) => Err("not supported: associative list with lists as elements".into()),
            Value::Null => Err("associative list without keys has an element that's an explicit null".into()),
            scalar => {
                let mut edge = String::from("v:");
                push_json(&mut edge, scalar);
                Ok(edge)
            }
        },
    }
}

/// The edges of all items; `None`: some item has none, so the list is taken as a whole.
pub(super) fn item_edges(list: List<'_>, items: &[Value]) -> Option<Vec<String>> {
    items.iter().map(|item| item_edge(list, item).ok()).collect()
}

/// The first index of each edge.
fn positions(edges: &[String]) -> HashMap<&str, usize> {
    let last_first = edges.iter().enumerate().rev();
    last_first.map(|(at, edge)| (edge.as_str(), at)).collect()
}

/// Every field and item mentioned in `value`.
pub(super) fn field_set(value: &Value, shape: Shape<'_>) -> FieldSet {
    let mut set = FieldSet::default();
    match (shape.node(value), value) {
        (Node::Object, Value::Object(object)) => {
            for (name, value) in object {
                let (shape, is_declared) = shape.member(name);
                let mut child = field_set(value, shape);
                let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                child.member |= empty || !is_declared;
                set.push(field_edge(name), child);
            }
        }
        (Node::Items(list), Value::Array(items)) => {
            for item in items {
                if let Ok(edge) = item_edge(list, item) {
                    let mut child = field_set(item, list.items);
                    child.member = true;
                    set.children.insert(edge, child);
                }
            }
        }
        (Node::Leaf, _) => set.member = true,
        _ => {}
    }
    set
}

/// Merges the configuration `new` into `old`.
pub(super) fn merge(old: Option<&Value>, new: &Value, shape: Shape<'_>) -> Value {
    match (shape.node(new), old, new) {
        (_, Some(old), Value::Null) if shape.ignores_null(old) => old.clone(),
        (Node::Object, Some(Value::Object(old)), Value::Object(new)) => {
            let kept = old
                .iter()
                .filter(|(name, _)| !new.contains_key(*name))
                .map(|(name, value)| (name.clone(), value.clone()));
            let applied = new
                .iter()
                .map(|(name, value)| (name.clone(), merge(old.get(name), value, shape.member(name).0)));
            kept.chain(applied).collect()
        }
        (Node::Items(list), Some(Value::Array(old)), Value::Array(new)) => merge_items(old, new, list),
        _ => new.clone(),
    }
}

/// Merges list items in the order of `new`. The other items of `old` keep their relative positions.
fn merge_items(old: &[Value], new: &[Value], list: List<'_>) -> Value {
    let (Some(old_edges), Some(new_edges)) = (item_edges(list, old), item_edges(list, new)) else {
        return Value::Array(new.to_vec());
    };
    let in_old = positions(&old_edges);
    let in_new = positions(&new_edges);
    let mut shared = new_edges.iter().filter(|edge| in_old.contains_key(edge.as_str()));
    let mut next_shared = shared.next();
    let mut merged = Vec::with_capacity(old.len().max(new.len()));
    let mut left = 0;
    let mut right = 0;
    while left < old.len() || right < new.len() {
        if left < old.len() && right < new.len() {
            let edge = &old_edges[left];
            if *edge == new_edges[right] {
                merged.push(merge(Some(&old[left]), &new[right], list.items));
                left += 1;
                right += 1;
                next_shared = shared.next();
                continue;
            }
            if in_new.contains_key(edge.as_str()) && next_shared.is_some_and(|next| next != edge) {
                // The item comes later in `new`, and is added at that position.
                left += 1;
                continue;
            }
        }
        if left < old.len() && !in_new.contains_key(old_edges[left].as_str()) {
            merged.push(old[left].clone());
            left += 1;
            continue;
        }
        if right < new.len() {
            let edge = &new_edges[right];
            merged.push(merge(
                in_old.get(edge.as_str()).map(|at| &old[*at]),
                &new[right],
                list.items,
            ));
            if next_shared == Some(edge) {
                next_shared = shared.next();
            }
            right += 1;
        } else {
            // The old item duplicates a key of `new`, whose item replaces it.
            left += 1;
        }
    }
    Value::Array(merged)
}

/// The treatment of a member that [`remove`] leaves empty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyMember {
    /// The member becomes null, and so still counts as a field of its parent.
    Null,
    Removed,
}

/// `value` without the members and items in `doomed`; `None`: nothing is left.
pub(super) fn remove(
    value: &Value,
    doomed: &FieldSet,
    shape: Shape<'_>,
    emptied: EmptyMember,
) -> Option<Value> {
    match (shape.node(value), value) {
        (Node::Object, Value::Object(object)) => {
            let mut left = Map::new();
            for (name, value) in object {
                let kept = match doomed.children.get(&field_edge(name)) {
                    None => Some(value.clone()),
                    Some(below) if below.member => None,
                    Some(below) => remove(value, below, shape.member(name).0, emptied)
                        .or((emptied == EmptyMember::Null).then_some(Value::Null)),
                };
                if let Some(kept) = kept {
                    left.insert(name.clone(), kept);
                }
            }
            (!left.is_empty()).then_some(Value::Object(left))
        }
        (Node::Items(list), Value::Array(items)) => {
            let mut left = Vec::with_capacity(items.len());
            for item in items {
                match item_edge(list, item)
                    .ok()
                    .and_then(|edge| doomed.children.get(&edge))
                {
                    None => left.push(item.clone()),
                    Some(below) if below.member => {}
                    Some(below) => left.extend(remove(item, below, list.items, emptied)),
                }
            }
            (!left.is_empty()).then_some(Value::Array(left))
        }
        _ => Some(value.clone()),
    }
}

/// Adds every named field on the set's paths as a member: the owner of `.spec.a.b` also holds `.spec.a`.
pub(super) fn with_named_fields(set: &FieldSet, shape: Shape<'_>) -> FieldSet {
    let mut result = FieldSet {
        member: set.member,
        ..FieldSet::default()
    };
    for (edge, child) in &set.children {
        let (below, named) = match (shape.items(), edge.strip_prefix("f:")) {
            (Some(items), _) => (items, false),
            (None, Some(name)) => shape.member(name),
            _ => (ANY, false),
        };
        let mut child = with_named_fields(child, below);
        child.member |= named;
        result.children.insert(edge.clone(), child);
    }
    result
}

/// Returns the errors in an apply configuration: undeclared fields, wrong types, and list items that are
/// duplicated or lack a key.
pub(super) fn faults(value: &Value, shape: Shape<'_>) -> Vec<String> {
    let mut faults = Vec::new();
    find_faults(value, shape, "", &mut faults);
    faults
}

fn find_faults(value: &Value, shape: Shape<'_>, at: &str, faults: &mut Vec<String>) {
    if let Some(expected) = shape.mismatch(value) {
        faults.push(format!("{at}: expected {expected}, got {value}"));
        return;
    }
    let node = shape.node(value);
    if matches!((shape, node), (Shape::Custom(_), Node::Leaf)) {
        return;
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        match shape.member(name) {
            _ if faults.len() >= MAX_FAULTS => return,
            (_, false) if shape.is_closed() => {
                faults.push(format!("{at}.{name}: field not declared in schema"))
            }
            (below, _) => find_faults(value, below, &extend_path(at, &format!(".{name}")), faults),
        }
    }
    let mut seen = HashSet::new();
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        let step = match node {
            _ if faults.len() >= MAX_FAULTS => return,
            Node::Items(list) => {
                match item_edge(list, item).map(|edge| (print_edge(&edge), seen.insert(edge))) {
                    Ok((step, true)) => Ok(step),
                    Ok((step, false)) => Err(format!("duplicate entries for key {step}")),
                    Err(fault) => Err(format!("element {index}: {fault}")),
                }
            }
            _ => Ok(format!("[{index}]")),
        };
        match step {
            Ok(step) => find_faults(
                item,
                shape.items().unwrap_or(ANY),
                &extend_path(at, &step),
                faults,
            ),
            Err(fault) => faults.push(format!("{at}: {fault}")),
        }
    }
}
