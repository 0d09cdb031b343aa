//! The plan for one CronJob: its next status, and the Jobs to create and delete.

use std::{iter::successors, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    Resource as _,
    api::{
        batch::v1::{CronJob, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use skiff_resources::kinds::cron_job::{Schedule, ScheduleError};

use crate::{
    machinery::{Object, Severity, remaining},
    workloads::job::conditions::{self, COMPLETE, FAILED},
};

/// The annotation with the time that a Job was scheduled for. A Job that a user creates from the CronJob does
/// not have it.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// More missed runs than this get a warning.
const MANY_MISSED: usize = 100;
/// A last run or a creation further in the future than this gets a warning.
const MAX_SKEW_SECONDS: i64 = 60;
/// The longest timer. Timers stand still while the host sleeps and ignore steps of the wall clock.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// An event about a run that did not start on time.
#[derive(Clone, PartialEq, Eq)]
pub struct Notice {
    pub type_: Severity,
    pub reason: &'static str,
    pub message: String,
    /// The run that it is about.
    run: Option<Timestamp>,
}

/// The writes of one reconcile, in the order of the fields.
#[derive(Default)]
pub struct Plan {
    pub notice: Option<Notice>,
    /// Running Jobs to delete under the `Replace` policy.
    pub replace: Vec<Arc<Job>>,
    pub create: Option<Job>,
    /// The new status, without the Job in `create`.
    pub status: CronJobStatus,
    /// The reason and message of an event for each Job that leaves `status.active`.
    pub ended: Vec<(&'static str, String)>,
    /// The names of running Jobs that the schedule did not start.
    pub unexpected: Vec<String>,
    /// Finished Jobs beyond the history limits.
    pub prune: Vec<Arc<Job>>,
    pub again: Option<Duration>,
}

/// Computes the plan for a CronJob and the Jobs that it controls.
pub fn plan(cron: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> Plan {
    let mut plan = Plan {
        status: cron.status.clone().unwrap_or_default(),
        ..Plan::default()
    };
    plan.observe(jobs);
    plan.prune_history(jobs, COMPLETE, cron.spec.successful_jobs_history_limit);
    plan.prune_history(jobs, FAILED, cron.spec.failed_jobs_history_limit);
    if cron.spec.suspend != Some(true) && !cron.is_terminating() {
        plan.schedule(cron, jobs, now);
    }
    plan
}

/// Records a running Job in the status.
pub fn add_active(status: &mut CronJobStatus, job: &Job) {
    status.last_schedule_time = status.last_schedule_time.take().max(scheduled_time(job));
    if !is_active(status, job) {
        status.active.get_or_insert_default().push(ObjectReference {
            api_version: Some(Job::API_VERSION.into()),
            kind: Some(Job::KIND.into()),
            namespace: job.metadata.namespace.clone(),
            name: job.metadata.name.clone(),
            uid: job.metadata.uid.clone(),
            resource_version: job.metadata.resource_version.clone(),
            field_path: None,
        });
    }
}

fn is_active(status: &CronJobStatus, job: &Job) -> bool {
    status
        .active
        .iter()
        .flatten()
        .any(|active| active.uid == job.metadata.uid)
}

fn scheduled_time(job: &Job) -> Option<Time> {
    job.annotations().get(SCHEDULED)?.parse().ok().map(Time)
}

impl Plan {
    /// Brings the status in line with the Jobs.
    fn observe(&mut self, jobs: &[Arc<Job>]) {
        let status = &mut self.status;
        for active in status.active.take().into_iter().flatten() {
            let name = active.name.as_deref().unwrap_or_default();
            match jobs
                .iter()
                .find(|job| job.metadata.uid == active.uid)
                .map(|job| conditions::terminal(job))
            {
                None => self
                    .ended
                    .push(("MissingJob", format!("Active job went missing: {name}"))),
                Some(Some(condition)) => {
                    let message = format!("Saw completed job: {name}, condition: {}", condition.type_);
                    self.ended.push(("SawCompletedJob", message));
                }
                Some(None) => status.active.get_or_insert_default().push(active),
            }
        }
        for job in jobs {
            let scheduled = scheduled_time(job);
            if !conditions::is_finished(job) && !job.is_terminating() {
                if scheduled.is_some() {
                    add_active(status, job);
                } else if !is_active(status, job) {
                    self.unexpected.push(job.name().to_owned());
                }
            }
            let completed = job
                .status
                .as_ref()
                .and_then(|status| status.completion_time.clone());
            status.last_schedule_time = status.last_schedule_time.take().max(scheduled);
            status.last_successful_time = status.last_successful_time.take().max(completed);
        }
    }

    fn prune_history(&mut self, jobs: &[Arc<Job>], outcome: &str, limit: Option<i32>) {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
            return;
        };
        let finished = jobs
            .iter()
            .filter(|job| conditions::get(job, outcome).is_some() && !job.is_terminating());
        let mut finished: Vec<_> = finished.cloned().collect();
        finished
            .sort_by_cached_key(|job| (job.status.as_ref().and_then(|s| s.start_time.clone()), job.key()));
        finished.truncate(finished.len().saturating_sub(limit));
        self.prune.extend(finished);
    }

    /// Starts the latest run that is due. Earlier missed runs are dropped.
    fn schedule(&mut self, cron: &CronJob, jobs: &[Arc<Job>], now: Timestamp) {
        let spec = &cron.spec;
        let since = self
            .status
            .last_schedule_time
            .as_ref()
            .or(cron.metadata.creation_timestamp.as_ref());
        let since = since.map_or(now, |time| time.0);
        let schedule = match Schedule::new(&spec.schedule, spec.time_zone.as_deref(), since) {
            Ok(schedule) => schedule,
            Err(error @ ScheduleError::TimeZone(_)) => {
                self.warn("UnknownTimeZone", error.to_string(), None);
                return;
            }
            Err(error) => {
                self.warn("UnparseableSchedule", error.to_string(), None);
                return;
            }
        };
        let Some(next) = schedule.next_after(now) else {
            let message = format!("schedule {:?} has no future run", spec.schedule);
            self.warn("InvalidSchedule", message, None);
            return;
        };
        self.again = remaining(next, 0, now).map(|wait| wait.min(MAX_WAIT));
        // Either clock may be the wrong one, and starting over could repeat runs.
        if since.duration_since(now).as_secs() > MAX_SKEW_SECONDS {
            let message =
                format!("No job starts until after {since}: correct the clock, or recreate the CronJob");
            self.warn("ClockSkew", message, None);
            return;
        }
        let Some(run) = schedule.latest(now) else {
            return;
        };
        // Whole seconds, so that a deadline of 0 admits a run that starts on time.
        if spec
            .starting_deadline_seconds
            .is_some_and(|deadline| now.as_second() - run.as_second() > deadline)
        {
            let time = run.strftime("%a, %d %b %Y %H:%M:%S +0000");
            self.warn(
                "MissSchedule",
                format!("Missed scheduled time to start a job: {time}"),
                Some(run),
            );
            return;
        }
        match spec.concurrency_policy.as_deref() {
            Some("Forbid") if self.status.active.is_some() => {
                let message =
                    "Not starting job because prior execution is running and concurrency policy is Forbid";
                self.notify(Severity::Normal, "JobAlreadyActive", message.into(), Some(run));
                return;
            }
            Some("Replace") => {
                self.replace = jobs
                    .iter()
                    .filter(|job| is_active(&self.status, job))
                    .cloned()
                    .collect();
                self.status.active = None;
            }
            _ => {}
        }
        let mut missed = successors(schedule.next_after(since), |run| schedule.next_after(*run))
            .take_while(|missed| *missed <= run);
        if spec.starting_deadline_seconds.is_none() && missed.nth(MANY_MISSED).is_some() {
            let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", message.into(), Some(run));
        }
        self.create = Some(job_for(cron, &schedule, run));
    }

    fn warn(&mut self, reason: &'static str, message: String, run: Option<Timestamp>) {
        self.notify(Severity::Warning, reason, message, run);
    }

    fn notify(&mut self, type_: Severity, reason: &'static str, message: String, run: Option<Timestamp>) {
        self.notice = Some(Notice {
            type_,
            reason,
            message,
            run,
        });
    }
}

/// The Job of one run. Its name ends in the minutes since the epoch, or in the seconds if minutes would not
/// be unique.
fn job_for(cron: &CronJob, schedule: &Schedule, run: Timestamp) -> Job {
    let template = cron.spec.job_template.clone();
    let from = template.metadata.unwrap_or_default();
    let mut annotations = from.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED.into(), schedule.format(run));
    let suffix = run.as_second() / if schedule.is_sub_minute() { 1 } else { 60 };
    Job {
        metadata: ObjectMeta {
            namespace: cron.metadata.namespace.clone(),
            name: Some(format!("{}-{suffix}", cron.name())),
            labels: from.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![cron.controller_reference()]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}
