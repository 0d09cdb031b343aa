//! The results of an owner's jobs, which are kept until its report has them. After a restart, the worker uses
//! its previous report.

use std::{cmp::Reverse, time::Duration};

use skiff_protocol::volume::{Backup, CopyKind, MAX_REPORT_BYTES, Report, Status, Verification, encode};
use skiff_volume_plan::{inventory::Candidate, node::Job};

/// The most unknown sources in a report, each of which has a message.
const MAX_UNKNOWN: usize = 6;

/// The results of one attempt, even if it failed later, or the latest ones of all attempts.
#[derive(Default)]
pub(crate) struct Results {
    /// How long the attempt paused the pods.
    pub pause: Option<Duration>,
    /// The mount point in the volume that a checkpoint left out, if any. `None` if no checkpoint was taken.
    pub left_out: Option<Option<String>>,
    pub backup: Option<Backup>,
    pub verified: Option<Verification>,
}

impl Results {
    /// Takes over the results of an attempt.
    pub fn add(&mut self, job: &Job, new: Self) {
        // A standby's pause is reported only if it has halved or doubled, because each new value costs two
        // writes to the store.
        let is_news = |new: &Duration| {
            !matches!(job, Job::Standby(..))
                || self.pause.is_none_or(|old| !(old / 2..=old * 2).contains(new))
        };
        self.pause = new.pause.filter(is_news).or(self.pause);
        self.left_out = new.left_out.or(self.left_out.take());
        self.backup = new.backup.or(self.backup.take());
        self.verified = new.verified.or(self.verified.take());
    }

    /// Whether a job has succeeded already, although the status may not show that yet.
    pub fn has_done(&self, job: &Job) -> bool {
        match job {
            Job::Backup(order) => self.backup.as_ref().is_some_and(|done| done.order == *order),
            Job::Verify(order) => self.verified.as_ref().is_some_and(|done| done.order == *order),
            _ => false,
        }
    }

    /// Adds the results to the owner's report.
    pub fn complete(&self, report: &mut Report, earlier: &Report) {
        let pause_millis = self.pause.map(|pause| pause.as_millis() as u64);
        report.pause_millis = pause_millis.or(earlier.pause_millis);
        report.left_out = self.left_out.clone().unwrap_or_else(|| earlier.left_out.clone());
        report.backup = self.backup.clone().or_else(|| earlier.backup.clone());
        report.verified.clone_from(&self.verified);
    }
}

/// Drops copies from a report until it fits the servers' limit: first those of earlier volumes, then the ones
/// that a user has given up, and then the oldest.
pub(crate) fn shorten(report: &mut Report, status: &Status) {
    let Some(copies) = &mut report.copies else { return };
    copies.sort_by_cached_key(|copy| {
        let candidate = Candidate::new("", copy, status).filter(|copy| copy.kind >= CopyKind::Aside);
        candidate.map(|copy| (copy.is_given_up, Reverse(copy.lineage.depth())))
    });
    report.unknown.truncate(MAX_UNKNOWN);
    while encode(report).len() > MAX_REPORT_BYTES && report.unrelated.pop().is_some() {}
    while encode(report).len() > MAX_REPORT_BYTES
        && let Some(copies) = &mut report.copies
        && !copies.is_empty()
    {
        copies.pop();
    }
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::{Content, HeldCopy, Id, Lineage};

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
                provenance: Default::default(),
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
