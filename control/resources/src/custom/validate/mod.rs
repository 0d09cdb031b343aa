//! Validation of custom objects against their schema, with Kubernetes' messages.
//!
//! An update is ratcheted: a value that it leaves unchanged is not checked, so that a stricter schema does
//! not block unrelated changes.

mod checks;
mod extensions;
mod formats;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;
use skiff_cel::Scalar;
use skiff_schema::structural::{Kind, ListType, Node};

use crate::{
    FieldError,
    validate::{Errors, Path},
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
    /// Whether this schema or one below it has rules.
    has_rules: bool,
    /// Whether this schema or one below it is a set, a list map or an embedded resource.
    has_extensions: bool,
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
            has_extensions: false,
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
        let below = || {
            new.properties
                .values()
                .chain(new.additional.as_deref())
                .chain(new.items.as_deref())
        };
        (new.has_rules, new.has_extensions) = (
            !new.rules.is_empty() || below().any(|validator| validator.has_rules),
            new.embedded
                || new.list_type != ListType::Atomic
                || below().any(|validator| validator.has_extensions),
        );
        new
    }

    /// Checks a value against the OpenAPI keywords. `old` is the value in the same place before an update.
    pub(crate) fn validate(&self, errors: &mut Errors, path: &Path<'_>, value: &Value, old: Option<&Value>) {
        if errors.is_full() || self.is_unchanged(value, old) {
            return;
        }
        if let Some(expected) = self.mismatch(value) {
            let (expected, found) = match (self.checks.iter().find_map(Check::format), value) {
                // Kubernetes compares the formats instead.
                (Some(format), Value::Number(number)) => {
                    (format, if number.is_i64() { "int64" } else { "float64" })
                }
                (Some(format), Value::Bool(_) | Value::Object(_)) => (format, ""),
                _ => (expected, type_name(value)),
            };
            errors.type_invalid(
                path,
                found,
                &format!("{path} in body must be of type {expected}: {found:?}"),
            );
        }
        checks::run(&self.checks, errors, path, value);
        match (value, &self.items) {
            (Value::Object(members), _) => {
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
            (Value::Array(items), Some(validator)) => {
                for (index, (item, old)) in items.iter().zip(self.correlate(items, old)).enumerate() {
                    validator.validate(errors, &path.index(index), item, old);
                }
            }
            _ => {}
        }
    }

    /// As [`Self::validate`], for only the status of a whole object. Messages name fields relative to the
    /// status.
    pub(crate) fn validate_status(&self, errors: &mut Errors, object: &Value, old: Option<&Value>) {
        let (Some(validator), Some(status)) = (self.properties.get("status"), object.get("status")) else {
            return;
        };
        let mut found = Errors::new();
        validator.validate(
            &mut found,
            &Path::root(""),
            status,
            old.and_then(|old| old.get("status")),
        );
        errors.extend(found.into_vec().into_iter().map(|error| FieldError {
            field: match error.field.as_str() {
                "<nil>" => "status".to_owned(),
                field => format!("status.{field}"),
            },
            ..error
        }));
    }

    fn member(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(self.additional.as_deref())
    }

    /// The path of a member as the extensions report it, with the key of a map in brackets.
    fn member_path<'a>(&self, path: &'a Path<'a>, name: &'a str) -> Path<'a> {
        if self.additional.is_some() {
            path.key(name)
        } else {
            path.field(name)
        }
    }

    /// The type that a value should have had, if it has another.
    fn mismatch(&self, value: &Value) -> Option<&'static str> {
        let (fits, expected) = match self.kind {
            _ if self.nullable && value.is_null() => (true, ""),
            _ if self.int_or_string => (value.is_i64() || value.is_string(), "integer,string"),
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

    /// Whether an update leaves a value as it was. The items of a list map may move, but each must have its
    /// old one. An object with a member that has no schema counts as changed, and so does the root, because
    /// of its metadata.
    fn is_unchanged(&self, value: &Value, old: Option<&Value>) -> bool {
        match (value, old, &self.items) {
            (Value::Object(members), Some(Value::Object(before)), _) => {
                members.len() == before.len()
                    && members.iter().all(|(name, member)| match self.member(name) {
                        Some(validator) => validator.is_unchanged(member, before.get(name)),
                        None => false,
                    })
            }
            (Value::Array(items), Some(Value::Array(before)), Some(validator))
                if matches!(self.list_type, ListType::Map(_)) =>
            {
                items.len() == before.len()
                    && items
                        .iter()
                        .zip(self.correlate(items, old))
                        .all(|(item, old)| validator.is_unchanged(item, old))
            }
            _ => old == Some(value),
        }
    }

    /// For each item, the first old item with its key. Only the items of a list map have one, if all their
    /// key fields are scalars.
    fn correlate<'a>(&self, items: &[Value], old: Option<&'a Value>) -> Vec<Option<&'a Value>> {
        fn key<'v>(fields: &[String], item: &'v Value) -> Option<Vec<&'v Value>> {
            let is_scalar = |value: &&Value| value.is_string() || value.is_number() || value.is_boolean();
            fields
                .iter()
                .map(|field| item.get(field).filter(is_scalar))
                .collect()
        }
        let (ListType::Map(fields), Some(Value::Array(old))) = (&self.list_type, old) else {
            return vec![None; items.len()];
        };
        let by_key: HashMap<_, _> = old
            .iter()
            .rev()
            .filter_map(|item| Some((key(fields, item)?, item)))
            .collect();
        items
            .iter()
            .map(|item| by_key.get(&key(fields, item)?).copied())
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
