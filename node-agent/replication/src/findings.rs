//! The results of an owner's jobs, which are kept until its report has them. After a restart, the worker uses its previous report.

use std::{cmp::Reverse, time::Duration};

use skiff_protocol::volume::{
    Backup, Candidate, CopyKind, HeldCopy, Id, MAX_REPORT_BYTES, Report, Status, VOLUME_ID, Verification,
    encode,
};
use skiff_volume_plan::node::{Disk, Job};
use tokio::time::Instant;

/// How often a repository is inspected while one of its backups keeps pods waiting. A user may remove that backup.
const INSPECTION_PERIOD: Duration = Duration::from_secs(60);
/// The limit of the inspection period, which doubles after each inspection that fails.
const LONGEST_INSPECTION_PERIOD: Duration = Duration::from_secs(3600);

/// The results of one attempt, even if it failed later.
#[derive(Default)]
pub(crate) struct Results {
    /// How long the attempt paused the pods.
    pub pause: Option<Duration>,
    /// The backups that the volume does not continue, if the attempt inspected the repository.
    pub other_backups: Option<Vec<HeldCopy>>,
    /// The mount point in the volume that a checkpoint left out, if any. `None` if no checkpoint was taken.
    pub left_out: Option<Option<String>>,
    pub backup: Option<Backup>,
    pub verified: Option<Verification>,
}

/// The circumstances under which a repository is inspected. Any change of them calls for a new inspection.
#[derive(Clone, PartialEq)]
pub(crate) struct Occasion {
    repository: String,
    survey: Option<Id>,
    tenure: Option<Id>,
}

impl Occasion {
    /// Returns the current occasion, or `None` if there is no repository to inspect, or no access to it.
    pub fn of(status: &Status, disk: &Disk) -> Option<Self> {
        let placement = &status.placement;
        Some(Self {
            repository: placement
                .settings
                .backup_repository
                .clone()
                .filter(|_| placement.fill.is_none())?,
            survey: placement.survey,
            tenure: disk.lineage(VOLUME_ID).map(|lineage| lineage.tenure),
        })
    }
}

#[derive(Default)]
pub(crate) struct Findings {
    results: Results,
    inspected: Option<(Occasion, Instant)>,
    failed_inspections: u32,
}

impl Findings {
    /// Takes over the results of an attempt that was started on this occasion.
    pub fn add(&mut self, job: &Job, occasion: Option<Occasion>, new: Results) {
        if new.other_backups.is_some() {
            self.failed_inspections = 0;
        } else if *job == Job::Inspect {
            self.failed_inspections += 1;
        }
        let known = &mut self.results;
        // A standby's pause is reported only if it has halved or doubled, because each new value costs two writes to the store.
        let is_news = |new: &Duration| {
            !matches!(job, Job::Standby(..))
                || known.pause.is_none_or(|old| !(old / 2..=old * 2).contains(new))
        };
        known.pause = new.pause.filter(is_news).or(known.pause);
        known.other_backups = new.other_backups.or(known.other_backups.take());
        known.left_out = new.left_out.or(known.left_out.take());
        known.backup = new.backup.or(known.backup.take());
        known.verified = new.verified.or(known.verified.take());
        // A failed inspection counts too: an unreadable repository keeps no pod waiting, and the next backup reports it.
        if *job == Job::Inspect {
            self.inspected = occasion.map(|occasion| (occasion, Instant::now()));
        }
    }

    /// Whether a job has succeeded already, although the status may not show that yet.
    pub fn has_done(&self, job: &Job) -> bool {
        let Results { backup, verified, .. } = &self.results;
        backup
            .as_ref()
            .is_some_and(|done| *job == Job::Backup(done.order))
            || verified
                .as_ref()
                .is_some_and(|done| *job == Job::Verify(done.order))
    }

    /// Whether the repository was inspected on this occasion.
    pub fn has_inspected(&self, occasion: Option<&Occasion>) -> bool {
        occasion.is_none_or(|occasion| {
            self.inspected
                .as_ref()
                .is_some_and(|(known, _)| known == occasion)
        })
    }

    /// Whether to inspect again, because the last inspection failed, or found a backup that keeps pods waiting.
    pub fn is_inspection_due(&self, are_pods_waiting: bool) -> bool {
        let failures = self.failed_inspections;
        let period = skiff_support::backoff::delay(
            INSPECTION_PERIOD,
            LONGEST_INSPECTION_PERIOD,
            failures.saturating_sub(1),
        );
        (are_pods_waiting || failures > 0)
            && self
                .inspected
                .as_ref()
                .is_some_and(|(_, time)| time.elapsed() > period)
    }

    /// Returns the backups that the volume was last found not to continue.
    pub fn other_backups(&self, earlier: &Report) -> Vec<HeldCopy> {
        let reported = earlier
            .copies
            .iter()
            .flatten()
            .filter(|copy| copy.kind == CopyKind::Backup);
        self.results
            .other_backups
            .clone()
            .unwrap_or_else(|| reported.cloned().collect())
    }

    /// Adds the findings to the owner's report.
    pub fn complete(&self, report: &mut Report, earlier: &Report) {
        let Results {
            pause,
            left_out,
            backup,
            verified,
            ..
        } = &self.results;
        report.pause_millis = pause
            .map(|pause| pause.as_millis() as u64)
            .or(earlier.pause_millis);
        report.left_out = left_out.clone().unwrap_or_else(|| earlier.left_out.clone());
        report.backup = backup.clone().or_else(|| earlier.backup.clone());
        report.verified.clone_from(verified);
    }
}

/// Drops copies from a report until it fits the servers' limit: first the ones that a user has abandoned, and then the oldest.
pub(crate) fn shorten(report: &mut Report, status: &Status) {
    let Some(copies) = &mut report.copies else { return };
    copies.sort_by_cached_key(|copy| {
        let candidate = Candidate::of("", copy).filter(|_| copy.kind >= CopyKind::Aside);
        candidate.map(|copy| {
            (
                status.placement.abandoned.contains(&copy.abandonment()),
                Reverse(copy.lineage.depth()),
            )
        })
    });
    while encode(report).len() > MAX_REPORT_BYTES
        && let Some(copies) = &mut report.copies
        && !copies.is_empty()
    {
        copies.pop();
    }
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::{Content, Lineage};

    use super::*;

    #[test]
    fn a_report_with_many_copies_keeps_the_volume_and_those_that_nobody_has_given_up() {
        let copy = |kind, number| {
            let lineage = (0..70).fold(Lineage::new(Id(number)), |last, id| {
                last.next(None, Id(number * 100 + id))
            });
            HeldCopy {
                kind,
                id: Id(number),
                content: Some(Content {
                    lineage,
                    time: Default::default(),
                }),
            }
        };
        let asides = (10..50).map(|number| copy(CopyKind::Aside, number));
        let mut report = Report {
            copies: Some(asides.chain([copy(CopyKind::Volume, 50)]).collect()),
            ..Report::default()
        };
        let mut status = Status::default();
        status.placement.abandoned = (10..49).map(Id).collect();
        shorten(&mut report, &status);
        assert!(encode(&report).len() <= MAX_REPORT_BYTES);
        assert_eq!(
            Vec::from_iter(report.copies.unwrap().iter().take(2).map(|copy| copy.id)),
            [Id(50), Id(49)]
        );
    }
}
