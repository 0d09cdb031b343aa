//! Validation of `podFailurePolicy` and `successPolicy`.

use std::collections::HashSet;

use serde_json::Value;
use skiff_objects::containers::init_and_main;

use super::Indexes;
use crate::{
    validate::{Errors, Path, names},
    value::{get, has, int, list, text},
};

/// The most rules in a policy, and the most condition patterns in a rule.
const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;
/// The longest `succeededIndexes`, in bytes.
const MAX_INDEXES_LENGTH: usize = 64 * 1024;

/// Validates the `podFailurePolicy` of a JobSpec, if it has one.
pub(super) fn failure(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let path = path.field("rules");
    for (i, rule) in limited(errors, &path, spec, "podFailurePolicy.rules", MAX_RULES)
        .iter()
        .enumerate()
    {
        let path = path.index(i);
        choice(
            errors,
            &path,
            rule,
            "action",
            &["Count", "FailIndex", "FailJob", "Ignore"],
        );
        if text(rule, "action") == "FailIndex" && !has(spec, "backoffLimitPerIndex") {
            errors.invalid(
                &path.field("action"),
                "FailIndex",
                "requires the backoffLimitPerIndex to be set",
            );
        }
        if let Some(requirement) = get(rule, "onExitCodes") {
            exit_codes(
                errors,
                &path.field("onExitCodes"),
                requirement,
                &spec["template"]["spec"],
            );
        }
        let at = path.field("onPodConditions");
        let patterns = limited(errors, &at, rule, "onPodConditions", MAX_RULES);
        for (i, pattern) in patterns.iter().enumerate() {
            let at = at.index(i);
            let type_ = text(pattern, "type");
            errors.invalid_each(&at.field("type"), type_, names::qualified_name(type_));
            choice(errors, &at, pattern, "status", &["False", "True", "Unknown"]);
        }
        let detail = match (has(rule, "onExitCodes"), !patterns.is_empty()) {
            (true, true) => "specifying both OnExitCodes and OnPodConditions is not supported",
            (false, false) => "specifying one of OnExitCodes and OnPodConditions is required",
            _ => continue,
        };
        errors.invalid_without_value(&path, detail);
    }
}

fn exit_codes(errors: &mut Errors, path: &Path<'_>, requirement: &Value, pod_spec: &Value) {
    choice(errors, path, requirement, "operator", &["In", "NotIn"]);
    let mut containers = init_and_main(pod_spec);
    if let Some(name) = get(requirement, "containerName")
        && !containers.any(|container| container["name"] == *name)
    {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&path.field("containerName"), name.clone(), detail);
    }
    let path = path.field("values");
    let values = limited(errors, &path, requirement, "values", MAX_EXIT_CODES);
    let codes: Vec<i64> = values.iter().filter_map(Value::as_i64).collect();
    if codes.is_empty() {
        errors.invalid(
            &path,
            requirement["values"].clone(),
            "at least one value is required",
        );
    }
    let mut seen = HashSet::new();
    for (i, code) in codes.iter().copied().enumerate() {
        if code == 0 && text(requirement, "operator") == "In" {
            errors.invalid(&path.index(i), code, "must not be 0 for the In operator");
        }
        if !seen.insert(code) {
            errors.duplicate(&path.index(i), code);
        }
    }
    if !codes.is_sorted() {
        errors.invalid(&path, codes, "must be ordered");
    }
}

/// Validates the `successPolicy` of an Indexed Job.
pub(super) fn success(errors: &mut Errors, path: &Path<'_>, policy: &Value, completions: i64) {
    let path = path.field("rules");
    let rules = limited(errors, &path, policy, "rules", MAX_RULES);
    if rules.is_empty() {
        errors.required(
            &path,
            "at least one rules must be specified when the successPolicy is specified",
        );
    }
    for (i, rule) in rules.iter().enumerate() {
        let path = path.index(i);
        let count = int(rule, "succeededCount");
        let indexes = rule["succeededIndexes"].as_str();
        if count.is_none() && indexes.is_none() {
            errors.required(
                &path,
                "at least one of succeededCount or succeededIndexes must be specified",
            );
        }
        let listed = indexes.map(|indexes| {
            let at = path.field("succeededIndexes");
            if indexes.len() > MAX_INDEXES_LENGTH {
                errors.too_long(&at, MAX_INDEXES_LENGTH);
            }
            parse_indexes(errors, &path, "succeededIndexes", indexes, completions).count()
        });
        let at = path.field("succeededCount");
        errors.not_negative(&at, count);
        for (max, what) in [
            (Some(completions), "specified completions"),
            (listed, "indexes in the specified succeededIndexes field"),
        ] {
            if let Some((count, max)) = count.zip(max).filter(|(count, max)| count > max) {
                let detail = format!("must be less than or equal to {max} (the number of {what})");
                errors.invalid(&at, count, &detail);
            }
        }
    }
}

/// Parses the index list in `field`. A malformed list is reported and counts as empty.
pub(super) fn parse_indexes(
    errors: &mut Errors,
    path: &Path<'_>,
    field: &str,
    list: &str,
    completions: i64,
) -> Indexes {
    Indexes::parse(list, completions).unwrap_or_else(|error| {
        errors.invalid(
            &path.field(field),
            list,
            &format!("error parsing {field}: {error}"),
        );
        Indexes::default()
    })
}

/// Returns the list in `field`, and reports it at `path` if it has more than `max` items.
fn limited<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    object: &'a Value,
    field: &str,
    max: usize,
) -> &'a [Value] {
    let items = list(object, field);
    if items.len() > max {
        errors.too_many(path, items.len(), max);
    }
    items
}

/// Requires `field` to be one of `supported`.
fn choice(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str, supported: &[&str]) {
    match text(object, field) {
        "" => {
            let detail = format!(r#"valid values: ["{}"]"#, supported.join(r#"" ""#));
            errors.required(&path.field(field), &detail);
        }
        value => errors.one_of(&path.field(field), value, supported),
    }
}
