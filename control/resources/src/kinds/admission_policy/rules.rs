//! Validation of a policy's variables, validations, audit annotations and mutations.

use std::collections::HashSet;

use serde_json::Value;
use skiff_cel::Output;

use crate::{
    expression::{Scope, Usage},
    validate::{
        Errors, Path,
        expression::{BOOL, ResultTypes, compiles},
        fields, names,
    },
    value::{get, has, list, text},
};

const MAX_AUDIT_ANNOTATIONS: usize = 20;
const MAX_VALUE_EXPRESSION: usize = 5 * 1024;

/// Checks a field that must hold an expression.
fn required(
    errors: &mut Errors,
    path: &Path<'_>,
    (owner, field): (&Value, &str),
    environment: (&Scope<'_>, Usage),
    expected: ResultTypes,
) {
    match text(owner, field) {
        source if source.trim().is_empty() => {
            errors.required(&path.field(field), &format!("{field} is not specified"))
        }
        source => compiles(errors, &path.field(field), source, environment, expected),
    }
}

pub(super) fn variables(errors: &mut Errors, path: &Path<'_>, spec: &Value, scope: &Scope<'_>) {
    let path = path.field("variables");
    for (index, variable) in list(spec, "variables").iter().enumerate() {
        let path = path.index(index);
        let name = text(variable, "name");
        let is_identifier = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !name.starts_with(|c: char| c.is_ascii_digit())
            && !skiff_cel::is_reserved(name);
        if name.trim().is_empty() {
            errors.required(&path.field("name"), "name is not specified");
        } else if !is_identifier {
            errors.invalid(&path.field("name"), name, "must be a valid CEL identifier");
        }
        required(
            errors,
            &path,
            (variable, "expression"),
            (scope, Usage::Variable(index)),
            (&[], ""),
        );
    }
}

pub(super) fn validations(errors: &mut Errors, path: &Path<'_>, spec: &Value, scope: &Scope<'_>) {
    const LISTS: [&str; 2] = ["validations", "auditAnnotations"];
    if LISTS.iter().all(|field| list(spec, field).is_empty()) {
        for field in LISTS {
            errors.required(
                &path.field(field),
                "validations or auditAnnotations must contain at least one item",
            );
        }
    }
    let path = path.field("validations");
    for (index, validation) in list(spec, "validations").iter().enumerate() {
        let path = path.index(index);
        required(
            errors,
            &path,
            (validation, "expression"),
            (scope, Usage::Rule),
            BOOL,
        );
        for field in ["messageExpression", "message"] {
            let at = path.field(field);
            let value = text(validation, field);
            match value.trim() {
                "" if value.is_empty() => {}
                "" => errors.invalid(&at, value, "must be non-empty if specified"),
                _ if field == "messageExpression" => {
                    compiles(
                        errors,
                        &at,
                        value,
                        (scope, Usage::Message),
                        (&[Output::String], "string"),
                    );
                }
                message if message.contains(['\n', '\r']) => {
                    errors.invalid(&at, value, "must not contain line breaks")
                }
                _ => {}
            }
        }
        let reasons = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
        errors.enumerated(&path.field("reason"), get(validation, "reason"), &reasons);
    }
}

pub(super) fn audit_annotations(errors: &mut Errors, path: &Path<'_>, policy: &Value, scope: &Scope<'_>) {
    let path = path.field("auditAnnotations");
    let annotations = list(policy, "spec.auditAnnotations");
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        let why = format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations");
        errors.invalid(&path, annotations, &why);
        return;
    }
    let mut seen = HashSet::new();
    for (index, annotation) in annotations.iter().enumerate() {
        let path = path.index(index);
        let key = text(annotation, "key");
        let qualified = format!("{}/{key}", text(policy, "metadata.name"));
        errors.invalid_each(&path.field("key"), &qualified, names::qualified_name(&qualified));
        if text(annotation, "valueExpression").trim().len() > MAX_VALUE_EXPRESSION {
            errors.too_long(&path.field("valueExpression"), MAX_VALUE_EXPRESSION);
        } else {
            let expected: ResultTypes = (&[Output::String, Output::Null], "one of [string null_type]");
            required(
                errors,
                &path,
                (annotation, "valueExpression"),
                (scope, Usage::Rule),
                expected,
            );
        }
        if !seen.insert(key) {
            errors.duplicate(&path.field("key"), key);
        }
    }
}

pub(super) fn mutations(errors: &mut Errors, path: &Path<'_>, spec: &Value, scope: &Scope<'_>) {
    const TYPES: [(&str, &str, ResultTypes); 2] = [
        (
            "ApplyConfiguration",
            "applyConfiguration",
            (&[Output::Map], "Object"),
        ),
        ("JSONPatch", "jsonPatch", (&[Output::List], "list(JSONPatch)")),
    ];
    let at = path.field("mutations");
    if list(spec, "mutations").is_empty() {
        errors.required(&at, "mutations must contain at least one item");
    }
    for (index, mutation) in list(spec, "mutations").iter().enumerate() {
        let path = at.index(index);
        let patch_type = text(mutation, "patchType");
        let known = TYPES.map(|(name, ..)| name);
        if !known.contains(&patch_type) {
            errors.one_of(&path.field("patchType"), patch_type, &known);
            continue;
        }
        for (name, field, expected) in TYPES {
            let at = path.field(field);
            if name != patch_type {
                if has(mutation, field) {
                    errors.invalid(
                        &at,
                        "{...}",
                        &format!("must not be specified when patchType is {patch_type}"),
                    );
                }
            } else if let Some(patch) = get(mutation, field) {
                required(errors, &at, (patch, "expression"), (scope, Usage::Rule), expected);
            } else {
                errors.required(&at, &format!("must be specified when patchType is {patch_type}"));
            }
        }
    }
    fields::choice(errors, path, spec, "reinvocationPolicy", &["IfNeeded", "Never"]);
}
