//! Validation of a Job's status, which an external controller writes when `managedBy` names one.
//!
//! Most rules apply only when a field they read changes, because a change of the spec can invalidate a stored
//! status.

use std::collections::HashSet;

use serde_json::Value;

use super::{Indexes, policies::parse_indexes};
use crate::{
    age,
    validate::{Errors, Path, counter},
    value::{flag, get, has, int, list, same, text},
};

const STATUS: Path<'static> = Path::root("status");

/// Whether the Job has this condition with status True.
pub(super) fn is_true(job: &Value, type_: &str) -> bool {
    let mut conditions = list(job, "status.conditions").iter();
    conditions.any(|c| c["type"] == type_ && c["status"] == "True")
}

fn is_finished(job: &Value) -> bool {
    is_true(job, "Complete") || is_true(job, "Failed")
}

/// A write to the status subresource.
struct Change<'a> {
    new: &'a Value,
    old: &'a Value,
}

/// Validates a write to the status subresource.
pub(super) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let change = Change { new, old };
    change.counters(errors);
    change.uncounted(errors);
    change.conditions(errors);
    change.times(errors);
    change.indexes(errors);
}

impl Change<'_> {
    fn changed(&self, field: &str) -> bool {
        !same(get(&self.new["status"], field), get(&self.old["status"], field))
    }

    /// Whether the Job is finished, and either `field` changes or the Job was not finished before.
    fn finishes_with(&self, field: &str) -> bool {
        is_finished(self.new) && (!is_finished(self.old) || self.changed(field))
    }

    /// Reports the new value of a status field.
    fn invalid(&self, errors: &mut Errors, field: &str, detail: &str) {
        errors.invalid(&STATUS.field(field), self.new["status"][field].clone(), detail);
    }

    fn counters(&self, errors: &mut Errors) {
        let Self { new, old } = *self;
        let count = |job: &Value, field| int(&job["status"], field).unwrap_or_default();
        for field in ["active", "succeeded", "failed", "ready", "terminating"] {
            counter(errors, &STATUS, &new["status"], field);
        }
        for field in ["active", "terminating"] {
            if self.finishes_with(field) && count(new, field) > 0 {
                self.invalid(errors, field, &format!("{field}>0 is invalid for finished job"));
            }
        }
        if (self.changed("ready") || self.changed("active")) && count(new, "ready") > count(new, "active") {
            self.invalid(errors, "ready", "cannot set more ready pods than active");
        }
        for field in ["failed", "succeeded"] {
            if count(new, field) < count(old, field) && !(field == "succeeded" && self.may_have_shrunk()) {
                let detail = format!("cannot decrease the {field} counter");
                errors.invalid(&STATUS.field(field), count(new, field), &detail);
            }
        }
    }

    /// Whether this is an Indexed Job that can have lost completed indexes in a scale-down.
    fn may_have_shrunk(&self) -> bool {
        let completions = int(self.new, "spec.completions").unwrap_or_default();
        text(self.new, "spec.completionMode") == "Indexed"
            && (int(self.new, "spec.parallelism") == Some(completions)
                || Indexes::parse(text(self.old, "status.completedIndexes"), completions).is_err())
    }

    fn uncounted(&self, errors: &mut Errors) {
        const FIELD: &str = "uncountedTerminatedPods";
        let path = STATUS.field(FIELD);
        let mut seen = HashSet::new();
        for outcome in ["succeeded", "failed"] {
            let path = path.field(outcome);
            for (i, uid) in list(&self.new["status"][FIELD], outcome).iter().enumerate() {
                match text(uid, "") {
                    "" => errors.invalid(&path.index(i), "", "must not be empty"),
                    uid if !seen.insert(uid) => errors.duplicate(&path.index(i), uid),
                    _ => {}
                }
            }
        }
        if !seen.is_empty() && self.finishes_with(FIELD) {
            self.invalid(errors, FIELD, "must be empty for finished job");
        }
    }

    fn conditions(&self, errors: &mut Errors) {
        let Self { new, old } = *self;
        let mut refuse = |detail: String| errors.invalid_without_value(&STATUS.field("conditions"), &detail);
        for (a, b) in [
            ("Complete", "Failed"),
            ("Complete", "FailureTarget"),
            ("SuccessCriteriaMet", "Failed"),
            ("SuccessCriteriaMet", "FailureTarget"),
        ] {
            if is_true(new, a) && is_true(new, b) {
                refuse(format!("cannot set {a}=True and {b}=true conditions"));
            }
        }
        for (terminal, interim) in [("Failed", "FailureTarget"), ("Complete", "SuccessCriteriaMet")] {
            if is_true(new, terminal) && !is_true(new, interim) {
                refuse(format!(
                    "cannot set {terminal}=True condition without the {interim}=true condition"
                ));
            }
        }
        for (type_, adjective) in [
            ("Failed", "terminal "),
            ("Complete", "terminal "),
            ("FailureTarget", "terminal "),
            ("SuccessCriteriaMet", ""),
        ] {
            if is_true(old, type_) && !is_true(new, type_) {
                refuse(format!("cannot disable the {adjective}{type_}=True condition"));
            }
        }
    }

    fn times(&self, errors: &mut Errors) {
        let Self { new, old } = *self;
        let [start, completion] =
            ["status.startTime", "status.completionTime"].map(|f| age::parse(text(new, f)));
        match (completion, is_true(new, "Complete")) {
            (Some(_), false) => {
                let detail = "cannot set completionTime when there is no Complete=True condition";
                self.invalid(errors, "completionTime", detail);
            }
            (None, true) => {
                errors.required(
                    &STATUS.field("completionTime"),
                    "completionTime is required for Complete jobs",
                );
            }
            _ => {}
        }
        if completion.is_some() && completion < start {
            self.invalid(errors, "completionTime", "must be equal to or after `startTime`");
        }
        if completion.is_some() && has(old, "status.completionTime") && self.changed("completionTime") {
            self.invalid(errors, "completionTime", "field is immutable");
        }
        let is_suspended = flag(new, "spec.suspend");
        let never_ran = is_suspended && int(new, "spec.completions") == Some(0);
        if start.is_none() && !never_ran && self.finishes_with("startTime") {
            errors.required(
                &STATUS.field("startTime"),
                "startTime is required for finished job",
            );
        }
        let resumes = is_true(old, "Suspended") && !is_true(new, "Suspended");
        if has(old, "status.startTime") && self.changed("startTime") && !is_suspended && !resumes {
            self.invalid(
                errors,
                "startTime",
                "field is immutable for unsuspended job once set",
            );
        }
    }

    fn indexes(&self, errors: &mut Errors) {
        let Self { new, .. } = *self;
        if !self.changed("completedIndexes") && !self.changed("failedIndexes") {
            return;
        }
        if !text(new, "status.completedIndexes").is_empty() && text(new, "spec.completionMode") != "Indexed" {
            let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
            self.invalid(errors, "completedIndexes", detail);
        }
        if has(new, "status.failedIndexes") && !has(new, "spec.backoffLimitPerIndex") {
            let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
            self.invalid(errors, "failedIndexes", detail);
        }
        let [completed, failed] = ["completedIndexes", "failedIndexes"].map(|field| {
            let limit = match int(new, "spec.completions") {
                Some(completions) if self.changed(field) => completions,
                _ => i64::MAX,
            };
            parse_indexes(errors, &STATUS, field, text(&new["status"], field), limit)
        });
        if completed.count_common(&failed) > 0 {
            self.invalid(
                errors,
                "failedIndexes",
                "failedIndexes and completedIndexes overlap",
            );
        }
    }
}
