//! Labels and selectors.

use serde_json::Value;

use super::{Errors, Path, fields, names};
use crate::value::{entries, list, text};

/// A map of labels.
pub fn labels(errors: &mut Errors, path: &Path<'_>, map: Option<&Value>) {
    let Some(map) = map else {
        return;
    };
    for (key, value) in entries(map, "") {
        errors.invalid_each(path, key, names::qualified_name(key));
        match value.as_str() {
            Some(value) => errors.invalid_each(path, value, names::label_value(value)),
            None => errors.invalid(path, value.clone(), "must be a string"),
        }
    }
}

/// A LabelSelector object.
pub fn selector(errors: &mut Errors, path: &Path<'_>, selector: Option<&Value>) {
    let Some(selector) = selector else {
        return;
    };
    labels(errors, &path.field("matchLabels"), selector.get("matchLabels"));
    fields::each(
        errors,
        path,
        selector,
        "matchExpressions",
        |errors, path, requirement| {
            match text(requirement, "operator") {
                "In" | "NotIn" | "Exists" | "DoesNotExist" => requirement_values(errors, path, requirement),
                other => errors.invalid(&path.field("operator"), other, "not a valid selector operator"),
            }
            requirement_labels(errors, path, requirement);
        },
    );
}

/// Requires values exactly for the operators that take them.
pub(crate) fn requirement_values(errors: &mut Errors, path: &Path<'_>, requirement: &Value) {
    let at = path.field("values");
    match (text(requirement, "operator"), list(requirement, "values")) {
        ("In" | "NotIn", []) => errors.required(&at, "must be specified when `operator` is 'In' or 'NotIn'"),
        ("Exists" | "DoesNotExist", [_, ..]) => errors.forbidden(
            &at,
            "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
        ),
        _ => {}
    }
}

/// Requires the key and values of a requirement to be those of a label.
pub(crate) fn requirement_labels(errors: &mut Errors, path: &Path<'_>, requirement: &Value) {
    fields::formatted(errors, path, requirement, "key", names::qualified_name);
    fields::each_name(errors, path, requirement, "values", names::label_value);
}
