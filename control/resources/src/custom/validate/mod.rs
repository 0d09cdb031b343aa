//! Validation of custom objects against their schema, with Kubernetes' messages.
//!
//! An update is ratcheted: a value that it leaves unchanged is not checked, so that a stricter schema does not block unrelated changes.

mod checks;
mod formats;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;
use skiff_cel::Scalar;
use skiff_schema::structural::{Kind, ListType, Node};

use crate::{
    validate::{Errors, Path, meta::labels_and_annotations, names},
    value::{get, text},
};
use checks::Check;
use rules::Rule;

/// The keyword of CEL rules.
pub(crate) const RULES: &str = "x-kubernetes-validations";

/// A schema compiled for validation.
pub(crate) struct Validator {
    kind: Kind,
    nullable: bool,
    int_or_string: bool,
    embedded: bool,
    list_type: ListType,
    checks: Vec<Check>,
    rules: Vec<Rule>,
    /// It or something below it has rules.
    has_rules: bool,
    /// The CEL type of a string or number.
    scalar: Scalar,
    properties: BTreeMap<Box<str>, Self>,
    additional: Option<Box<Self>>,
    items: Option<Box<Self>>,
}

impl Validator {
    pub(crate) fn new(node: &Node) -> Self {
        let boxed = |node: &Node| Box::new(Self::new(node));
        let keyword = |name| node.constraints.as_ref().and_then(|keywords| keywords.get(name));
        let mut new = Self {
            rules: keyword(RULES)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
                .map(Rule::new)
                .collect(),
            has_rules: false,
            scalar: match (node.kind, keyword("format").and_then(Value::as_str)) {
                (Kind::Number, _) => Scalar::Double,
                (Kind::String, Some("byte")) => Scalar::Bytes,
                (Kind::String, Some("date")) => Scalar::Date,
                (Kind::String, Some("date-time")) => Scalar::DateTime,
                (Kind::String, Some("duration")) => Scalar::Duration,
                _ => Scalar::Json,
            },
            kind: node.kind,
            nullable: node.nullable,
            int_or_string: node.int_or_string,
            embedded: node.embedded,
            list_type: node.list_type.clone(),
            checks: node.constraints.as_deref().map(Check::all).unwrap_or_default(),
            properties: node
                .properties
                .iter()
                .map(|(name, node)| (name.clone(), Self::new(node)))
                .collect(),
            additional: node.additional.as_deref().map(boxed),
            items: node.items.as_deref().map(boxed),
        };
        let mut below = new
            .properties
            .values()
            .chain(new.additional.as_deref())
            .chain(new.items.as_deref());
        new.has_rules = !new.rules.is_empty() || below.any(|validator| validator.has_rules);
        new
    }

    /// Validates a value. `old` is the value in the same place before an update.
    pub(crate) fn validate(&self, errors: &mut Errors, path: &Path<'_>, value: &Value, old: Option<&Value>) {
        if old == Some(value) || (value.is_null() && self.nullable) || errors.is_full() {
            return;
        }
        if let Some(expected) = self.mismatch(value) {
            return errors.type_invalid(
                path,
                type_name(value),
                &format!(
                    "{path} in body must be of type {expected}: {:?}",
                    type_name(value)
                ),
            );
        }
        self.checks
            .iter()
            .for_each(|check| check.run(errors, path, value));
        match value {
            Value::Object(members) => {
                if self.embedded && !path.is_empty() {
                    embedded_resource(errors, path, value);
                }
                for (name, member) in members {
                    if let Some(validator) = self.member(name) {
                        validator.validate(
                            errors,
                            &path.field(name),
                            member,
                            old.and_then(|old| old.get(name)),
                        );
                    }
                }
            }
            Value::Array(items) => {
                self.unique(errors, path, items);
                let Some(validator) = &self.items else { return };
                for (index, (item, old)) in items.iter().zip(self.correlate(items, old)).enumerate() {
                    validator.validate(errors, &path.index(index), item, old);
                }
            }
            _ => {}
        }
    }

    fn member(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(self.additional.as_deref())
    }

    /// The type that a value should have had, if it has another.
    fn mismatch(&self, value: &Value) -> Option<&'static str> {
        let (fits, expected) = match self.kind {
            Kind::Any if self.int_or_string => (value.is_i64() || value.is_string(), "integer,string"),
            Kind::Any => (true, ""),
            Kind::Object => (value.is_object(), "object"),
            Kind::Array => (value.is_array(), "array"),
            Kind::String => (value.is_string(), "string"),
            Kind::Integer => (value.is_i64(), "integer"),
            Kind::Number => (value.is_number(), "number"),
            Kind::Boolean => (value.is_boolean(), "boolean"),
        };
        (!fits).then_some(expected)
    }

    /// The value by which an item of a set or a list map is unique.
    fn identity(&self, item: &Value) -> Option<Value> {
        match &self.list_type {
            ListType::Atomic => None,
            ListType::Set => Some(item.clone()),
            ListType::Map(keys) => {
                let members = keys
                    .iter()
                    .filter_map(|key| Some((key.clone(), item.get(key)?.clone())));
                Some(Value::Object(members.collect()))
            }
        }
    }

    fn unique(&self, errors: &mut Errors, path: &Path<'_>, items: &[Value]) {
        let (mut seen, mut reported) = (HashSet::new(), HashSet::new());
        for (index, identity) in items.iter().map_while(|item| self.identity(item)).enumerate() {
            if let Some(duplicate) = seen.replace(identity)
                && reported.insert(duplicate.clone())
            {
                errors.duplicate(&path.index(index), duplicate);
            }
        }
    }

    /// For each item, the old item with its key. Only the items of a list map have one.
    fn correlate<'a>(&self, items: &[Value], old: Option<&'a Value>) -> Vec<Option<&'a Value>> {
        let (ListType::Map(_), Some(Value::Array(old))) = (&self.list_type, old) else {
            return vec![None; items.len()];
        };
        let by_key: HashMap<_, _> = old.iter().map(|item| (self.identity(item), item)).collect();
        items
            .iter()
            .map(|item| by_key.get(&self.identity(item)).copied())
            .collect()
    }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_i64() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The type and metadata of an object with `x-kubernetes-embedded-resource`.
fn embedded_resource(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    for field in ["apiVersion", "kind"] {
        match object.get(field) {
            None => errors.required(&path.field(field), ""),
            Some(Value::String(text)) if text.is_empty() => {
                errors.invalid(&path.field(field), "", "must not be empty")
            }
            Some(Value::String(_)) => {}
            Some(other) => errors.invalid(&path.field(field), other.clone(), "must be a string"),
        }
    }
    let (metadata, name) = (path.field("metadata"), text(object, "metadata.name"));
    errors.invalid_each(&metadata.field("name"), name, names::path_segment(name));
    labels_and_annotations(errors, &metadata, get(object, "metadata"));
}
