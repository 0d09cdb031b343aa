//! Reads the reports and copies that agents of release 0.3.0 have left, which have no lineage.

use skiff_protocol::volume::{Content, CopyKind, HeldCopy, Lineage, Provenance, Standby, Status};

use crate::inventory::Candidate;

/// Returns a complete standby copy of which its agent has reported only the seal.
pub(crate) fn sealed_standby(status: &Status, standby: &Standby) -> Option<Candidate> {
    if status.reports_copies(&standby.node) {
        return None;
    }
    let seal = status.seal(standby)?;
    let copy = HeldCopy {
        kind: CopyKind::Standby,
        id: standby.id,
        content: Some(Content {
            lineage: Lineage::for_old_copy(seal.time),
            time: seal.time,
        }),
        provenance: Provenance::default(),
    };
    Candidate::new(&standby.node, &copy, status)
}

/// Whether a candidate is a standby copy of which only the time is known.
pub(crate) fn is_old_standby(candidate: &Candidate) -> bool {
    candidate.kind == CopyKind::Standby && candidate.lineage.is_unrecorded()
}

/// Whether two candidates are a backup and an [old standby copy](is_old_standby). No lineage was stored
/// with that copy, even if the owner and its backups have one, so the two are compared by time.
pub(crate) fn are_compared_by_time(one: &Candidate, other: &Candidate) -> bool {
    let is_pair =
        |standby: &Candidate, backup: &Candidate| is_old_standby(standby) && backup.kind == CopyKind::Backup;
    is_pair(one, other) || is_pair(other, one)
}

/// Whether only the time of a copy is known. Release 0.3.0 left such a standby copy unassigned if it might be
/// the last copy, so it is not retired.
pub(crate) fn may_be_last_copy(copy: &HeldCopy) -> bool {
    copy.content
        .as_ref()
        .is_some_and(|content| content.lineage.is_unrecorded())
}
