//! Fills the lists of an object.
//!
//! The size of an object stays the sum of its lists' sizes: of two nested lists, the inner one is long in one
//! item of the outer one, and has one item in the copies.

use serde_json::{Value, json};
use skiff_schema::Container;

use crate::{
    lists::{Dimension, List, Step, rule_at, rules, template},
    rules::{FIRST_INDEX, fill, name},
};

/// Adds as many items to each list as its size says. `all` has the lists of the object's kind.
pub(crate) fn grow(object: &mut Value, sizes: &[(&List, usize)], all: &[List]) {
    let mut wanted: Vec<(List, usize)> = Vec::new();
    // An enclosing item that refers to another needs that one too.
    let encloses = |outer: &&List| sizes.iter().any(|(list, _)| list.is_within(&outer.name));
    let enclosing = all
        .iter()
        .filter(encloses)
        .filter(|outer| outer.referenced(all).is_some());
    for (list, size) in enclosing.map(|outer| (outer, 1)).chain(sizes.iter().copied()) {
        for list in list.referenced(all).into_iter().chain([list.clone()]) {
            let is_same = |other: &List| other.name == list.name && other.item == list.item;
            match wanted.iter_mut().find(|(other, _)| is_same(other)) {
                Some((_, known)) => *known = size.max(*known),
                None => wanted.push((list, size)),
            }
        }
    }
    wanted.sort_by_key(|(list, _)| list.steps.len());
    let (lengths, counts): (Vec<_>, Vec<_>) = wanted
        .iter()
        .partition(|(list, _)| list.dimension == Dimension::Length);
    for (list, _) in &counts {
        let items = descend(object, list, all);
        let first = generate(items, list, FIRST_INDEX..=FIRST_INDEX);
        insert(items, first, usize::MAX);
    }
    for (list, size) in &counts {
        let items = descend(object, list, all);
        let others = generate(items, list, 1..=size - 1);
        insert(items, others, 0);
    }
    for (list, size) in lengths {
        let items = descend(object, list, all);
        let long = generate(items, list, *size..=*size);
        insert(items, long, 0);
    }
}

fn insert(container: &mut Value, new: Vec<Value>, position: usize) {
    match container {
        Value::Array(items) => {
            let position = position.min(items.len());
            items.splice(position..position, new);
        }
        map => new.into_iter().for_each(|entry| overlay(map, entry)),
    }
}

fn overlay(object: &mut Value, fields: Value) {
    match (object, fields) {
        (Value::Object(object), Value::Object(fields)) => object.extend(fields),
        (object, fields) => panic!("cannot add {fields} to {object}; give the list a rule in rules.json"),
    }
}

/// Returns new items. If the list has objects, they are copied in turn, and get the template's fields that
/// differ from item to item.
fn generate(existing: &Value, list: &List, indexes: std::ops::RangeInclusive<usize>) -> Vec<Value> {
    if let Some(item) = &list.item {
        return indexes.map(|index| fill(item, index)).collect();
    }
    let template = template(&list.steps);
    let (Value::Array(originals), Value::Object(fields)) = (existing, &template) else {
        return indexes.map(|index| fill(&template, index)).collect();
    };
    if originals.is_empty() {
        return indexes.map(|index| fill(&template, index)).collect();
    }
    let varying = fields.clone().into_iter();
    let varying: Value = varying
        .filter(|(_, value)| fill(value, 1) != fill(value, 2))
        .collect();
    let renamed = rules(&list.steps).find_map(|rule| rule.rename.as_deref());
    let copy = |(index, original): (usize, &Value)| {
        let mut item = original.clone();
        overlay(&mut item, fill(&varying, index));
        if let Some(fields) = renamed {
            rename(&mut item, fields, &name(index));
        }
        item
    };
    indexes.zip(originals.iter().rev().cycle()).map(copy).collect()
}

fn rename(value: &mut Value, names: &[String], suffix: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, names, suffix)),
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(text) if names.contains(key) => text.push_str(suffix),
                    other => rename(other, names, suffix),
                }
            }
        }
        _ => {}
    }
}

/// Returns the list within the object, and creates what is missing on the way.
fn descend<'a>(object: &'a mut Value, list: &List, all: &[List]) -> &'a mut Value {
    let steps = &list.steps;
    let mut value = object;
    for (depth, step) in steps.iter().enumerate() {
        for end in depth..steps.len() {
            if let Some(Value::Object(needed)) = rule_at(&steps[depth..=end]).and_then(|r| r.with.as_ref()) {
                for (field, content) in needed {
                    if !value[field].is_object() {
                        value[field] = content.clone();
                    }
                }
            }
        }
        value = &mut value[step.field];
        if value.is_null() {
            *value = match step.container {
                Container::List => json!([]),
                Container::Single | Container::Map => json!({}),
            };
        }
        if step.container == Container::List && depth + 1 < steps.len() {
            let items = value.as_array_mut().expect("the sample follows the schema");
            value = choose_item(items, &steps[..=depth], &steps[depth + 1], all);
        }
    }
    value
}

/// Returns the item of the list at `steps` in which to follow the step `next`.
fn choose_item<'a>(items: &'a mut Vec<Value>, steps: &[Step], next: &Step, all: &[List]) -> &'a mut Value {
    let variant = rule_at(std::slice::from_ref(next)).and_then(|rule| rule.variant.as_ref());
    let fits = |item: &Value| variant.is_none() || !item[next.field].is_null();
    if !items.iter().any(fits) {
        let is_this_list = |list: &&List| list.steps == steps && list.dimension == Dimension::Items;
        let own = all.iter().find(is_this_list).and_then(|list| list.item.as_ref());
        let usual = template(steps);
        items.push(fill(variant.or(own).unwrap_or(&usual), FIRST_INDEX + 1));
    }
    items
        .iter_mut()
        .rfind(|item| fits(item))
        .expect("the item was added")
}

/// Returns the length of the longest list at the end of the steps.
pub(crate) fn longest(value: &Value, steps: &[Step]) -> usize {
    match (steps.split_first(), value) {
        (None, Value::Array(items)) => items.len(),
        (None, Value::Object(entries)) => entries.len(),
        (Some(_), Value::Array(items)) => items.iter().map(|item| longest(item, steps)).max().unwrap_or(0),
        (Some((step, rest)), Value::Object(_)) => longest(&value[step.field], rest),
        _ => 0,
    }
}
