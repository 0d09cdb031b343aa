//! Job conditions.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};

use crate::machinery::seconds;

/// The Job has succeeded and all its pods have ended.
pub const COMPLETE: &str = "Complete";
/// The Job has failed and all its pods have ended.
pub const FAILED: &str = "Failed";
/// The Job becomes [`COMPLETE`] when its pods have ended.
pub const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";
/// The Job becomes [`FAILED`] when its pods have ended.
pub const FAILURE_TARGET: &str = "FailureTarget";
/// The Job runs no pods until it is resumed.
pub const SUSPENDED: &str = "Suspended";

/// The condition of this type, if its status is True.
pub fn get<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|c| c.type_ == type_ && c.status == "True")
}

/// The [`COMPLETE`] or [`FAILED`] condition.
pub fn terminal(job: &Job) -> Option<&JobCondition> {
    get(job, COMPLETE).or_else(|| get(job, FAILED))
}

/// Whether the Job is complete or has failed.
pub fn is_finished(job: &Job) -> bool {
    terminal(job).is_some()
}

/// A condition with status True.
pub(super) fn new(type_: &str, reason: &str, message: impl Into<String>, now: Timestamp) -> JobCondition {
    JobCondition {
        type_: type_.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_probe_time: Some(seconds(now)),
        last_transition_time: Some(seconds(now)),
    }
}

/// Adds a condition, or replaces the one of its type.
pub(super) fn set(status: &mut JobStatus, condition: JobCondition) {
    let conditions = status.conditions.get_or_insert_default();
    match conditions.iter_mut().find(|c| c.type_ == condition.type_) {
        Some(existing) => *existing = condition,
        None => conditions.push(condition),
    }
}
