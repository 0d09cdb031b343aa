//! The plan for one Job: its next status, and the pods to create, delete and stop tracking.

use std::{collections::HashSet, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, JobCondition, JobSpec, JobStatus},
    core::v1::Pod,
};
use skiff_objects::{Conditions as _, PodFacts as _};

use super::{
    backoff::{self, Streak},
    conditions::{self, COMPLETE, FAILED, FAILURE_TARGET, SUSPENDED},
    pod::{self, Attempt},
    policy,
    tally::{Stage, Tally, counter},
};
use crate::{
    machinery::{Object, seconds},
    workloads::replicaset::rank::deletion_victims,
};

/// The most pods that one reconcile creates, deletes or counts. It also bounds the size of
/// `uncountedTerminatedPods`.
pub const MAX_WRITES: usize = 500;

/// The state that a plan is computed from.
pub struct ObservedState<'a> {
    pub job: &'a Job,
    pub spec: &'a JobSpec,
    /// The Job's pods. Those that are finished and counted may be missing.
    pub pods: &'a [Arc<Pod>],
    /// The uids of the pods whose deletion has been requested.
    pub deleting: HashSet<&'a str>,
    pub streak: Streak,
    /// False in a terminating namespace.
    pub may_create: bool,
}

/// The writes of one reconcile, in the order of the fields.
#[derive(Default)]
pub struct Plan {
    /// One item per new pod; `None` in a NonIndexed Job.
    pub create: Vec<Option<Attempt>>,
    /// The new status. `active` does not include the new pods.
    pub status: JobStatus,
    /// Pods that lose the tracking finalizer.
    pub untrack: Vec<Arc<Pod>>,
    /// Pods to delete once they have lost it.
    pub delete: Vec<Arc<Pod>>,
    /// The time until a backoff delay or the deadline ends.
    pub again: Option<Duration>,
}

impl ObservedState<'_> {
    pub fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// The pod's attempt, if this is an Indexed Job and the pod has a valid index.
    pub fn attempt(&self, pod: &Pod) -> Option<Attempt> {
        if !self.is_indexed() {
            return None;
        }
        Attempt::from_pod(self.spec, pod)
    }

    /// Whether the pod's result counts. In an Indexed Job it needs a valid index.
    pub fn counts(&self, pod: &Pod) -> bool {
        !self.is_indexed() || self.attempt(pod).is_some()
    }

    pub fn tracked(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pod::is_tracked(pod))
    }

    pub fn active(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.unfinished().filter(|pod| !self.deleting.contains(pod.uid()))
    }

    fn unfinished(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| !pod.has_ended())
    }
}

/// Computes the plan for a Job that is not finished.
pub fn plan(observed: &ObservedState<'_>, now: Timestamp) -> Plan {
    let ObservedState { job, spec, .. } = *observed;
    let mut plan = Plan {
        status: job.status.clone().unwrap_or_default(),
        ..Plan::default()
    };
    let tally = Tally::new(observed, &plan.status);
    // The deadline starts again on resume.
    let start = match &plan.status.start_time {
        Some(start) if conditions::get(job, SUSPENDED).is_none() => start.clone(),
        _ => seconds(now),
    };
    let deadline = policy::until_deadline(spec, start.0, now);
    let outcome = policy::outcome(observed, &tally, deadline == Some(Duration::ZERO), now);
    let stage = match &outcome {
        Some(outcome) if outcome.type_ == FAILURE_TARGET => Stage::Failing,
        None if !job.is_terminating() => Stage::Running,
        _ => Stage::Ending,
    };
    plan.untrack = tally.record(observed, &mut plan.status, stage);
    if let Some(outcome) = outcome {
        plan.status.start_time.get_or_insert(start);
        plan.finish(observed, outcome, now);
    } else if stage == Stage::Running {
        plan.again = deadline;
        plan.status.start_time = (spec.suspend != Some(true)).then_some(start);
        plan.set_suspended(observed, now);
        plan.scale(observed, &tally, now);
    }
    let active = observed.active().count();
    plan.status.active = counter(active as i64);
    plan.status.ready = Some(observed.active().filter(|pod| pod.is_ready()).count() as i32);
    plan.status.terminating = Some((observed.unfinished().count() - active) as i32);
    plan
}

impl Plan {
    /// Returns whether the plan only counts the successes and the active pods of a Job that goes on. Those
    /// writes can wait.
    pub fn is_routine(&self, job: &Job) -> bool {
        let mut all = self.status.conditions.iter().flatten();
        all.all(|condition| condition.status != "True")
            && job.status.as_ref().is_some_and(|old| {
                old.conditions == self.status.conditions && old.failed == self.status.failed
            })
            && !job.is_terminating()
            && self.delete.is_empty()
            && self.untrack.len() < MAX_WRITES
            && self.untrack.iter().all(|pod| pod.phase() == "Succeeded")
    }

