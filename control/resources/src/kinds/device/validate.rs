//! Validation of device classes, claims and slices. The CEL of selectors is not compiled.

use std::collections::HashSet;

use serde_json::Value;

use crate::{
    kinds::{csi::driver_name, pod::validate::node_selector},
    validate::{Errors, Path, counter, exactly_one, fields, names, required_text},
    value::{flag, has, list, text},
};

/// The most requests, constraints, selectors or configurations in a list.
const MAX_ITEMS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
const MAX_DEVICES: usize = 128;
const MAX_CONSUMERS: usize = 256;

pub(super) fn class(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    selectors(errors, path, spec);
    configurations(errors, path, spec);
    fields::optional_name(errors, path, spec, "extendedResourceName", names::qualified_name);
}

/// Validates a DeviceClaim.
pub(super) fn claim(errors: &mut Errors, path: &Path<'_>, claim: &Value) {
    named_items(errors, path, claim, "requests", MAX_ITEMS);
    fields::each(errors, path, claim, "requests", |errors, path, request| {
        let why = "exactly one of `exactly` or `firstAvailable` is required";
        exactly_one(errors, path, request, &["exactly", "firstAvailable"], why, why);
        fields::member(errors, path, request, "exactly", selection);
        named_items(errors, path, request, "firstAvailable", MAX_SUBREQUESTS);
        fields::each(errors, path, request, "firstAvailable", selection);
    });
    configurations(errors, path, claim);
    fields::at_most(errors, path, claim, "constraints", MAX_ITEMS);
    fields::each(errors, path, claim, "constraints", |errors, path, constraint| {
        let why = "exactly one of `matchAttribute` or `distinctAttribute` is required";
        exactly_one(
            errors,
            path,
            constraint,
            &["matchAttribute", "distinctAttribute"],
            why,
            why,
        );
    });
    let known = request_names(claim);
    for field in ["constraints", "config"] {
        fields::each(errors, path, claim, field, |errors, path, item| {
            fields::each(errors, path, item, "requests", |errors, path, name| {
                if !known.contains(text(name, "")) {
                    errors.invalid(path, name.clone(), "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'");
                }
            });
        });
    }
}

fn request_names(claim: &Value) -> HashSet<String> {
    let mut known = HashSet::new();
    for request in list(claim, "requests").iter().take(MAX_ITEMS) {
        let name = text(request, "name");
        let subrequests = list(request, "firstAvailable").iter().take(MAX_SUBREQUESTS);
        known.extend(subrequests.map(|subrequest| format!("{name}/{}", text(subrequest, "name"))));
        known.insert(name.to_owned());
    }
    known
}

/// Requires a list of at most `max` items, whose names are distinct DNS labels.
fn named_items(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, max: usize) {
    fields::at_most(errors, path, object, field, max);
    fields::unique(errors, path, object, field, "name");
    fields::each(errors, path, object, field, |errors, path, item| {
        fields::name(errors, path, item, "name", names::dns1123_label);
    });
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
}

fn selectors(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    fields::at_most(errors, path, object, "selectors", MAX_ITEMS);
    fields::each(errors, path, object, "selectors", |errors, path, selector| {
        required_text(errors, path, selector, "cel.expression");
    });
}

fn configurations(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    fields::at_most(errors, path, object, "config", MAX_ITEMS);
    fields::each(errors, path, object, "config", |errors, path, config| {
        fields::name(errors, path, config, "opaque.driver", driver_name);
        if !config["opaque"]["parameters"].is_object() {
            errors.required(&path.field("opaque.parameters"), "must be a valid JSON object");
        }
    });
}

pub(super) fn claim_status(errors: &mut Errors, object: &Value) {
    let (path, status) = (Path::root("status"), &object["status"]);
    fields::at_most(errors, &path, status, "reservedFor", MAX_CONSUMERS);
    fields::unique(errors, &path, status, "reservedFor", "uid");
    fields::each(errors, &path, status, "reservedFor", |errors, path, consumer| {
        for field in ["resource", "name", "uid"] {
            required_text(errors, path, consumer, field);
        }
    });
    if has(status, "reservedFor") && !has(status, "allocation") {
        errors.forbidden(
            &path.field("reservedFor"),
            "may not be specified when `allocated` is not set",
        );
    }
    fields::member(errors, &path, status, "allocation.nodeSelector", node_selector);
}

pub(super) fn slice(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    fields::name(errors, path, spec, "driver", driver_name);
    fields::name(errors, path, spec, "pool.name", |name| {
        name.split('/')
            .flat_map(names::dns1123_subdomain)
            .take(1)
            .collect()
    });
    counter(errors, path, spec, "pool.generation");
    fields::positive(errors, path, spec, "pool.resourceSliceCount");
    let placements = [
        has(spec, "nodeName"),
        has(spec, "nodeSelector"),
        flag(spec, "allNodes"),
        flag(spec, "perDeviceNodeSelection"),
    ];
    let why = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match placements.into_iter().filter(|is_set| *is_set).count() {
        0 => errors.required(path, why),
        1 => {}
        _ => errors.invalid_without_value(path, why),
    }
    fields::optional_name(errors, path, spec, "nodeName", names::dns1123_subdomain);
    fields::member(errors, path, spec, "nodeSelector", node_selector);
    named_items(errors, path, spec, "devices", MAX_DEVICES);
    fields::each(errors, path, spec, "devices", |errors, path, device| {
        fields::each(errors, path, device, "taints", taint);
    });
}

pub(super) fn taint(errors: &mut Errors, path: &Path<'_>, taint: &Value) {
    fields::name(errors, path, taint, "key", names::qualified_name);
    fields::optional_name(errors, path, taint, "value", names::label_value);
    fields::choice(
        errors,
        path,
        taint,
        "effect",
        &["NoExecute", "NoSchedule", "None"],
    );
}
