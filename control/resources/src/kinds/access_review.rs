//! SubjectAccessReview, and its local and self forms. They are validated and answered, but never stored.

use serde_json::Value;

use crate::{
    Strategy,
    validate::{Errors, Path, fields, labels},
    value::{entries, has, text},
};

pub(crate) struct AccessReview;

impl Strategy for AccessReview {
    fn check_create(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("spec");
        let spec = &object["spec"];
        let mut refuse =
            |field: &str, detail: &str| errors.invalid(&path.field(field), spec[field].clone(), detail);
        let has_resource = has(spec, "resourceAttributes");
        let has_url = has(spec, "nonResourceAttributes");
        match (has_resource, has_url) {
            (true, true) => refuse(
                "nonResourceAttributes",
                "cannot be specified in combination with resourceAttributes",
            ),
            (false, false) => refuse(
                "resourceAttributes",
                "exactly one of nonResourceAttributes or resourceAttributes must be specified",
            ),
            _ => {}
        }
        let is_local = has(object, "metadata.namespace");
        if is_local && has_url {
            refuse("nonResourceAttributes", "disallowed on this kind of request");
        }
        if object["kind"] != "SelfSubjectAccessReview" && !has(spec, "user") && !has(spec, "groups") {
            errors.invalid(
                &path.field("user"),
                "",
                "at least one of user or group must be specified",
            );
        }
        let asked = text(spec, "resourceAttributes.namespace");
        if is_local && has_resource && asked != text(object, "metadata.namespace") {
            errors.invalid(
                &path.field("resourceAttributes.namespace"),
                asked,
                "must match metadata.namespace",
            );
        }
        if entries(object, "metadata").any(|(field, _)| !matches!(field, "namespace" | "managedFields")) {
            let detail = if is_local {
                "must be empty except for namespace"
            } else {
                "must be empty"
            };
            errors.invalid(&Path::root("metadata"), object["metadata"].clone(), detail);
        }
        selector(
            errors,
            spec,
            "resourceAttributes.labelSelector",
            labels::requirement_labels,
        );
        selector(
            errors,
            spec,
            "resourceAttributes.fieldSelector",
            |errors, path, requirement| {
                if text(requirement, "key").is_empty() {
                    errors.required(&path.field("key"), "must be specified");
                }
            },
        );
    }
}

fn selector(errors: &mut Errors, spec: &Value, field: &str, check: fn(&mut Errors, &Path<'_>, &Value)) {
    fields::member(
        errors,
        &Path::root("spec"),
        spec,
        field,
        |errors, path, selector| {
            match (text(selector, "rawSelector"), has(selector, "requirements")) {
                ("", false) => errors.required(
                    &path.field("requirements"),
                    &format!("when {path} is specified, requirements or rawSelector is required"),
                ),
                ("", true) | (_, false) => {}
                (raw, true) => errors.invalid(
                    &path.field("rawSelector"),
                    raw,
                    "may not be specified together with requirements",
                ),
            }
            // An unknown operator is allowed, because the client may be newer than the server.
            fields::each(errors, path, selector, "requirements", labels::requirement_values);
            fields::each(errors, path, selector, "requirements", check);
        },
    );
}
