//! The `x-kubernetes-*` extensions that are checked apart from the OpenAPI keywords, because updates ratchet
//! them differently.

use std::collections::HashSet;

use serde_json::Value;
use skiff_schema::structural::ListType;

use super::Validator;
use crate::{
    Part,
    validate::{Errors, Path, fields, meta, names},
    value::{get, int, text},
};

impl Validator {
    /// Checks embedded resources, which are never ratcheted (a status update skips them), and list types,
    /// which are ignored if `old` violates any.
    pub(crate) fn validate_extensions(
        &self,
        errors: &mut Errors,
        part: Part,
        root: &Path<'_>,
        object: &Value,
        old: Option<&Value>,
    ) {
        let mut duplicates = Errors::new();
        self.visit(root, object, &mut |schema, path, value| {
            if part != Part::Status && schema.embedded && !path.is_empty() && value.is_object() {
                embedded_resource(errors, path, value);
            }
            schema.unique(&mut duplicates, path, value);
        });
        let duplicates = duplicates.into_vec();
        let mut before = Errors::new();
        if !duplicates.is_empty()
            && let Some(old) = old
        {
            self.visit(root, old, &mut |schema, path, value| {
                schema.unique(&mut before, path, value)
            });
        }
        if before.into_vec().is_empty() {
            errors.extend(duplicates);
        }
    }

    fn visit(&self, path: &Path<'_>, value: &Value, check: &mut impl FnMut(&Self, &Path<'_>, &Value)) {
        if !self.has_extensions {
            return;
        }
        check(self, path, value);
        match (value, &self.items) {
            (Value::Object(members), _) => {
                for (name, member) in members {
                    if let Some(validator) = self.member(name) {
                        validator.visit(&self.member_path(path, name), member, check);
                    }
                }
            }
            (Value::Array(items), Some(validator)) => {
                for (index, item) in items.iter().enumerate() {
                    validator.visit(&path.index(index), item, check);
                }
            }
            _ => {}
        }
    }

    fn unique(&self, errors: &mut Errors, path: &Path<'_>, value: &Value) {
        let Value::Array(items) = value else { return };
        if let ListType::Map(_) = self.list_type
            && let Some(index) = items.iter().position(|item| !item.is_object() && !item.is_null())
        {
            let why = "must be an object for an array of list-type map";
            errors.invalid(&path.index(index), items[index].clone(), why);
            return;
        }
        let mut seen = HashSet::new();
        let mut reported = HashSet::new();
        for (index, identity) in items.iter().map_while(|item| self.identity(item)).enumerate() {
            if let Some(duplicate) = seen.replace(identity)
                && reported.insert(duplicate.clone())
            {
                errors.duplicate(&path.index(index), duplicate);
            }
        }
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
}

/// The type and metadata of an object with `x-kubernetes-embedded-resource`.
fn embedded_resource(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    for field in ["apiVersion", "kind"] {
        let at = path.field(field);
        let given = text(object, field);
        let why = match object.get(field) {
            None => {
                errors.required(&at, "");
                continue;
            }
            Some(other) if !other.is_string() => "must be a string".to_owned(),
            _ if given.is_empty() => "must not be empty".to_owned(),
            _ if field == "kind" => match names::dns1035_label(&given.to_lowercase()).join(",") {
                wrong if wrong.is_empty() => continue,
                wrong => format!("may have mixed case, but should otherwise match: {wrong}"),
            },
            _ if given.matches('/').count() > 1 => format!("unexpected GroupVersion string: {given}"),
            _ => continue,
        };
        errors.invalid(&at, object[field].clone(), &why);
    }
    let Some(metadata) = get(object, "metadata") else {
        return;
    };
    let path = path.field("metadata");
    let rules: [(_, meta::NameRule); 3] = [
        ("generateName", |prefix| {
            names::path_segment(&format!("{prefix}a"))
        }),
        ("name", names::path_segment),
        ("namespace", names::dns1123_label),
    ];
    for (field, rule) in rules {
        fields::name_or_empty(errors, &path, metadata, field, rule);
    }
    errors.not_negative(&path.field("generation"), int(metadata, "generation"));
    meta::attachments(errors, &path, metadata);
}
