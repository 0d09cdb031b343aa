//! Schema-guided walks over objects: listing, comparing, merging and removing fields.
//!
//! Source: the merge strategy section of "Server-Side Apply" in the Kubernetes documentation; the behaviour at the
//! edges (empty containers, order of merged lists) is that of the structured-merge-diff library Kubernetes uses.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::set::{FieldSet, extend_path, field_edge, key_edge, print_edge, push_json};
use super::topology::{ANY, Field, List, Node, Shape};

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
fn item_edges(list: List<'_>, items: &[Value]) -> Option<Vec<String>> {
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
                let (shape, field) = shape.member(name);
                let mut child = field_set(value, shape);
                let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                child.member |= empty || field.is_none();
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

/// The difference between two values.
#[derive(Default)]
pub(super) struct Delta {
    /// Added or modified.
    pub(super) changed: FieldSet,
    pub(super) removed: FieldSet,
}

/// Returns the `fieldsV1` of the creator of these members. Equals [`compare`] with an empty object, without
/// intermediate sets.
pub(super) fn made<'a>(
    members: impl Iterator<Item = (&'a String, &'a Value)>,
    shape: Shape<'_>,
) -> Map<String, Value> {
    let mut made = Map::new();
    for (name, value) in members {
        let (shape, field) = shape.member(name);
        if let Some(below) = made_value(value, shape, field) {
            made.insert(field_edge(name), below);
        }
    }
    made
}

fn made_value(value: &Value, shape: Shape<'_>, field: Option<Field>) -> Option<Value> {
    let below = match (shape.node(value), value) {
        (_, Value::Null) => return None,
        (Node::Object, Value::Object(object)) if !object.is_empty() => Some(made(object.iter(), shape)),
        (Node::Items(list), Value::Array(items)) if !items.is_empty() => made_items(items, list),
        _ => None,
    };
    let is_owned = below.is_none() || !field.is_some_and(|field| field.is_always_there);
    let mut below = below.unwrap_or_default();
    if is_owned && !below.is_empty() {
        below.insert(".".into(), Value::Object(Map::new()));
    }
    (is_owned || !below.is_empty()).then_some(Value::Object(below))
}

/// `None`: the list is owned as a whole.
fn made_items(items: &[Value], list: List<'_>) -> Option<Map<String, Value>> {
    let mut made = Map::new();
    for (edge, item) in item_edges(list, items)?.into_iter().zip(items) {
        // Of those with the same key the first one counts.
        if !made.contains_key(&edge)
            && let Some(below) = made_value(item, list.items, None)
        {
            made.insert(edge, below);
        }
    }
    Some(made)
}

/// Compares `old` with `new`.
pub(super) fn compare(old: Option<&Value>, new: Option<&Value>, shape: Shape<'_>) -> Delta {
    let mut delta = compare_node(old, new, shape, None);
    delta.changed.member = false;
    delta.removed.member = false;
    delta
}

fn compare_node(old: Option<&Value>, new: Option<&Value>, shape: Shape<'_>, field: Option<Field>) -> Delta {
    let (old, new) = (
        old.filter(|value| !value.is_null()),
        new.filter(|value| !value.is_null()),
    );
    let mut delta = Delta::default();
    // Most of an object is unchanged, which a plain comparison detects far faster.
    let Some(some) = new.or(old).filter(|_| old != new) else {
        return delta;
    };
    let descended = match shape.node(some) {
        Node::Leaf => false,
        Node::Object => compare_objects(old, new, shape, &mut delta),
        Node::Items(list) => compare_items(old, new, list, &mut delta),
    };
    let kept = descended && field.is_some_and(|field| field.is_always_there);
    match (old, new) {
        (None, _) => delta.changed.member = !kept,
        (_, None) => delta.removed.member = !kept,
        _ => delta.changed.member = !descended,
    }
    delta
}

