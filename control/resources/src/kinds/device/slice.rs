//! Validation of a ResourceSlice and its devices.

use serde_json::Value;

use crate::{
    kinds::pod::validate::node_selector,
    validate::{Errors, Path, counter, fields, names, volume_source},
    value::{entries, flag, get, has, list},
};

pub(super) const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];
const MAX_DEVICES: usize = 128;
const MAX_COUNTER_SETS: usize = 8;
const MAX_TAINTS: usize = 16;
const MAX_BINDING_CONDITIONS: usize = 4;
/// The most attributes and capacities of a device.
const MAX_PROPERTIES: usize = 32;
const MAX_IDENTIFIER_BYTES: usize = 32;
const MAX_VALUE_BYTES: usize = 64;
const PLACEMENTS: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

pub(super) fn spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    volume_source::driver(errors, path, spec, "driver");
    pool_name(errors, path, spec, "pool.name");
    counter(errors, path, spec, "pool.generation");
    fields::positive(errors, path, spec, "pool.resourceSliceCount");
    placement(errors, path, spec, &PLACEMENTS);
    if has(spec, "nodeSelector") && list(spec, "nodeSelector.nodeSelectorTerms").len() != 1 {
        errors.invalid_without_value(
            &path.field("nodeSelector.nodeSelectorTerms"),
            "must have exactly one node selector term",
        );
    }
    named_items(errors, path, spec, "sharedCounters", MAX_COUNTER_SETS, counters);
    named_items(
        errors,
        path,
        spec,
        "devices",
        MAX_DEVICES,
        |errors, path, item| {
            device(errors, path, item);
            if flag(spec, "perDeviceNodeSelection") {
                placement(errors, path, item, &PLACEMENTS[..3]);
            } else if PLACEMENTS.iter().any(|field| has(item, field)) {
                errors
                    .invalid_without_value(path, "may select nodes only if `perDeviceNodeSelection` is true");
            }
        },
    );
}

/// Requires that `count`, the number of alternatives that are set, is one.
pub(super) fn one_set(errors: &mut Errors, path: &Path<'_>, count: usize, why: &str) {
    match count {
        0 => errors.required(path, why),
        1 => {}
        _ => errors.invalid_without_value(path, why),
    }
}

