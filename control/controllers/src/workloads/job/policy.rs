//! Decides whether a Job has succeeded or failed: the pod failure policy, the limits and the success policy.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{JobCondition, JobSpec, PodFailurePolicyRule, SuccessPolicyRule},
    core::v1::Pod,
};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_resources::kinds::job::Indexes;

use super::{
    conditions::{self, FAILURE_TARGET, SUCCESS_CRITERIA_MET},
    plan::ObservedState,
    pod,
    tally::Tally,
};
use crate::machinery::{Object, pods, remaining};

const POD_FAILURE_POLICY: &str = "PodFailurePolicy";
const BACKOFF_LIMIT: (&str, &str) = (
    "BackoffLimitExceeded",
    "Job has reached the specified backoff limit",
);
const DEADLINE: (&str, &str) = (
    "DeadlineExceeded",
    "Job was active longer than specified deadline",
);
const MAX_FAILED_INDEXES: (&str, &str) = (
    "MaxFailedIndexesExceeded",
    "Job has exceeded the specified maximal number of failed indexes",
);
const FAILED_INDEXES: (&str, &str) = ("FailedIndexes", "Job has failed indexes");

/// The effect of a pod's failure.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// The failure counts towards the backoff limits.
    Count,
    /// The failure does not count.
    Ignore,
    /// The failure counts, and the index is not retried.
    FailIndex,
    /// The failure counts, and the Job fails with this message.
    FailJob(String),
}

/// Applies the first rule of the pod failure policy that matches a failed pod.
pub fn action(spec: &JobSpec, pod: &Pod) -> Action {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    let matched = rules
        .enumerate()
        .find_map(|(i, rule)| Some((i, rule.action.as_str(), cause(rule, pod)?)));
    match matched {
        Some((_, "Ignore", _)) => Action::Ignore,
        Some((_, "FailIndex", _)) => Action::FailIndex,
        Some((i, "FailJob", cause)) => Action::FailJob(format!("{cause} matching FailJob rule at index {i}")),
        _ => Action::Count,
    }
}

/// Describes the container or condition that matches a rule.
fn cause(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    if let Some(wanted) = &rule.on_exit_codes {
        let (name, code) = pods::container_statuses(pod)
            .filter(|c| wanted.container_name.as_ref().is_none_or(|name| *name == c.name))
            .filter_map(|c| Some((&c.name, pod::terminated(c)?.exit_code)))
            .find(|(_, code)| *code != 0 && wanted.values.contains(code) == (wanted.operator == "In"))?;
        return Some(format!(
            "Container {name} for pod {} failed with exit code {code}",
            pod.key()
        ));
    }
    let pattern = rule
        .on_pod_conditions
        .iter()
        .flatten()
        .find(|pattern| pod.has_condition(&pattern.type_, pattern.status.as_deref().unwrap_or("True")))?;
    Some(format!("Pod {} has condition {}", pod.key(), pattern.type_))
}

/// The time left until `activeDeadlineSeconds`: `None` without a running deadline, zero once it has passed.
pub fn until_deadline(spec: &JobSpec, start: Timestamp, now: Timestamp) -> Option<Duration> {
    if spec.suspend == Some(true) {
        return None;
    }
    let seconds = spec.active_deadline_seconds?;
    Some(remaining(start, seconds, now).unwrap_or_default())
}

/// The `FailureTarget` or `SuccessCriteriaMet` condition, once the outcome of the Job is decided. A stored
/// one is final.
pub fn outcome(
    observed: &ObservedState<'_>,
    tally: &Tally,
    is_overdue: bool,
    now: Timestamp,
) -> Option<JobCondition> {
    let ObservedState { job, spec, .. } = *observed;
    if let Some(stored) =
        conditions::get(job, SUCCESS_CRITERIA_MET).or_else(|| conditions::get(job, FAILURE_TARGET))
    {
        return Some(stored.clone());
    }
    if let Some(message) = &tally.fatal {
        return Some(conditions::new(FAILURE_TARGET, POD_FAILURE_POLICY, message, now));
    }
    let completions = spec.completions.map(i64::from);
    let failed_indexes = tally.failed_indexes.count();
    let failures = [
        (is_past_backoff_limit(observed, tally), BACKOFF_LIMIT),
        (is_overdue, DEADLINE),
        (
            spec.max_failed_indexes
                .is_some_and(|max| failed_indexes > max.into()),
            MAX_FAILED_INDEXES,
        ),
        (
            failed_indexes > 0 && Some(failed_indexes + tally.succeeded) >= completions,
            FAILED_INDEXES,
        ),
    ];
    if let Some((_, (reason, message))) = failures.into_iter().find(|(applies, _)| *applies) {
        return Some(conditions::new(FAILURE_TARGET, reason, message, now));
    }
    let mut rules = spec.success_policy.iter().flat_map(|policy| &policy.rules);
    if let Some(i) =
        rules.position(|rule| is_met(rule, &tally.completed_indexes, completions.unwrap_or_default()))
    {
        let message = format!("Matched rules at index {i}");
        return Some(conditions::new(
            SUCCESS_CRITERIA_MET,
            "SuccessPolicy",
            message,
            now,
        ));
    }
    // A work queue, which has no `completions`, needs one success.
    (tally.succeeded >= completions.unwrap_or(1) && observed.active().next().is_none()).then(|| {
        let message = "Reached expected number of succeeded pods";
        conditions::new(SUCCESS_CRITERIA_MET, "CompletionsReached", message, now)
    })
}

fn is_past_backoff_limit(observed: &ObservedState<'_>, tally: &Tally) -> bool {
    let Some(limit) = observed.spec.backoff_limit.map(i64::from) else {
        return false;
    };
    let pod_spec = observed.spec.template.spec.as_ref();
    let restarts_in_place = pod_spec.is_some_and(|spec| spec.restart_policy.as_deref() == Some("OnFailure"));
    let running = observed.pods.iter().filter(|pod| !pod.has_ended());
    let restarts = running
        .flat_map(|pod| pods::container_statuses(pod))
        .map(|c| i64::from(c.restart_count));
    tally.failed > limit || (restarts_in_place && restarts.sum::<i64>() >= limit.max(1))
}

fn is_met(rule: &SuccessPolicyRule, completed: &Indexes, completions: i64) -> bool {
    let needed = rule.succeeded_count.map(i64::from);
    let Some(listed) = &rule.succeeded_indexes else {
        return needed.is_some_and(|needed| completed.count() >= needed.max(1));
    };
    let listed = super::tally::parse_indexes(Some(listed), completions);
    listed.count_common(completed) >= needed.unwrap_or(listed.count()).max(1)
}

/// The reason of the event for a `Failed` condition.
pub fn event_reason(failed: &JobCondition) -> &'static str {
    [
        POD_FAILURE_POLICY,
        BACKOFF_LIMIT.0,
        DEADLINE.0,
        MAX_FAILED_INDEXES.0,
        FAILED_INDEXES.0,
    ]
    .into_iter()
    .find(|reason| failed.reason.as_deref() == Some(*reason))
    .unwrap_or(conditions::FAILED)
}
