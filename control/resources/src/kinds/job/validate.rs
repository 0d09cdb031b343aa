//! Validation of a Job and of a JobSpec.

use serde_json::{Map, Value};

use super::{GENERATED_LABELS, policies};
use crate::{
    kinds::pod,
    selector::LabelSelector,
    validate::{
        Errors, Path, counter, labels,
        meta::{self, Scope},
        names,
    },
    value::{flag, get, has, int, text},
};

/// The largest `parallelism` and `maxFailedIndexes` of an Indexed Job. It keeps the index lists in the status
/// small.
pub(super) const MANY_INDEXES: i64 = 100_000;
/// The limit of both when `completions` is above [`MANY_INDEXES`] and indexes can fail.
pub(super) const MAX_WITH_MANY_INDEXES: i64 = 10_000;
const MAX_MANAGED_BY: usize = 63;

/// Validates a whole Job.
pub(super) fn job(errors: &mut Errors, job: &Value) {
    meta::object(errors, job, Scope::Namespaced, names::dns1123_subdomain);
    if !flag(job, "spec.manualSelector") && get(job, "spec.selector").is_some() {
        generated_selector(errors, job);
    }
    spec(errors, &Path::root("spec"), &job["spec"]);
    let selector = get(job, "spec.selector");
    match selector {
        None => errors.required(&Path::root("spec.selector"), ""),
        Some(_) => labels::selector(errors, &Path::root("spec.selector"), selector),
    }
    let template = &job["spec"]["template"];
    if selector.is_none() || LabelSelector::from_object(selector).is_ok_and(|s| !s.matches(template)) {
        errors.invalid(
            &Path::root("spec.template.metadata.labels"),
            template["metadata"]["labels"].clone(),
            "`selector` does not match template `labels`",
        );
    }
    if let ("Indexed", Some(completions @ 1..)) =
        (text(job, "spec.completionMode"), int(job, "spec.completions"))
    {
        let name = text(job, "metadata.name");
        let hostname = format!("{name}-{}", completions - 1);
        if !names::dns1123_label(&hostname).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {hostname}");
            errors.invalid(&Path::root("metadata.name"), name, &detail);
        }
    }
}

fn generated_selector(errors: &mut Errors, job: &Value) {
    let path = Path::root("spec.template.metadata.labels");
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    let mut expected = Map::new();
    for (label, from) in GENERATED_LABELS {
        let value = text(job, from);
        let detail = format!("must be '{value}'");
        match labels.get(label) {
            None => errors.required(&path.key(label), &detail),
            Some(found) if found != value => errors.invalid(&path.key(label), labels.clone(), &detail),
            Some(_) => {}
        }
        expected.insert(label.into(), value.into());
    }
    if let Some(selector) = get(job, "spec.selector")
        && LabelSelector::from_object(Some(selector)).is_ok_and(|s| !s.matches_labels(Some(&expected.into())))
    {
        let path = Path::root("spec.selector");
        errors.invalid(&path, selector.clone(), "`selector` not auto-generated");
    }
}

/// Validates a JobSpec except for its selector.
pub(crate) fn spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        counter(errors, path, spec, field);
    }
    if has(spec, "maxFailedIndexes") && !has(spec, "backoffLimitPerIndex") {
        errors.required(
            &path.field("backoffLimitPerIndex"),
            "when maxFailedIndexes is specified",
        );
    }
    if has(spec, "managedBy") {
        managed_by(errors, &path.field("managedBy"), text(spec, "managedBy"));
    }
    match spec["completionMode"].as_str() {
        Some("Indexed") => indexed(errors, path, spec),
        Some("NonIndexed") | None => {
            for field in ["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"] {
                if let Some(value) = get(spec, field) {
                    errors.invalid(
                        &path.field(field),
                        value.clone(),
                        "requires indexed completion mode",
                    );
                }
            }
        }
        Some(other) => errors.not_supported(&path.field("completionMode"), other, &["NonIndexed", "Indexed"]),
    }
    policies::failure(errors, &path.field("podFailurePolicy"), spec);
    let has_failure_policy = has(spec, "podFailurePolicy");
    let supported: &[&str] = if has_failure_policy {
        &["Failed"]
    } else {
        &["Failed", "TerminatingOrFailed"]
    };
    if let Some(policy) = spec["podReplacementPolicy"]
        .as_str()
        .filter(|p| !supported.contains(p))
    {
        errors.not_supported(&path.field("podReplacementPolicy"), policy, supported);
    }
    pod::validate::template(errors, &path.field("template"), &spec["template"]);
    let at = path.field("template.spec.restartPolicy");
    match text(spec, "template.spec.restartPolicy") {
        "Always" | "" => errors.required(&at, r#"valid values: "OnFailure", "Never""#),
        "OnFailure" if has_failure_policy => {
            let detail = r#"only "Never" is supported when podFailurePolicy is specified"#;
            errors.invalid(&at, "OnFailure", detail);
        }
        other => errors.one_of(&at, other, &["OnFailure", "Never"]),
    }
}

fn indexed(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let at_most = |errors: &mut Errors, field: &str, max: i64, limit: &str| {
        if let Some(value) = int(spec, field).filter(|value| *value > max) {
            let detail = format!("must be less than or equal to {limit}");
            errors.invalid(&path.field(field), value, &detail);
        }
    };
    let completions = int(spec, "completions");
    if completions.is_none() {
        errors.required(&path.field("completions"), "when completion mode is Indexed");
    }
    let limit = format!("{MANY_INDEXES} when completion mode is Indexed");
    at_most(errors, "parallelism", MANY_INDEXES, &limit);
    at_most(
        errors,
        "maxFailedIndexes",
        completions.unwrap_or(i64::MAX),
        "completions",
    );
    at_most(
        errors,
        "maxFailedIndexes",
        MANY_INDEXES,
        &MANY_INDEXES.to_string(),
    );
    if completions > Some(MANY_INDEXES) && has(spec, "backoffLimitPerIndex") {
        if !has(spec, "maxFailedIndexes") {
            let detail = format!("must be specified when completions is above {MANY_INDEXES}");
            errors.required(&path.field("maxFailedIndexes"), &detail);
        }
        let limit = format!(
            "{MAX_WITH_MANY_INDEXES} when completions are above {MANY_INDEXES} and used with backoff limit per index"
        );
        at_most(errors, "parallelism", MAX_WITH_MANY_INDEXES, &limit);
        at_most(errors, "maxFailedIndexes", MAX_WITH_MANY_INDEXES, &limit);
    }
    if let (Some(policy), Some(completions)) = (get(spec, "successPolicy"), completions) {
        policies::success(errors, &path.field("successPolicy"), policy, completions);
    }
}

/// Validates a controller name: a domain, a slash and a URL path.
fn managed_by(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let is_path_character = |c: char| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c);
    match name.split_once('/') {
        _ if name.is_empty() => errors.required(path, ""),
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            errors.invalid_each(path, domain, names::dns1123_subdomain(domain));
            if !rest.chars().all(is_path_character) {
                let detail = r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')";
                errors.invalid(path, rest, detail);
            }
        }
        _ => errors.invalid(
            path,
            name,
            r#"must be a domain-prefixed path (such as "acme.io/foo")"#,
        ),
    }
    if name.len() > MAX_MANAGED_BY {
        errors.too_long(path, MAX_MANAGED_BY);
    }
}
