//! The rules of `rules.json`, which say how to fill each list with valid items.
//!
//! A rule's key is the name of a type and a path from it, as in `Volume.secret.items`, or a type alone. In
//! its templates, `$name`, `$ip`, `$ipv6` and `"$number"` differ from item to item, and `$long` is a long
//! text. A list without a rule gets names, and a map gets names with a short value.

use std::{collections::BTreeMap, sync::LazyLock};

use serde::Deserialize;
use serde_json::Value;

/// The index of the first item that a list gets. It stays last, where a search finds it late.
pub(crate) const FIRST_INDEX: usize = 59_999;
/// The bytes by which `$long` grows for each unit of size.
const BYTES_PER_UNIT: usize = 100;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rule {
    /// The template of a list's item, or of a map with one entry.
    pub(crate) item: Option<Value>,
    /// The template of an item whose length is grown.
    pub(crate) long: Option<Value>,
    /// The fields that the key's type needs before the path is valid.
    pub(crate) with: Option<Value>,
    /// The template of a list's item that has this field, where an item has one of several fields.
    pub(crate) variant: Option<Value>,
    /// The list that the items refer to by name.
    pub(crate) refers: Option<Reference>,
    /// The fields that must differ at any depth between the copies of an item.
    pub(crate) rename: Option<Vec<String>>,
    /// Whether this type has only one of its fields.
    pub(crate) exclusive: bool,
    /// Whether admission moves the items to another field.
    pub(crate) moved: bool,
    /// The reason why nothing at this path can be grown.
    pub(crate) skip: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Reference {
    /// An enclosing type, and the path from it.
    pub(crate) list: String,
    /// Replaces the usual item of that list.
    pub(crate) item: Option<Value>,
}

pub(crate) fn rule(key: &str) -> Option<&'static Rule> {
    static RULES: LazyLock<BTreeMap<String, Rule>> =
        LazyLock::new(|| serde_json::from_str(include_str!("rules.json")).expect("rules.json is valid"));
    RULES.get(key)
}

/// Returns the name of the generated item or copy with this index. All names are as long as `shared`, so that
/// each comparison of two of them is counted.
pub fn name(index: usize) -> String {
    format!("n{index:05}")
}

/// Replaces the placeholders of a template. For `$long`, the index is the size.
pub(crate) fn fill(template: &Value, index: usize) -> Value {
    match template {
        Value::String(text) if text == "$number" => (1024 + index).into(),
        Value::String(text) => fill_text(text, index).into(),
        Value::Array(items) => items.iter().map(|item| fill(item, index)).collect(),
        Value::Object(fields) => {
            let fill_field = |(key, value): (&String, _)| (fill_text(key, index), fill(value, index));
            fields.iter().map(fill_field).collect()
        }
        other => other.clone(),
    }
}

fn fill_text(text: &str, index: usize) -> String {
    if !text.contains('$') {
        return text.to_owned();
    }
    if text == "$long" {
        return "a".repeat(index * BYTES_PER_UNIT);
    }
    text.replace("$name", &name(index))
        .replace("$ipv6", &format!("fd00::1:{index:x}"))
        .replace("$ip", &format!("10.77.{}.{}", index / 250, 1 + index % 250))
}
