//! The part of a node's report that follows from its disk and its inspection.

use std::cmp::Reverse;

use skiff_protocol::volume::{CopyKind, Id, Report, Retired, SourceKind, Status, UnknownSource, VOLUME_ID};

use super::View;
use crate::inventory::Candidate;

/// The most backups of other volumes in a report.
const MAX_UNRELATED: usize = 4;

/// Returns the report of a node that cannot read its disk. Its copies may come back, so they still count.
pub fn unreadable_report(node: &str, status: &Status, cause: String) -> Report {
    Report {
        copies: status.copies(node).map(<[_]>::to_vec),
        is_unreadable: true,
        unknown: vec![UnknownSource {
            kind: SourceKind::Node,
            name: node.into(),
            cause,
        }],
        survey: status.placement.survey,
        scan: Some(status.placement.scan.unwrap_or_default()),
        ..Report::default()
    }
}

impl View<'_> {
    /// Returns the node's report, without the state of its jobs.
    pub fn report(&self) -> Report {
        let placement = &self.status.placement;
        let is_cleared =
            |retired: &&Retired| !self.has_former_volume() && self.disk.copy(retired.id).is_none();
        let mut report = Report {
            sealed: self.disk.sealed.clone(),
            copies: Some(self.disk.copies.clone()),
            survey: placement.survey,
            // Without this, a node that has just become the owner would pass for one that cannot answer
            // scans.
            scan: Some(Id::default()),
            unknown: self.disk.unknown.clone(),
            installed: self.disk.installed,
            cleared: self
                .retired()
                .filter(is_cleared)
                .map(|retired| retired.id)
                .collect(),
            ..Report::default()
        };
        if self.is_owner() {
            self.add_verdict(&mut report);
        }
        report
    }

    fn add_verdict(&self, report: &mut Report) {
        let status = self.status;
        let earlier = status.owner_report();
        let inventory = self.inventory();
        report.is_disputed = inventory.verdict().stops_pods();
        report.is_missing =
            inventory.volume().is_none() && !status.is_unused && !status.placement.is_replacing();
        if !self.disk.is_held {
            report.installing = self.replacement();
        }
        report.is_inspected = self.disk.backups(status).is_some();
        report.scan = Some(status.placement.scan.unwrap_or_default());
        if self.disk.awaits_inspection(status) {
            report.survey = earlier.and_then(|earlier| earlier.survey);
            report.scan = Some(earlier.and_then(|earlier| earlier.scan).unwrap_or_default());
        }
        let unknown = inventory.unknown.iter();
        report.unknown.extend(
            unknown
                .filter(|source| source.kind == SourceKind::Repository)
                .cloned(),
        );

        let others = inventory
            .backups()
            .filter(|backup| !inventory.is_continued(backup));
        let (mut unrelated, related): (Vec<_>, Vec<_>) = others.partition(|backup| backup.is_unrelated);
        unrelated.sort_by_key(|backup| (backup.is_given_up, Reverse(backup.time)));
        unrelated.truncate(MAX_UNRELATED);
        report.unrelated = unrelated.into_iter().map(Candidate::held).collect();
        let copies = report.copies.get_or_insert_default();
        copies.extend(related.into_iter().map(Candidate::held));

        let Some(earlier) = earlier else { return };
        if self.is_deleted {
            // The owner of a deleted volume repeats its earlier report, so that the other nodes compare their
            // copies with the volume as it was.
            report.copies = earlier.copies.clone();
            report.is_disputed = earlier.is_disputed;
            report.is_missing = earlier.is_missing;
        } else if !report.is_disputed && !self.is_compared() && report.scan == earlier.scan {
            keep_count(report, earlier);
        }
    }

    /// Whether another node waits to compare a copy with the owner's volume.
    fn is_compared(&self) -> bool {
        let others = self.status.reports.iter().filter(|(node, _)| *node != self.node);
        let mut copies = others.flat_map(|(_, report)| report.copies.iter().flatten());
        !self.status.placement.retired.is_empty() || copies.any(|copy| copy.kind == CopyKind::Volume)
    }
}

/// Repeats the earlier generation of the volume if only its count has risen. Each standby update would
/// otherwise cost two more writes.
fn keep_count(report: &mut Report, earlier: &Report) {
    let volume = report
        .copies
        .iter_mut()
        .flatten()
        .find(|copy| copy.id == VOLUME_ID);
    let known = earlier.copies.iter().flatten().find(|copy| copy.id == VOLUME_ID);
    if let Some(new) = volume.and_then(|copy| copy.content.as_mut())
        && let Some(old) = known.and_then(|copy| copy.content.as_ref())
        && (new.lineage.incarnation, new.lineage.head().0) == (old.lineage.incarnation, old.lineage.head().0)
        && new.lineage.covers(&old.lineage)
    {
        *new = old.clone();
    }
}
