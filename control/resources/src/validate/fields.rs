//! Checks of one field of an object. `path` is the place of the object.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, Path, meta::NameRule, names, required_text};
use crate::value::{get, int, list, text};

/// Requires a string that follows `rule`.
pub(crate) fn name(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, rule: NameRule) {
    if required_text(errors, path, object, field) {
        optional_name(errors, path, object, field, rule);
    }
}

/// Requires a string to follow `rule` if it is present.
pub(crate) fn optional_name(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    rule: NameRule,
) {
    if let Some(name) = get(object, field).and_then(Value::as_str) {
        errors.invalid_each(&path.field(field), name, rule(name));
    }
}

/// Requires a string to follow `rule` unless it is empty.
pub(crate) fn name_or_empty(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    rule: NameRule,
) {
    if !text(object, field).is_empty() {
        formatted(errors, path, object, field, rule);
    }
}

/// Requires one of a few strings.
pub(crate) fn choice(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, supported: &[&str]) {
    errors.one_of(&path.field(field), text(object, field), supported);
}

/// Requires one of a few strings. An absent one is unsupported like any other, where [`choice`] reports it as
/// required.
pub(crate) fn supported(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    supported: &[&str],
) {
    if !supported.contains(&text(object, field)) {
        errors.not_supported(&path.field(field), text(object, field), supported);
    }
}

/// Requires an integer to be above zero if it is present.
pub(crate) fn positive(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str) {
    if let Some(number) = int(object, field).filter(|number| *number < 1) {
        errors.invalid(&path.field(field), number, "must be greater than 0");
    }
}

/// Runs `check` on an object if it is present.
pub(crate) fn member(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    check: impl FnOnce(&mut Errors, &Path<'_>, &Value),
) {
    if let Some(member) = get(object, field) {
        check(errors, &path.field(field), member);
    }
}

/// Runs `check` on every item of a list.
pub(crate) fn each(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    mut check: impl FnMut(&mut Errors, &Path<'_>, &Value),
) {
    let path = path.field(field);
    for (i, item) in list(object, field).iter().enumerate() {
        check(errors, &path.index(i), item);
    }
}

/// Requires the items of a list to differ in the string `key`.
pub(crate) fn unique(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, key: &str) {
    let path = path.field(field);
    let mut seen = HashSet::new();
    for (i, item) in list(object, field).iter().enumerate() {
        if !seen.insert(text(item, key)) {
            errors.duplicate(&path.index(i).field(key), text(item, key));
        }
    }
}

/// Limits the length of a list.
pub(crate) fn at_most(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, max: usize) {
    let count = list(object, field).len();
    if count > max {
        errors.too_many(&path.field(field), count, max);
    }
}

/// Requires every entry of `status.conditions` to have a type of its own.
pub(crate) fn conditions(errors: &mut Errors, object: &Value) {
    let path = Path::root("status");
    let status = &object["status"];
    unique(errors, &path, status, "conditions", "type");
    each(errors, &path, status, "conditions", |errors, path, condition| {
        required_text(errors, path, condition, "type");
    });
}

/// Requires one of a few strings if the field is present.
pub(crate) fn optional_choice(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    supported: &[&str],
) {
    errors.enumerated(&path.field(field), get(object, field), supported);
}

/// Requires every string of a list to follow `rule`.
pub(crate) fn each_name(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, rule: NameRule) {
    each(errors, path, object, field, |errors, path, name| {
        errors.invalid_each(path, text(name, ""), rule(text(name, "")));
    });
}

/// Refuses each of `fields` that is present.
pub(crate) fn forbid(errors: &mut Errors, path: &Path<'_>, object: &Value, fields: &[&str], detail: &str) {
    for field in fields.iter().filter(|field| get(object, field).is_some()) {
        errors.forbidden(&path.field(field), detail);
    }
}

/// Requires a string to follow `rule`. An absent one is invalid like any other, where [`name`] reports it as
/// required.
pub(crate) fn formatted(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, rule: NameRule) {
    let value = text(object, field);
    errors.invalid_each(&path.field(field), value, rule(value));
}

/// Limits the length of a string, in bytes.
pub(crate) fn max_length(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, max: usize) {
    if text(object, field).len() > max {
        errors.too_long(&path.field(field), max);
    }
}

/// Requires the items of a list to differ.
pub(crate) fn distinct(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str) {
    let mut seen = HashSet::new();
    for (i, item) in list(object, field)
        .iter()
        .enumerate()
        .filter(|(_, item)| !seen.insert(*item))
    {
        errors.duplicate(&path.field(field).index(i), item.clone());
    }
}

/// Validates the `conditions` of `owner` as `meta/v1` Conditions.
pub(crate) fn standard_conditions(errors: &mut Errors, path: &Path<'_>, owner: &Value) {
    unique(errors, path, owner, "conditions", "type");
    each(errors, path, owner, "conditions", |errors, path, condition| {
        formatted(errors, path, condition, "type", names::qualified_name);
        supported(errors, path, condition, "status", &["False", "True", "Unknown"]);
        super::counter(errors, path, condition, "observedGeneration");
        required_text(errors, path, condition, "lastTransitionTime");
        name(errors, path, condition, "reason", names::condition_reason);
        max_length(errors, path, condition, "reason", 1024);
        max_length(errors, path, condition, "message", 32 << 10);
    });
}