/// `false`: nothing to descend into; the value counts as a leaf (that keeps "empty" apart from "not there").
fn compare_objects(old: Option<&Value>, new: Option<&Value>, shape: Shape<'_>, delta: &mut Delta) -> bool {
    let nothing = Map::new();
    let (Some(old), Some(new)) = (as_map(old, &nothing), as_map(new, &nothing)) else {
        return false;
    };
    if old.is_empty() && new.is_empty() {
        return false;
    }
    let mut visit = |name: &String, old: Option<&Value>, new: Option<&Value>| {
        let (shape, field) = shape.member(name);
        let below = compare_node(old, new, shape, field);
        if !below.changed.is_empty() {
            delta.changed.push(field_edge(name), below.changed);
        }
        if !below.removed.is_empty() {
            delta.removed.push(field_edge(name), below.removed);
        }
    };
    for (name, value) in old {
        visit(name, Some(value), new.get(name));
    }
    for (name, value) in new.iter().filter(|(name, _)| !old.contains_key(*name)) {
        visit(name, None, Some(value));
    }
    true
}

fn as_map<'a>(value: Option<&'a Value>, nothing: &'a Map<String, Value>) -> Option<&'a Map<String, Value>> {
    value.map_or(Some(nothing), Value::as_object)
}

fn as_list(value: Option<&Value>) -> Option<&[Value]> {
    value.map_or(Some(&[]), |value| value.as_array().map(Vec::as_slice))
}

fn compare_items(old: Option<&Value>, new: Option<&Value>, list: List<'_>, delta: &mut Delta) -> bool {
    let (Some(old), Some(new)) = (as_list(old), as_list(new)) else {
        return false;
    };
    if old.is_empty() && new.is_empty() {
        return false;
    }
    let (Some(old_edges), Some(new_edges)) = (item_edges(list, old), item_edges(list, new)) else {
        return false;
    };
    let mut visit = |edge: &str, old: Option<&Value>, new: Option<&Value>| {
        let below = compare_node(old, new, list.items, None);
        if !below.changed.is_empty() {
            delta.changed.push(edge.to_owned(), below.changed);
        }
        if !below.removed.is_empty() {
            delta.removed.push(edge.to_owned(), below.removed);
        }
    };
    let (in_old, in_new) = (positions(&old_edges), positions(&new_edges));
    for (edge, at) in &in_old {
        visit(edge, Some(&old[*at]), in_new.get(edge).map(|at| &new[*at]));
    }
    for (edge, at) in in_new.iter().filter(|(edge, _)| !in_old.contains_key(*edge)) {
        visit(edge, None, Some(&new[*at]));
    }
    true
}

/// Merges the configuration `new` into `old`. Nothing is removed but what `new` sets to null.
pub(super) fn merge(old: Option<&Value>, new: Option<&Value>, shape: Shape<'_>) -> Option<Value> {
    let Some(new) = new else { return old.cloned() };
    match (shape.node(new), old, new) {
        (_, Some(old), Value::Null) if shape.ignores_null(old) => Some(old.clone()),
        (_, _, Value::Null) => shape.keeps_null().then_some(Value::Null),
        (Node::Object, Some(Value::Object(old)), Value::Object(new)) => {
            let mut merged = Map::new();
            for (name, value) in old {
                let (shape, _) = shape.member(name);
                if let Some(value) = merge(Some(value), new.get(name), shape) {
                    merged.insert(name.clone(), value);
                }
            }
            for (name, value) in new.iter().filter(|(name, _)| !old.contains_key(*name)) {
                if let Some(value) = merge(None, Some(value), shape.member(name).0) {
                    merged.insert(name.clone(), value);
                }
            }
            Some(Value::Object(merged))
        }
        (Node::Object, None, Value::Object(new)) => {
            let members = new.iter().filter_map(|(name, value)| {
                merge(None, Some(value), shape.member(name).0).map(|value| (name.clone(), value))
            });
            Some(Value::Object(members.collect()))
        }
        (Node::Items(list), Some(Value::Array(old)), Value::Array(new)) => Some(merge_items(old, new, list)),
        (Node::Items(list), None, Value::Array(new)) => Some(Value::Array(
            new.iter()
                .filter_map(|item| merge(None, Some(item), list.items))
                .collect(),
        )),
        _ => Some(new.clone()),
    }
}

