//! Documents as the JSON into which Kubernetes converts them.

use std::collections::HashSet;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{ScalarStyle, Tag};

use super::{
    compose::{Budget, Problem, Tree},
    scalar,
};

#[derive(Default)]
pub(super) struct Entries {
    object: Map<String, Value>,
    /// The keys that only `<<` has set, which may be written again.
    merged_keys: HashSet<String>,
}

impl Tree for Value {
    type Key = String;
    type Entries = Entries;

    fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, _line: usize) -> Result<Self, Problem> {
        scalar::resolve(text, style, tag)
    }

    fn sequence(items: Vec<Self>, _line: usize) -> Self {
        items.into()
    }

    fn mapping(entries: Entries, _line: usize) -> Self {
        entries.object.into()
    }

    fn key(node: Result<Self, Problem>, is_scalar: bool) -> Result<String, Problem> {
        match node {
            // JSON has no infinite value, but a key is a string.
            Err(Problem::NotFinite(text)) if is_scalar => Ok(text.trim_start_matches('+').to_lowercase()),
            node => scalar::as_key(node?),
        }
    }

    fn into_value(self) -> Self {
        scalar::as_value(self)
    }

    fn repeated<'k>(entries: &mut Entries, key: &'k String) -> Option<&'k str> {
        let is_repeated = entries.object.contains_key(key) && !entries.merged_keys.remove(key);
        is_repeated.then_some(key)
    }

    fn insert(entries: &mut Entries, key: String, value: Self) {
        entries.object.insert(key, value);
    }

    fn last_key(_entries: &Entries) -> Option<String> {
        None
    }

    /// As in go-yaml, and unlike in the YAML specification, `<<` also replaces the keys that stand before it.
    fn merge_into(self, entries: &mut Entries, budget: &mut Budget, depth: usize) -> Result<(), Problem> {
        for (key, value) in merged_entries(self)? {
            budget.spend(key.len(), depth)?;
            if entries.object.insert(key.clone(), value).is_none() {
                entries.merged_keys.insert(key);
            }
        }
        Ok(())
    }

    fn spend_on_copy(&self, budget: &mut Budget, depth: usize) -> Result<(), Problem> {
        match self {
            Self::Array(items) => {
                budget.spend(0, depth + 1)?;
                items
                    .iter()
                    .try_for_each(|item| item.spend_on_copy(budget, depth + 1))
            }
            Self::Object(entries) => {
                budget.spend(0, depth + 1)?;
                entries.iter().try_for_each(|(key, value)| {
                    budget.spend(key.len(), depth)?;
                    value.spend_on_copy(budget, depth + 1)
                })
            }
            _ => budget.spend(self.as_str().map_or(0, str::len), depth),
        }
    }

    fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }
}

/// Returns the entries that the value of `<<` adds. In a list of mappings, the earlier ones take precedence.
fn merged_entries(value: Value) -> Result<Map<String, Value>, Problem> {
    let sources = match value {
        Value::Array(sources) => sources,
        source => vec![source],
    };
    let mut entries = Map::new();
    for source in sources.into_iter().rev() {
        let Value::Object(source) = source else {
            return Err(Problem::Merge);
        };
        entries.extend(source);
    }
    Ok(entries)
}
