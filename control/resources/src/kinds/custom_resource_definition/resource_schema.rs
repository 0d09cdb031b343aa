//! Checks of a schema that describes a whole resource: the root, or one with
//! `x-kubernetes-embedded-resource`.

use serde_json::Value;

use super::schema::{EMBEDDED, INT_OR_STRING, LIST_KEYS, LIST_TYPE, MAP_TYPE};
use crate::{
    validate::{Errors, Path},
    value::{entries, flag, get, has, list, text},
};

type Visitor<'a> = &'a mut dyn FnMut(&Path<'_>, &Value);

/// Visits the schemas in `allOf`, `anyOf`, `oneOf` and `not`.
fn each_alternative(path: &Path<'_>, schema: &Value, visit: Visitor<'_>) {
    for keyword in ["allOf", "anyOf", "oneOf"] {
        for (index, alternative) in list(schema, keyword).iter().enumerate() {
            visit(&path.field(keyword).index(index), alternative);
        }
    }
    if let Some(negated) = get(schema, "not") {
        visit(&path.field("not"), negated);
    }
}

/// Visits a schema and all the schemas below it.
fn walk(path: &Path<'_>, schema: &Value, visit: Visitor<'_>) {
    visit(path, schema);
    for (name, property) in entries(schema, "properties") {
        walk(&path.field("properties").key(name), property, visit);
    }
    for keyword in ["additionalProperties", "items"] {
        if let Some(child) = get(schema, keyword) {
            walk(&path.field(keyword), child, visit);
        }
    }
    each_alternative(path, schema, &mut |path, child| walk(path, child, visit));
}

/// Validates the schemas of `apiVersion`, `kind` and `metadata`.
pub(super) fn meta_fields(errors: &mut Errors, path: &Path<'_>, schema: &Value, is_root: bool) {
    let properties = path.field("properties");
    for (name, expected) in [
        ("apiVersion", "string"),
        ("kind", "string"),
        ("metadata", "object"),
    ] {
        let Some(property) = schema["properties"].get(name) else {
            continue;
        };
        let at = properties.key(name);
        let kind = text(property, "type");
        if kind != expected {
            errors.invalid(&at.field("type"), kind, &format!("must be {expected}"));
        }
        walk(&at, property, &mut |path, schema| {
            if flag(schema, EMBEDDED) {
                errors.forbidden(&path.field(EMBEDDED), "must not be used inside of resource meta");
            }
            if is_root && has(schema, "default") {
                errors.forbidden(
                    &path.field("default"),
                    &format!("must not be set in top-level {name}"),
                );
            }
            if has(schema, "additionalProperties.default") {
                let why = "must not be set inside additionalProperties applying to object metadata";
                errors.forbidden(&path.field("additionalProperties.default"), why);
            }
        });
    }
}

/// Refuses `$schema` at any depth. Kubernetes reports it at the root.
pub(super) fn forbid_schema_keyword(errors: &mut Errors, path: &Path<'_>, root: &Value) {
    let mut is_found = false;
    walk(path, root, &mut |_, schema| is_found |= has(schema, "$schema"));
    if is_found {
        errors.invalid(path, "", "OpenAPIV3Schema 'schema' is not supported");
    }
}

/// Requires the root to declare every field that its alternatives constrain. Kubernetes does not check
/// alternatives further down.
pub(super) fn complete(errors: &mut Errors, path: &Path<'_>, root: &Value) {
    each_alternative(path, root, &mut |at, nested| {
        declares(errors, path, root, at, nested)
    });
}

/// Requires `schema`, at `path`, to have the properties and items that `nested` has.
fn declares(errors: &mut Errors, path: &Path<'_>, schema: &Value, at: &Path<'_>, nested: &Value) {
    if errors.is_full() {
        return;
    }
    if schema.is_null() {
        errors.required(path, &format!("because it is defined in {at}"));
        return;
    }
    each_alternative(at, nested, &mut |at, nested| {
        declares(errors, path, schema, at, nested)
    });
    if let Some(items) = get(nested, "items") {
        declares(
            errors,
            &path.field("items"),
            &schema["items"],
            &at.field("items"),
            items,
        );
    }
    let path = path.field("properties");
    let at = at.field("properties");
    for (name, property) in entries(nested, "properties") {
        declares(
            errors,
            &path.key(name),
            &schema["properties"][name],
            &at.key(name),
            property,
        );
    }
}

/// Refuses keywords at the root that a write to `/status`, which validates only that field, would skip.
pub(super) fn separable_status(errors: &mut Errors, path: &Path<'_>, root: &Value) {
    const REFUSED: [&str; 15] = [
        "additionalProperties",
        "allOf",
        "anyOf",
        "default",
        "enum",
        "maxProperties",
        "minProperties",
        "not",
        "nullable",
        "oneOf",
        EMBEDDED,
        INT_OR_STRING,
        LIST_KEYS,
        LIST_TYPE,
        MAP_TYPE,
    ];
    for keyword in REFUSED.into_iter().filter(|keyword| has(root, keyword)) {
        let why = format!(
            "{keyword} is not allowed at the root of the schema if the status subresource is enabled"
        );
        errors.invalid_without_value(path, &why);
    }
}
