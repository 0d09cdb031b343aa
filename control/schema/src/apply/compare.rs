//! Finds the fields that differ between two objects. A null is a value, and differs from an absent field.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::{
    set::{FieldSet, field_edge},
    topology::{List, Node, Shape},
    walk::item_edges,
};

/// The difference between two values.
#[derive(Default)]
pub(super) struct Delta {
    /// The fields that were added or modified.
    pub(super) changed: FieldSet,
    pub(super) removed: FieldSet,
}

impl Delta {
    fn push(&mut self, edge: impl Fn() -> String, below: Self) {
        for (set, below) in [
            (&mut self.changed, below.changed),
            (&mut self.removed, below.removed),
        ] {
            if !below.is_empty() {
                set.push(edge(), below);
            }
        }
    }
}

/// Returns the `fieldsV1` of the manager that creates these members. The result equals that of [`compare`]
/// with `zero`, but needs no intermediate sets.
pub(super) fn created_fields<'a>(
    members: impl Iterator<Item = (&'a String, &'a Value)>,
    zero: &Value,
    shape: Shape<'_>,
) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, value) in members {
        if let Some(below) = created_value_fields(value, zero.get(name), shape.member(name).0) {
            fields.insert(field_edge(name), below.into());
        }
    }
    fields
}

fn created_value_fields(value: &Value, zero: Option<&Value>, shape: Shape<'_>) -> Option<Map<String, Value>> {
    let mut below = match (shape.node(value), value) {
        _ if zero == Some(value) => return None,
        (Node::Object, Value::Object(object)) => {
            created_fields(object.iter(), zero.unwrap_or(&Value::Null), shape)
        }
        (Node::Items(list), Value::Array(items)) => created_item_fields(items, list),
        _ => Map::new(),
    };
    if zero.is_none() && !below.is_empty() {
        below.insert(".".into(), Map::new().into());
    }
    // A struct that only lacks members of its zero value has nothing to own.
    let is_struct = zero
        .and_then(Value::as_object)
        .is_some_and(|zero| !zero.is_empty())
        && (value.is_object() || value.is_null())
        && matches!(shape.node(value), Node::Object);
    (!is_struct || !below.is_empty()).then_some(below)
}

fn created_item_fields(items: &[Value], list: List<'_>) -> Map<String, Value> {
    let mut fields = Map::new();
    for (edge, item) in item_edges(list, items).into_iter().flatten().zip(items) {
        let below = if fields.contains_key(&edge) {
            None
        } else {
            created_value_fields(item, None, list.items)
        };
        fields.insert(edge, below.unwrap_or_default().into());
    }
    fields
}

/// Compares `old` with `new`.
pub(super) fn compare(old: Option<&Value>, new: Option<&Value>, shape: Shape<'_>) -> Delta {
    let mut delta = Delta::default();
    // Most of an object is unchanged, which a plain comparison detects far faster.
    if old == new {
        return delta;
    }
    let [before, after] = [old, new].map(|value| value.filter(|value| !value.is_null()));
    let descended = match after.or(before).map(|value| shape.node(value)) {
        Some(Node::Object) => compare_objects(before, after, shape, &mut delta),
        Some(Node::Items(list)) => compare_items(before, after, list, &mut delta),
        _ => false,
    };
    match (old, new) {
        (None, _) => delta.changed.member = true,
        (_, None) => delta.removed.member = true,
        _ => delta.changed.member = !descended,
    }
    delta
}

/// Adds the differences between the members of two objects to `delta`. Returns false if there is nothing to
/// descend into. The value then counts as a leaf, which keeps empty apart from absent.
fn compare_objects(old: Option<&Value>, new: Option<&Value>, shape: Shape<'_>, delta: &mut Delta) -> bool {
    let nothing = Map::new();
    let [Some(old), Some(new)] = [old, new].map(|value| value.map_or(Some(&nothing), Value::as_object))
    else {
        return false;
    };
    for name in old
        .keys()
        .chain(new.keys().filter(|name| !old.contains_key(*name)))
    {
        delta.push(
            || field_edge(name),
            compare(old.get(name), new.get(name), shape.member(name).0),
        );
    }
    !(old.is_empty() && new.is_empty())
}

fn compare_items(old: Option<&Value>, new: Option<&Value>, list: List<'_>, delta: &mut Delta) -> bool {
    let mut by_edge: HashMap<String, [Vec<&Value>; 2]> = HashMap::new();
    for (side, value) in [old, new].into_iter().enumerate() {
        let Some(value) = value else { continue };
        let Some((items, Some(edges))) = value.as_array().map(|items| (items, item_edges(list, items)))
        else {
            return false;
        };
        for (edge, item) in edges.into_iter().zip(items) {
            by_edge.entry(edge).or_default()[side].push(item);
        }
    }
    for (edge, [old, new]) in by_edge.iter().filter(|(_, [old, new])| old != new) {
        // Items that share a key are owned as one leaf.
        let [before, after] = [old, new].map(|items| (items.len() == 1).then(|| items[0]));
        let mut below = compare(before, after, list.items);
        below.changed.member |= new.len() > 1;
        below.removed.member |= old.len() > 1 && new.len() < 2;
        delta.push(|| edge.clone(), below);
    }
    !by_edge.is_empty()
}