    /// Deletes the active pods of a Job whose outcome is decided, and sets the terminal condition once all
    /// are ended and counted.
    fn finish(&mut self, observed: &ObservedState<'_>, outcome: JobCondition, now: Timestamp) {
        let untracked: HashSet<&str> = self.untrack.iter().map(|pod| pod.uid()).collect();
        let deletable = observed
            .active()
            .filter(|pod| !pod::is_tracked(pod) || untracked.contains(pod.uid()));
        self.delete = deletable.take(MAX_WRITES).cloned().collect();
        let type_ = if outcome.type_ == FAILURE_TARGET {
            FAILED
        } else {
            COMPLETE
        };
        let reason = outcome.reason.as_deref().unwrap_or_default();
        let terminal = conditions::new(type_, reason, outcome.message.clone().unwrap_or_default(), now);
        conditions::set(&mut self.status, outcome);
        if observed.unfinished().chain(observed.tracked()).next().is_none() {
            conditions::set(&mut self.status, terminal);
            if type_ == COMPLETE {
                // The clock of an earlier leader can have been ahead.
                self.status.completion_time = Some(seconds(now)).max(self.status.start_time.clone());
            }
        }
    }

    fn set_suspended(&mut self, observed: &ObservedState<'_>, now: Timestamp) {
        let was_suspended = conditions::get(observed.job, SUSPENDED).is_some();
        let condition = match (was_suspended, observed.spec.suspend == Some(true)) {
            (false, true) => conditions::new(SUSPENDED, "JobSuspended", "Job suspended", now),
            (true, false) => JobCondition {
                status: "False".into(),
                ..conditions::new(SUSPENDED, "JobResumed", "Job resumed", now)
            },
            _ => return,
        };
        conditions::set(&mut self.status, condition);
    }

    /// Deletes surplus pods, or else creates the missing ones.
    fn scale(&mut self, observed: &ObservedState<'_>, tally: &Tally, now: Timestamp) {
        let spec = observed.spec;
        let active = observed.active().count();
        let parallelism = i64::from(spec.parallelism.unwrap_or(1));
        let wanted = match spec.completions {
            _ if spec.suspend == Some(true) => 0,
            Some(completions) => parallelism.min(i64::from(completions) - tally.succeeded).max(0) as usize,
            // After the first success of a work queue, the other pods run to their end and are not replaced.
            None if tally.succeeded > 0 => active,
            None => parallelism.max(0) as usize,
        };
        self.delete = surplus(observed, wanted, now);
        self.untrack.extend(self.delete.iter().cloned());
        let occupying: Vec<&Arc<Pod>> = if pod::waits_for_termination(spec) {
            observed.unfinished().collect()
        } else {
            observed.active().collect()
        };
        let missing = wanted.saturating_sub(occupying.len()).min(MAX_WRITES);
        if missing == 0 || !self.delete.is_empty() || !observed.may_create {
            return;
        }
        if let (None, Some(delay)) = (spec.backoff_limit_per_index, observed.streak.delay(now)) {
            self.wake_after(delay);
        } else if observed.is_indexed() {
            let occupied = occupying
                .iter()
                .filter_map(|pod| Some(observed.attempt(pod)?.index))
                .collect();
            for index in pending_indexes(spec, tally, &occupied).take(missing) {
                self.start_index(index, tally, now);
            }
        } else {
            self.create = vec![None; missing];
        }
    }

    fn start_index(&mut self, index: i64, tally: &Tally, now: Timestamp) {
        let Some((attempt, failed)) = tally.retries.get(&index) else {
            return self.create.push(Some(Attempt {
                index,
                ..Attempt::default()
            }));
        };
        match backoff::delay(attempt.earlier(), pod::finish_time(failed), now) {
            Some(delay) => self.wake_after(delay),
            None => self.create.push(Some(*attempt)),
        }
    }

    pub fn wake_after(&mut self, delay: Duration) {
        self.again = Some(self.again.map_or(delay, |again| again.min(delay)));
    }
}

/// The active pods to delete: those with an invalid or duplicate index, then those above `wanted`.
fn surplus(observed: &ObservedState<'_>, wanted: usize, now: Timestamp) -> Vec<Arc<Pod>> {
    let mut active: Vec<Arc<Pod>> = observed.active().cloned().collect();
    let mut seen = HashSet::new();
    // Of two pods with one index the ready one stays, or else the older one.
    active.sort_by_key(|pod| {
        (
            !pod::is_tracked(pod),
            !pod.is_ready(),
            pod.metadata.creation_timestamp.clone(),
        )
    });
    let (kept, mut surplus): (Vec<_>, Vec<_>) = active.into_iter().partition(|pod| {
        !observed.is_indexed()
            || observed
                .attempt(pod)
                .is_some_and(|attempt| seen.insert(attempt.index))
    });
    let excess = kept.len().saturating_sub(wanted);
    // Pods without the finalizer go first: an interrupted scale-down has left them, and their result would
    // not be counted.
    let (tracked, untracked): (Vec<_>, Vec<_>) = kept.into_iter().partition(|pod| pod::is_tracked(pod));
    let from_tracked = excess.saturating_sub(untracked.len());
    surplus.extend(untracked.into_iter().take(excess));
    if from_tracked > 0 {
        surplus.extend(deletion_victims(tracked, &[], from_tracked, now));
    }
    surplus.truncate(MAX_WRITES);
    surplus
}

/// The indexes that are neither finished nor `occupied`, in ascending order.
fn pending_indexes(spec: &JobSpec, tally: &Tally, occupied: &HashSet<i64>) -> impl Iterator<Item = i64> {
    let completions = i64::from(spec.completions.unwrap_or_default());
    let after = |index: &i64| Some(tally.completed_indexes.next_absent(index + 1));
    std::iter::successors(after(&-1), after)
        .take_while(move |index| *index < completions)
        .filter(|index| !tally.failed_indexes.contains(*index) && !occupied.contains(index))
}
