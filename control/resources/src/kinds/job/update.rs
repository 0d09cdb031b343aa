//! Validation of changes to a Job's spec.

use serde_json::Value;

use super::status;
use crate::{
    validate::{Errors, Path},
    value::{entries, flag, has, int, list_mut, remove, text},
};

/// Reports changes to immutable fields.
pub(super) fn spec(errors: &mut Errors, new: &Value, old: &Value) {
    let immutable = |errors: &mut Errors, field: &str| {
        errors.immutable_field(field, new, old);
    };
    if text(new, "spec.completionMode") != "Indexed" {
        immutable(errors, "spec.completions");
    } else if let Some(completions) = int(new, "spec.completions")
        && ![int(old, "spec.completions"), int(new, "spec.parallelism")].contains(&Some(completions))
    {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.invalid(&Path::root("spec.completions"), completions, detail);
    }
    immutable(errors, "spec.selector");
    if is_template_mutable(old) {
        let [new, old] = [new, old].map(immutable_part);
        errors.immutable(&Path::root("spec.template"), Some(&new), Some(&old));
    } else {
        immutable(errors, "spec.template");
    }
    for field in [
        "spec.completionMode",
        "spec.podFailurePolicy",
        "spec.backoffLimitPerIndex",
        "spec.managedBy",
        "spec.successPolicy",
    ] {
        immutable(errors, field);
    }
}

/// Whether the Job is suspended and has no active pods, so that a queueing system may choose where and how
/// large it runs.
fn is_template_mutable(job: &Value) -> bool {
    flag(job, "spec.suspend")
        && int(job, "status.active").unwrap_or_default() == 0
        && (!has(job, "status.startTime") || status::is_true(job, "Suspended"))
}

/// The pod template without the fields that may change while the Job is suspended.
fn immutable_part(job: &Value) -> Value {
    let mut template = job["spec"]["template"].clone();
    for field in [
        "metadata.labels",
        "metadata.annotations",
        "spec.affinity.nodeAffinity",
        "spec.nodeSelector",
        "spec.tolerations",
        "spec.schedulingGates",
    ] {
        remove(&mut template, field);
    }
    if entries(&template, "spec.affinity").all(|(_, value)| value.is_null()) {
        remove(&mut template, "spec.affinity");
    }
    for containers in ["spec.containers", "spec.initContainers"] {
        for container in list_mut(&mut template, containers) {
            remove(container, "resources");
        }
    }
    template
}
