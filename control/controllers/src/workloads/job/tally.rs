//! Counts a Job's finished pods, and moves them through `uncountedTerminatedPods` into the status counters.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use k8s_openapi::api::{
    batch::v1::{JobStatus, UncountedTerminatedPods},
    core::v1::Pod,
};
use skiff_objects::PodFacts as _;
use skiff_resources::kinds::job::Indexes;

use super::{
    plan::{MAX_WRITES, ObservedState},
    pod::{self, Attempt},
    policy::{self, Action},
};
use crate::machinery::Object;

/// The results so far: those in the status and those that only the pods show yet.
pub struct Tally {
    /// Succeeded pods or, in an Indexed Job, indexes.
    pub succeeded: i64,
    /// Failed pods, without those that the pod failure policy ignores.
    pub failed: i64,
    /// Indexes that have succeeded.
    pub completed_indexes: Indexes,
    /// Indexes that are not retried.
    pub failed_indexes: Indexes,
    /// The message of a `FailJob` rule that matched.
    pub fatal: Option<String>,
    /// With `backoffLimitPerIndex`, the last failed pod of each index that awaits a retry. It keeps its
    /// finalizer until the replacement exists, because only its annotations hold the failure count of the
    /// index.
    pub retries: BTreeMap<i64, (Attempt, Arc<Pod>)>,
}

/// Parses a list that the API has validated, and drops the indexes that a scale-down has removed.
pub fn parse_indexes(text: Option<&String>, completions: i64) -> Indexes {
    let mut indexes = text
        .and_then(|text| Indexes::parse(text, i64::MAX).ok())
        .unwrap_or_default();
    indexes.truncate(completions);
    indexes
}

/// A counter as the API stores it: absent when zero.
pub fn counter(count: i64) -> Option<i32> {
    (count > 0).then(|| count.try_into().unwrap_or(i32::MAX))
}

fn uncounted(status: &JobStatus) -> [&[String]; 2] {
    let lists = status
        .uncounted_terminated_pods
        .as_ref()
        .map(|u| [&u.succeeded, &u.failed]);
    lists.map_or([&[][..]; 2], |lists| {
        lists.map(|list| list.as_deref().unwrap_or_default())
    })
}

impl Tally {
    /// Adds the pods that `status` does not include yet to its counts.
    pub fn new(observed: &ObservedState<'_>, status: &JobStatus) -> Self {
        let spec = observed.spec;
        let completions = spec.completions.unwrap_or_default().into();
        let [succeeded, failed] = uncounted(status);
        let mut tally = Self {
            succeeded: i64::from(status.succeeded.unwrap_or_default()) + succeeded.len() as i64,
            failed: i64::from(status.failed.unwrap_or_default()) + failed.len() as i64,
            completed_indexes: parse_indexes(status.completed_indexes.as_ref(), completions),
            failed_indexes: parse_indexes(status.failed_indexes.as_ref(), completions),
            fatal: None,
            retries: BTreeMap::new(),
        };
        let listed: HashSet<&str> = succeeded.iter().chain(failed).map(String::as_str).collect();
        for pod in observed
            .tracked()
            .filter(|pod| !listed.contains(pod.uid()) && observed.counts(pod))
        {
            let attempt = observed.attempt(pod);
            if pod.phase() == "Succeeded" {
                tally.succeeded += 1;
                if let Some(attempt) = attempt.filter(|a| !tally.failed_indexes.contains(a.index)) {
                    tally.completed_indexes.insert(attempt.index);
                }
            } else if pod::has_failed(spec, pod) {
                let action = policy::action(spec, pod);
                tally.failed += i64::from(action != Action::Ignore);
                if let (Some(attempt), Some(limit)) = (attempt, spec.backoff_limit_per_index) {
                    tally.fail_attempt(pod, attempt, &action, limit.into());
                }
                if let Action::FailJob(message) = action {
                    tally.fatal.get_or_insert(message);
                }
            }
        }
        if observed.is_indexed() {
            tally.succeeded = tally.completed_indexes.count();
            let replaced: HashSet<i64> = observed
                .active()
                .filter_map(|pod| Some(observed.attempt(pod)?.index))
                .collect();
            tally.retries.retain(|index, _| {
                !replaced.contains(index)
                    && !tally.completed_indexes.contains(*index)
                    && !tally.failed_indexes.contains(*index)
            });
        }
        tally
    }

