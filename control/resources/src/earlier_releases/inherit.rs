//! Decides which validation errors a controller may copy from a stored pod template, so that a workload from
//! an earlier release can still replace its pods.
//!
//! Only the errors with which releases up to 0.2.0 ran pods are inherited. Others are refused, because 0.1.0
//! stored some templates unvalidated, and a node relies on valid names, paths and resources.

use super::ratchet::{is_consequence, steps};
use crate::{FieldError, TolerableRule, validate::MAX_ERRORS};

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

/// The rules whose errors are inherited in any field.
const RULES: [TolerableRule; 3] = [
    TolerableRule::EmptyChoice,
    TolerableRule::DuplicateProjectedPath,
    TolerableRule::ProfileMismatch,
];

/// Whether all errors of a new object come from its owner's template, which has the errors `of_owner`.
pub(super) fn are_inherited(errors: &[FieldError], of_owner: &[FieldError]) -> bool {
    let is_inherited = |error: &FieldError| {
        let is_harmless = steps(&error.field).any(|step| FIELDS.contains(&step))
            || error.rule.is_some_and(|rule| RULES.contains(&rule));
        // The two paths have different prefixes, so only their last steps are compared.
        let is_same = |known: &FieldError| {
            known.message == error.message && steps(&known.field).last() == steps(&error.field).last()
        };
        is_consequence(error) || breaks_pod_rule(error) || is_harmless && of_owner.iter().any(is_same)
    };
    errors.len() < MAX_ERRORS && errors.iter().all(is_inherited)
}

/// Whether an error is one that the pod of a valid template can have, after label keys are merged or a
/// LimitRange has added defaults.
fn breaks_pod_rule(error: &FieldError) -> bool {
    let path = error.field.trim_start_matches("spec.template.");
    match error.rule {
        Some(TolerableRule::DuplicateLabelKey) => {
            path.starts_with("spec.affinity.") || path.starts_with("spec.topologySpreadConstraints[")
        }
        Some(TolerableRule::PodResourcesTooLow) => path.starts_with("spec.resources."),
        _ => false,
    }
}
