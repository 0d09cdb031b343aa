//! Decides which of a volume's jobs runs next. One runs at a time, because they share the checkpoint.
//! So a standby copy ages during a backup or move of its volume.

use std::time::Duration;

use skiff_protocol::volume::{Failure, Settings, Task};
use skiff_support::backoff::delay;
use skiff_volume_plan::node::Job;
use tokio::time::Instant;

/// The time between passes while a move waits for other volumes or a PodDisruptionBudget.
const PRECOPY_PERIOD: Duration = Duration::from_secs(5);
/// How long the final copy may fail before the move is given up, because pods are down meanwhile.
const FINAL_COPY_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay after a permanent failure of a verification: a damaged backup stays damaged, and each attempt
/// downloads it again. A new order is due at once.
const VERIFY_RETRY: Duration = Duration::from_secs(24 * 3600);
/// Pods run for at least this multiple of a pause before the same job pauses them again.
const PAUSE_SPACING: u32 = 4;
/// After this many failures in a row, a failure that has paused the pods counts as permanent, so that a
/// command gives up.
const MAX_FAILED_PAUSES: u32 = 5;

struct Entry {
    job: Job,
    due: Instant,
    has_succeeded: bool,
    failures: u32,
    /// The latest failure, and the time of the first in a row.
    failure: Option<(Failure, Instant)>,
}

#[derive(Default)]
pub(crate) struct JobSchedule {
    entries: Vec<Entry>,
    settings: Settings,
}

impl JobSchedule {
    /// Sets the wanted jobs. A new one is due at once, and all are after a change of the settings.
    pub fn set(&mut self, jobs: Vec<Job>, settings: &Settings, now: Instant) {
        let mut known = std::mem::take(&mut self.entries);
        for job in jobs {
            let found = known.extract_if(.., |entry| entry.job == job).next();
            self.entries.push(found.unwrap_or(Entry {
                job,
                due: now,
                has_succeeded: false,
                failures: 0,
                failure: None,
            }));
        }
        if self.settings != *settings {
            self.settings = settings.clone();
            self.entries.iter_mut().for_each(|entry| entry.due = now);
        }
    }

    /// Returns the jobs that may start, the most urgent first. Only a new move displaces a `running` job.
    pub fn due(&self, running: Option<&Job>, now: Instant) -> Vec<Job> {
        let mut due: Vec<_> = self
            .entries
            .iter()
            .filter(|entry| running.is_none() && entry.due <= now)
            .collect();
        due.sort_by_key(|entry| entry.due);
        let jobs = self.new_move().into_iter().chain(due).map(|entry| &entry.job);
        jobs.filter(|job| Some(*job) != running).cloned().collect()
    }

    /// Returns when another job becomes due.
    pub fn next_due(&self, now: Instant) -> Option<Instant> {
        self.entries
            .iter()
            .map(|entry| entry.due)
            .filter(|due| *due > now)
            .min()
    }

    fn new_move(&self) -> Option<&Entry> {
        self.entries.first().filter(|entry| {
            entry.job.task().0 == Task::Handover && !entry.has_succeeded && entry.failures == 0
        })
    }

    pub fn wants(&self, job: &Job) -> bool {
        self.entries.iter().any(|entry| entry.job == *job)
    }

    /// Records the end of an attempt that paused the pods for `pause`.
    pub fn finish(&mut self, job: &Job, failure: Option<Failure>, pause: Duration, now: Instant) {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.job == *job) else {
            return;
        };
        let interval = Duration::from_millis(self.settings.standby_millis.unwrap_or_default());
        let backoff = |first, max| {
            delay(
                Duration::from_millis(first),
                Duration::from_secs(max),
                entry.failures,
            )
        };
        let wait = match (job, &failure) {
            (Job::Standby(..), None) => interval.max(Duration::from_secs(1)),
            (_, None) => PRECOPY_PERIOD,
            (Job::FinalCopy(..), _) => backoff(50, 1),
            (Job::Precopy(..), _) => backoff(100, 5),
            (Job::Standby(..), _) => backoff(1000, interval.as_secs().max(10)),
            (Job::Verify(_), Some(failure)) if failure.is_permanent => VERIFY_RETRY,
            (Job::Fill(..) | Job::Backup(_) | Job::Verify(_), _) => backoff(1000, 900),
        };
        entry.due = now + wait.max(pause * PAUSE_SPACING);
        entry.has_succeeded |= failure.is_none();
        entry.failures = failure.as_ref().map_or(0, |_| entry.failures + 1);
        let since = entry.failure.take().map_or(now, |(_, since)| since);
        entry.failure = failure.map(|mut failure| {
            failure.is_permanent |= matches!(job, Job::FinalCopy(..)) && now - since >= FINAL_COPY_TIMEOUT;
            failure.is_permanent |= !pause.is_zero() && entry.failures >= MAX_FAILED_PAUSES;
            (failure, since)
        });
    }

    pub fn failures(&self) -> impl Iterator<Item = (Task, Failure)> {
        self.entries
            .iter()
            .filter_map(|entry| Some((entry.job.task().0, entry.failure.clone()?.0)))
    }

    /// Returns the jobs whose latest attempt succeeded.
    pub fn succeeded(&self) -> impl Iterator<Item = &Job> {
        self.entries
            .iter()
            .filter(|entry| entry.has_succeeded && entry.failures == 0)
            .map(|entry| &entry.job)
    }
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::{Id, Seal};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn failure() -> Option<Failure> {
        Some(Failure {
            id: Id(1),
            message: String::new(),
            is_permanent: false,
        })
    }

    #[test]
    fn a_new_move_goes_first_but_a_failing_one_starves_no_backup() {
        let mut table = JobSchedule::default();
        let now = Instant::now();
        let copy = Job::Precopy(Id(1), "b".into());
        let backup = Job::Backup(Id(2));
        table.set(vec![backup.clone()], &Settings::default(), now);
        table.set(
            vec![copy.clone(), backup.clone()],
            &Settings::default(),
            now + SECOND,
        );
        assert_eq!(table.due(Some(&backup), now + SECOND).first(), Some(&copy));
        table.finish(&copy, failure(), Duration::ZERO, now + SECOND);
        assert_eq!(table.due(Some(&backup), now + 9 * SECOND), []);
        assert_eq!(table.due(None, now + 9 * SECOND), [backup, copy]);
    }

    #[test]
    fn retries_do_not_keep_pods_paused_or_stopped() {
        let mut table = JobSchedule::default();
        let now = Instant::now();
        let standby = Job::Standby(Id(1), "b".into());
        table.set(vec![standby.clone()], &Settings::default(), now);
        table.finish(&standby, failure(), 10 * SECOND, now);
        assert_eq!(table.next_due(now).unwrap(), now + 40 * SECOND);
        for failures in 2..=MAX_FAILED_PAUSES {
            table.finish(&standby, failure(), SECOND, now);
            assert_eq!(
                table.failures().next().unwrap().1.is_permanent,
                failures == MAX_FAILED_PAUSES
            );
        }

        let last = Job::FinalCopy(Id(1), "b".into(), Seal::default());
        table.set(vec![last.clone()], &Settings::default(), now);
        for (seconds, is_given_up) in [(0, false), (119, false), (120, true)] {
            table.finish(&last, failure(), Duration::ZERO, now + seconds * SECOND);
            assert_eq!(table.failures().next().unwrap().1.is_permanent, is_given_up);
        }
    }
}