    fn fail_attempt(&mut self, pod: &Arc<Pod>, attempt: Attempt, action: &Action, limit: i64) {
        let mut next = attempt;
        let count = if *action == Action::Ignore {
            &mut next.ignored
        } else {
            &mut next.failures
        };
        *count = count.saturating_add(1);
        if *action == Action::FailIndex || i64::from(next.failures) > limit {
            if !self.completed_indexes.contains(attempt.index) {
                self.failed_indexes.insert(attempt.index);
            }
        } else if self
            .retries
            .get(&attempt.index)
            .is_none_or(|(other, _)| other.earlier() < next.earlier())
        {
            self.retries.insert(attempt.index, (next, pod.clone()));
        }
    }

    /// Updates the counters and lists in `status`. Returns the pods whose finalizer may be removed once that
    /// is stored.
    pub fn record(
        &self,
        observed: &ObservedState<'_>,
        status: &mut JobStatus,
        stage: Stage,
    ) -> Vec<Arc<Pod>> {
        let spec = observed.spec;
        let tracked: HashSet<&str> = observed.tracked().map(|pod| pod.uid()).collect();
        let settle = |uids: &[String], count: Option<i32>| {
            let left: Vec<String> = uids
                .iter()
                .filter(|uid| tracked.contains(uid.as_str()))
                .cloned()
                .collect();
            (
                counter(i64::from(count.unwrap_or_default()) + (uids.len() - left.len()) as i64),
                left,
            )
        };
        let [succeeded, failed] = uncounted(status);
        let (succeeded_count, mut succeeded) = settle(succeeded, status.succeeded);
        let (failed_count, mut failed) = settle(failed, status.failed);
        let listed: HashSet<String> = succeeded.iter().chain(&failed).cloned().collect();
        let held: HashSet<&str> = self.retries.values().map(|(_, pod)| pod.uid()).collect();
        let mut untrack: Vec<_> = observed
            .tracked()
            .filter(|pod| listed.contains(pod.uid()))
            .cloned()
            .collect();
        for pod in observed.tracked().filter(|pod| !listed.contains(pod.uid())) {
            if untrack.len() >= MAX_WRITES {
                break;
            }
            let has_succeeded = pod.phase() == "Succeeded";
            let has_failed = pod::has_failed(spec, pod);
            if stage == Stage::Running && !has_succeeded && (!has_failed || held.contains(pod.uid())) {
                continue;
            }
            untrack.push(pod.clone());
            if has_succeeded {
                // `completedIndexes` is a set, so an Indexed Job cannot count a success twice.
                if !observed.is_indexed() {
                    succeeded.push(pod.uid().into());
                }
            } else if (has_failed || stage == Stage::Failing)
                && observed.counts(pod)
                && policy::action(spec, pod) != Action::Ignore
            {
                failed.push(pod.uid().into());
            }
        }
        status.succeeded = succeeded_count;
        status.failed = failed_count;
        status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
            succeeded: Some(succeeded).filter(|uids| !uids.is_empty()),
            failed: Some(failed).filter(|uids| !uids.is_empty()),
        });
        if observed.is_indexed() {
            status.succeeded = counter(self.succeeded);
            status.completed_indexes =
                Some(self.completed_indexes.to_string()).filter(|text| !text.is_empty());
            status.failed_indexes = spec
                .backoff_limit_per_index
                .map(|_| self.failed_indexes.to_string());
        }
        untrack
    }
}

/// The stage of a Job, which decides how its unfinished pods are counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Unfinished pods keep their finalizers.
    Running,
    /// The Job has succeeded or is being deleted: they are not counted.
    Ending,
    /// The Job has failed: they count as failed.
    Failing,
}
