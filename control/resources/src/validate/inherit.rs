//! Decides which validation errors a controller may copy from a stored pod template, so that a workload from
//! an earlier release can still replace its pods.
//!
//! Only the errors with which releases up to 0.2.0 ran pods are inherited. Others are refused, because 0.1.0
//! stored some templates unvalidated, and a node relies on valid names, paths and resources.

use super::{MAX_ERRORS, errors::is_consequence, ratchet::steps};
use crate::FieldError;

/// The fields whose errors are inherited, at any depth.
const FIELDS: &[&str] = &[
    "affinity",
    "annotations",
    "claims",
    "configMapKeyRef",
    "envFrom",
    "hostnameOverride",
    "preemptionPolicy",
    "procMount",
    "recursiveReadOnly",
    "resizePolicy",
    "runtimeClassName",
    "seLinuxChangePolicy",
    "searches",
    "secretKeyRef",
    "sleep",
    "topologySpreadConstraints",
    "windowsOptions",
];

/// The rules whose errors are inherited in any field, each given by the start of the error's detail.
const RULES: &[&str] = &[
    "conflicting duplicate paths",
    "apparmor profile in annotation",
    "apparmor type in annotation",
    "seccomp profile in annotation",
    "seccomp type in annotation",
];

/// The rules that the pod of a valid template can break, after label keys are merged or a LimitRange has
/// added defaults. Each is the start of a path and of a detail.
const POD_RULES: [(&str, &str); 4] = [
    ("spec.affinity.", DUPLICATE_KEY),
    ("spec.topologySpreadConstraints[", DUPLICATE_KEY),
    (
        "spec.resources.",
        "must be greater than or equal to aggregate container requests",
    ),
    ("spec.resources.", "must be less than or equal to pod limits"),
];
const DUPLICATE_KEY: &str = "exists in both matchLabelKeys and labelSelector";

/// Whether all errors of a new object come from its owner's template, which has the errors `of_owner`.
pub(crate) fn are_inherited(errors: &[FieldError], of_owner: &[FieldError]) -> bool {
    let is_inherited = |error: &FieldError| {
        let is_harmless = steps(&error.field).any(|step| FIELDS.contains(&step))
            || error.message.starts_with("Unsupported value: \"\":")
            || breaks(error, RULES);
        // The two paths have different prefixes, so only their last steps are compared.
        let is_same = |known: &FieldError| {
            known.message == error.message && steps(&known.field).last() == steps(&error.field).last()
        };
        is_consequence(error) || breaks_pod_rule(error) || is_harmless && of_owner.iter().any(is_same)
    };
    errors.len() < MAX_ERRORS && errors.iter().all(is_inherited)
}

/// Whether an error is about one of `rules`. Looks only at the last part of the message, because the parts
/// before it quote the user's value.
fn breaks(error: &FieldError, rules: &[&str]) -> bool {
    let detail = error.message.rsplit(": ").next().unwrap_or_default();
    !detail.contains('"') && rules.iter().any(|rule| detail.starts_with(rule))
}

fn breaks_pod_rule(error: &FieldError) -> bool {
    let path = error.field.trim_start_matches("spec.template.");
    POD_RULES
        .iter()
        .any(|(start, rule)| path.starts_with(start) && breaks(error, &[rule]))
}