/// Requires a list of at most `max` items, whose names are distinct DNS labels. The items of a longer one are
/// not checked.
pub(super) fn named_items(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &Value,
    field: &str,
    max: usize,
    check: impl Fn(&mut Errors, &Path<'_>, &Value),
) {
    fields::unique(errors, path, object, field, "name");
    if list(object, field).len() > max {
        fields::at_most(errors, path, object, field, max);
        return;
    }
    fields::each(errors, path, object, field, |errors, path, item| {
        fields::formatted(errors, path, item, "name", names::dns1123_label);
        check(errors, path, item);
    });
}

pub(super) fn pool_name(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str) {
    fields::max_length(errors, path, object, field, names::SUBDOMAIN_MAX);
    fields::name(errors, path, object, field, |name| {
        name.split('/')
            .flat_map(names::dns1123_subdomain)
            .take(1)
            .collect()
    });
}

fn placement(errors: &mut Errors, path: &Path<'_>, object: &Value, choices: &[&str]) {
    for field in choices.iter().filter(|field| object[field] == false) {
        errors.invalid(&path.field(field), false, "must be either unset or set to true");
    }
    let chosen = choices
        .iter()
        .filter_map(|field| get(object, field))
        .filter(|value| **value != false && **value != "");
    one_set(
        errors,
        path,
        chosen.count(),
        &format!("exactly one of `{}` is required", choices.join("`, `")),
    );
    fields::optional_name(errors, path, object, "nodeName", names::dns1123_subdomain);
    fields::member(errors, path, object, "nodeSelector", node_selector);
}

fn device(errors: &mut Errors, path: &Path<'_>, device: &Value) {
    let attributes = path.field("attributes");
    let capacities = path.field("capacity");
    for (name, attribute) in entries(device, "attributes") {
        let at = attributes.key(name);
        attribute_name(errors, &at, name);
        one_set(
            errors,
            &at,
            entries(attribute, "").count(),
            "exactly one value must be specified",
        );
        fields::max_length(errors, &at, attribute, "string", MAX_VALUE_BYTES);
        fields::max_length(errors, &at, attribute, "version", MAX_VALUE_BYTES);
        fields::optional_name(errors, &at, attribute, "version", |version| {
            Vec::from_iter(
                semver::Version::parse(version)
                    .err()
                    .map(|_| "must be a semantic version".into()),
            )
        });
    }
    for (name, capacity) in entries(device, "capacity") {
        attribute_name(errors, &capacities.key(name), name);
        if !flag(device, "allowMultipleAllocations") {
            fields::forbid(
                errors,
                &capacities.key(name),
                capacity,
                &["requestPolicy"],
                "allowMultipleAllocations must be true",
            );
        }
    }
    let count = entries(device, "attributes")
        .chain(entries(device, "capacity"))
        .count();
    if count > MAX_PROPERTIES {
        errors.invalid(
            path,
            count,
            &format!("the total number of attributes and capacities must not exceed {MAX_PROPERTIES}"),
        );
    }
    fields::at_most(errors, path, device, "taints", MAX_TAINTS);
    fields::each(errors, path, device, "taints", taint);
    fields::unique(errors, path, device, "consumesCounters", "counterSet");
    fields::each(
        errors,
        path,
        device,
        "consumesCounters",
        |errors, path, consumed| {
            fields::name(errors, path, consumed, "counterSet", names::dns1123_label);
            counters(errors, path, consumed);
        },
    );
    binding_conditions(errors, path, device);
}

/// Validates the name of an attribute or capacity: an identifier, with an optional domain.
pub(super) fn attribute_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let identifier = name.split_once('/').map_or(name, |(domain, identifier)| {
        errors.invalid_each(path, domain, names::dns1123_subdomain(&domain.to_lowercase()));
        identifier
    });
    match identifier.len() {
        0 => errors.required(path, "name required"),
        1..=MAX_IDENTIFIER_BYTES => errors.invalid_each(path, identifier, names::c_identifier(identifier)),
        _ => errors.too_long(path, MAX_IDENTIFIER_BYTES),
    }
}

fn counters(errors: &mut Errors, path: &Path<'_>, owner: &Value) {
    let path = path.field("counters");
    if !has(owner, "counters") {
        errors.required(&path, "");
    }
    for (name, _) in entries(owner, "counters") {
        errors.invalid_each(&path.key(name), name, names::dns1123_label(name));
    }
}

/// Validates the binding conditions of a device or of its allocation.
pub(super) fn binding_conditions(errors: &mut Errors, path: &Path<'_>, owner: &Value) {
    let success = "bindingConditions";
    let failure = "bindingFailureConditions";
    for (field, other) in [(success, failure), (failure, success)] {
        fields::at_most(errors, path, owner, field, MAX_BINDING_CONDITIONS);
        fields::distinct(errors, path, owner, field);
        fields::each_name(errors, path, owner, field, names::qualified_name);
        if has(owner, other) && !has(owner, field) {
            errors.invalid(
                &path.field(field),
                Value::Null,
                &format!("{field} are required to use {other}"),
            );
        }
    }
    fields::each(errors, path, owner, failure, |errors, path, condition| {
        if list(owner, success)
            .iter()
            .take(MAX_BINDING_CONDITIONS)
            .any(|other| other == condition)
        {
            errors.invalid(
                path,
                condition.clone(),
                &format!("{failure} must not overlap with {success}"),
            );
        }
    });
}

pub(super) fn taint(errors: &mut Errors, path: &Path<'_>, taint: &Value) {
    fields::formatted(errors, path, taint, "key", names::qualified_name);
    fields::optional_name(errors, path, taint, "value", names::label_value);
    fields::choice(errors, path, taint, "effect", EFFECTS);
}