/// Merges list items in the order of `new`. The other items of `old` keep their relative positions.
fn merge_items(old: &[Value], new: &[Value], list: List<'_>) -> Value {
    let (Some(old_edges), Some(new_edges)) = (item_edges(list, old), item_edges(list, new)) else {
        return Value::Array(new.to_vec());
    };
    let (in_old, in_new) = (positions(&old_edges), positions(&new_edges));
    let mut shared = new_edges.iter().filter(|edge| in_old.contains_key(edge.as_str()));
    let mut next_shared = shared.next();
    let mut merged = Vec::with_capacity(old.len().max(new.len()));
    let (mut left, mut right) = (0, 0);
    while left < old.len() || right < new.len() {
        if left < old.len() && right < new.len() {
            let edge = &old_edges[left];
            if *edge == new_edges[right] {
                merged.extend(merge(Some(&old[left]), Some(&new[right]), list.items));
                left += 1;
                right += 1;
                next_shared = shared.next();
                continue;
            }
            if in_new.contains_key(edge.as_str()) && next_shared.is_some_and(|next| next != edge) {
                // In `new`, but later: it is added at that position.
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
            merged.extend(merge(
                in_old.get(edge.as_str()).map(|at| &old[*at]),
                Some(&new[right]),
                list.items,
            ));
            if next_shared == Some(edge) {
                next_shared = shared.next();
            }
            right += 1;
        } else {
            // A duplicate of a key in `new`, which replaces it.
            left += 1;
        }
    }
    Value::Array(merged)
}

/// The fate of a member that [`remove`] empties.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Emptied {
    /// It becomes null, and so still counts as a field of its parent.
    Null,
    Removed,
}

/// `value` without the members and items in `doomed`; `None`: nothing is left.
pub(super) fn remove(value: &Value, doomed: &FieldSet, shape: Shape<'_>, emptied: Emptied) -> Option<Value> {
    match (shape.node(value), value) {
        (Node::Object, Value::Object(object)) => {
            let mut left = Map::new();
            for (name, value) in object {
                let kept = match doomed.children.get(&field_edge(name)) {
                    None => Some(value.clone()),
                    Some(below) if below.member => None,
                    Some(below) => remove(value, below, shape.member(name).0, emptied)
                        .or((emptied == Emptied::Null).then_some(Value::Null)),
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
            (None, Some(name)) => {
                let (below, field) = shape.member(name);
                (below, field.is_some())
            }
            _ => (ANY, false),
        };
        let mut child = with_named_fields(child, below);
        child.member |= named;
        result.children.insert(edge.clone(), child);
    }
    result
}

/// Returns the errors in an apply configuration: undeclared fields, and list items that are duplicated or lack a key.
pub(super) fn faults(value: &Value, shape: Shape<'_>) -> Vec<String> {
    fn walk(value: &Value, shape: Shape<'_>, at: &str, faults: &mut Vec<String>) {
        match (shape.node(value), value) {
            (_, Value::Null) => {}
            (Node::Object, Value::Object(object)) => {
                for (name, value) in object {
                    if faults.len() >= MAX_FAULTS {
                        return;
                    }
                    let (below, field) = shape.member(name);
                    if shape.is_closed() && field.is_none() {
                        faults.push(format!("{at}.{name}: field not declared in schema"));
                        continue;
                    }
                    walk(value, below, &extend_path(at, &format!(".{name}")), faults);
                }
            }
            (Node::Items(list), Value::Array(items)) => {
                let mut seen = HashMap::new();
                for (index, item) in items.iter().enumerate() {
                    if faults.len() >= MAX_FAULTS {
                        return;
                    }
                    match item_edge(list, item) {
                        Err(fault) => faults.push(format!("{at}: element {index}: {fault}")),
                        Ok(edge) => {
                            let printed = print_edge(&edge);
                            if seen.insert(edge, ()).is_some() {
                                faults.push(format!("{at}: duplicate entries for key {printed}"));
                                continue;
                            }
                            walk(item, list.items, &extend_path(at, &printed), faults);
                        }
                    }
                }
            }
            (Node::Object, other) => faults.push(format!("{at}: expected map, got {other}")),
            (Node::Items(_), other) => faults.push(format!("{at}: expected list, got {other}")),
            (Node::Leaf, _) => {}
        }
    }
    let mut faults_found = Vec::new();
    walk(value, shape, "", &mut faults_found);
    faults_found
}
