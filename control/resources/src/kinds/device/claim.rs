//! Validation of device classes, and of the requests in a claim.

use std::collections::HashSet;

use serde_json::Value;
use skiff_cel::{Environment, Output, Program};

use super::slice::{EFFECTS, attribute_name, named_items, one_set};
use crate::{
    validate::{Errors, Path, fields, names, quantity, volume_source},
    value::{get, has, list, text},
};

/// The most requests, constraints, selectors or configurations in a list.
pub(super) const MAX_ITEMS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
/// The most bytes of a CEL expression or of a driver's own JSON.
const MAX_BYTES: usize = 10 << 10;

pub(super) fn class(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    selectors(errors, path, spec);
    fields::at_most(errors, path, spec, "config", MAX_ITEMS);
    fields::each(errors, path, spec, "config", configuration);
    fields::optional_name(errors, path, spec, "extendedResourceName", |name| {
        let is_valid = quantity::is_extended(name) && quantity::container_resource_name(name).is_empty();
        Vec::from_iter((!is_valid).then(|| "must be a valid extended resource name".into()))
    });
}

/// Validates a DeviceClaim.
pub(super) fn devices(errors: &mut Errors, path: &Path<'_>, claim: &Value) {
    named_items(
        errors,
        path,
        claim,
        "requests",
        MAX_ITEMS,
        |errors, path, request| {
            let why = "exactly one of `exactly` or `firstAvailable` is required";
            one_set(
                errors,
                path,
                ["exactly", "firstAvailable"]
                    .iter()
                    .filter(|field| has(request, field))
                    .count(),
                why,
            );
            fields::member(errors, path, request, "exactly", selection);
            named_items(
                errors,
                path,
                request,
                "firstAvailable",
                MAX_SUBREQUESTS,
                selection,
            );
        },
    );
    fields::each(errors, path, claim, "config", configuration);
    fields::each(errors, path, claim, "constraints", |errors, path, constraint| {
        let Some(field) = ["matchAttribute", "distinctAttribute"]
            .into_iter()
            .find(|field| has(constraint, field))
        else {
            errors.required(
                path,
                "exactly one of `matchAttribute` or `distinctAttribute` is required",
            );
            return;
        };
        let at = path.field(field);
        let name = text(constraint, field);
        attribute_name(errors, &at, name);
        if !name.is_empty() && !name.contains('/') {
            errors.invalid(&at, name, "must include a domain");
        }
    });
    let known = RequestNames::from_claim(claim);
    for field in ["constraints", "config"] {
        fields::at_most(errors, path, claim, field, MAX_ITEMS);
        fields::each(errors, path, claim, field, |errors, path, item| {
            known.check_list(errors, path, item)
        });
    }
}

/// The names by which the requests and subrequests of a claim are referred to.
pub(super) struct RequestNames(HashSet<String>);

impl RequestNames {
    pub(super) fn from_claim(claim: &Value) -> Self {
        let mut known = HashSet::new();
        for request in list(claim, "requests").iter().take(MAX_ITEMS) {
            let name = text(request, "name");
            let subrequests = list(request, "firstAvailable").iter().take(MAX_SUBREQUESTS);
            known.extend(subrequests.map(|subrequest| format!("{name}/{}", text(subrequest, "name"))));
            known.insert(name.to_owned());
        }
        Self(known)
    }

    pub(super) fn check(&self, errors: &mut Errors, path: &Path<'_>, name: &Value) {
        let why = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        if !self.0.contains(text(name, "")) {
            errors.invalid(path, name.clone(), why);
        }
    }

    /// Checks the `requests` of a constraint or configuration.
    pub(super) fn check_list(&self, errors: &mut Errors, path: &Path<'_>, item: &Value) {
        fields::distinct(errors, path, item, "requests");
        fields::each(errors, path, item, "requests", |errors, path, name| {
            self.check(errors, path, name)
        });
    }
}

/// Validates an exact request or a subrequest.
fn selection(errors: &mut Errors, path: &Path<'_>, request: &Value) {
    fields::name(errors, path, request, "deviceClassName", names::dns1123_subdomain);
    selectors(errors, path, request);
    fields::choice(errors, path, request, "allocationMode", &["All", "ExactCount"]);
    fields::positive(errors, path, request, "count");
    if text(request, "allocationMode") == "All" && has(request, "count") {
        errors.invalid(
            &path.field("count"),
            request["count"].clone(),
            "must not be specified when allocationMode is 'All'",
        );
    }
    fields::each(
        errors,
        path,
        request,
        "tolerations",
        |errors, path, toleration| {
            fields::optional_name(errors, path, toleration, "key", names::qualified_name);
            fields::choice(errors, path, toleration, "operator", &["Equal", "Exists"]);
            fields::optional_choice(errors, path, toleration, "effect", EFFECTS);
            fields::optional_name(errors, path, toleration, "value", names::label_value);
            if toleration["operator"] == "Exists" && has(toleration, "value") {
                errors.invalid(
                    &path.field("value"),
                    text(toleration, "value"),
                    "must be empty for operator `Exists`",
                );
            }
        },
    );
}

fn selectors(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    if list(object, "selectors").len() > MAX_ITEMS {
        fields::at_most(errors, path, object, "selectors", MAX_ITEMS);
        return;
    }
    fields::each(errors, path, object, "selectors", |errors, path, selector| {
        let at = path.field("cel.expression");
        let source = text(selector, "cel.expression");
        if !has(selector, "cel") {
            errors.required(&path.field("cel"), "");
            return;
        }
        if source.len() > MAX_BYTES {
            errors.too_long(&at, MAX_BYTES);
            return;
        }
        // Only device selectors have `cel.bind` and `includes`. The compiler lacks both, so such an
        // expression is not checked.
        if source.contains("cel.bind") || source.contains(".includes") {
            return;
        }
        match Program::compile(source, &Environment::new(&["device"])).map(|program| program.output()) {
            Ok(Output::Bool | Output::Dynamic) => {}
            Ok(_) => errors.invalid(&at, source, "must evaluate to bool"),
            Err(error) => errors.invalid(&at, source, &format!("compilation failed: {error}")),
        }
    });
}

pub(super) fn configuration(errors: &mut Errors, path: &Path<'_>, config: &Value) {
    if !has(config, "opaque") {
        errors.required(&path.field("opaque"), "");
        return;
    }
    volume_source::driver(errors, path, config, "opaque.driver");
    match get(config, "opaque.parameters") {
        Some(parameters) => driver_data(errors, &path.field("opaque.parameters"), parameters),
        None => errors.required(&path.field("opaque.parameters"), ""),
    }
}

/// Validates JSON that only a driver understands.
pub(super) fn driver_data(errors: &mut Errors, path: &Path<'_>, data: &Value) {
    if data.to_string().len() > MAX_BYTES {
        errors.too_long(path, MAX_BYTES);
    } else if !data.is_object() {
        errors.invalid(path, "<value omitted>", "must be a valid JSON object");
    }
}
