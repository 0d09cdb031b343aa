//! One complete copy of a claim's data, and how it compares with another.

use jiff::Timestamp;
use skiff_protocol::volume::{Content, CopyKind, HeldCopy, Id, Lineage, Provenance, Status, Succession};

use crate::earlier_releases::{are_compared_by_time, is_old_standby};

/// A complete copy that could become the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node that stores the copy; empty for a backup.
    pub node: String,
    /// The purpose of the copy.
    pub kind: CopyKind,
    /// See [`HeldCopy::id`].
    pub id: Id,
    /// The history of the copy.
    pub lineage: Lineage,
    /// See [`Content::time`].
    pub time: Timestamp,
    /// The copy's repository and volume.
    pub provenance: Provenance,
    /// Whether a user was shown the copy, and chose to go on without its later writes.
    pub is_given_up: bool,
    /// Whether the copy is of an earlier volume of the claim's name or of another cluster's, and the claim
    /// was not restored from it. Only a user can choose such a copy.
    pub is_unrelated: bool,
}

/// Returns the ID by which records name a restic snapshot.
pub fn backup_id(snapshot: &str) -> Id {
    // An ID that is not hexadecimal matches no snapshot, whatever stands in for it.
    snapshot.get(..16).unwrap_or(snapshot).parse().unwrap_or_default()
}

impl Candidate {
    /// Returns the candidate for a copy that a node or repository has, if the copy is complete.
    pub fn new(node: &str, copy: &HeldCopy, status: &Status) -> Option<Self> {
        let Content { lineage, time } = copy.content.clone()?;
        let node = if copy.kind == CopyKind::Backup { "" } else { node };
        let mut candidate = Self {
            node: node.into(),
            kind: copy.kind,
            id: copy.id,
            lineage,
            time,
            provenance: copy.provenance.clone(),
            is_given_up: false,
            is_unrelated: false,
        };
        if candidate.is_in_basis(status) {
            candidate.is_given_up = copy.provenance.is_rejected && status.placement.is_basis_restored;
        } else {
            let is_abandoned = status.placement.abandoned.contains(&candidate.abandonment());
            candidate.is_given_up = is_abandoned || copy.provenance.is_rejected;
            candidate.is_unrelated =
                candidate.predecessor().is_some() && !candidate.is_of_later_volume(status);
        }
        Some(candidate)
    }

    /// Returns the description from which [`Self::new`] makes this candidate.
    pub fn held(&self) -> HeldCopy {
        HeldCopy {
            kind: self.kind,
            id: self.id,
            content: Some(Content {
                lineage: self.lineage.clone(),
                time: self.time,
            }),
            provenance: self.provenance.clone(),
        }
    }

    /// Returns the name by which `skiff volume recover --from` chooses this candidate.
    pub fn name(&self) -> String {
        let id = self.id.to_string();
        match self.kind {
            CopyKind::Volume => self.node.clone(),
            CopyKind::Backup => format!("@{id:.8}"),
            _ => format!("{}/{id:.8}", self.node),
        }
    }

    /// Whether `name` is this candidate's [name](Self::name). Its ID may have any length.
    pub(crate) fn answers_to(&self, name: &str) -> bool {
        match (self.kind, name.split_once(['/', '@'])) {
            (CopyKind::Volume, _) => self.node == name,
            (_, Some((node, id))) => {
                let start = id.get(..16).unwrap_or(id);
                node == self.node && !start.is_empty() && self.id.to_string().starts_with(start)
            }
            (_, None) => false,
        }
    }

    /// Returns the name of the other volume that the copy belongs to, if it is not the claim's present one.
    pub fn predecessor(&self) -> Option<&str> {
        Some(&self.provenance.predecessor.as_ref()?.volume)
    }

    /// Whether the copy belongs to a volume that the claim's name had until a restore of the cluster.
    pub fn is_of_later_volume(&self, status: &Status) -> bool {
        let predecessor = self.provenance.predecessor.as_ref();
        status.is_later_volume(predecessor.and_then(|other| other.succession))
    }

    /// Whether the copy is of a later volume only because that was bound in one of the volume's gaps.
    pub(crate) fn is_from_gap(&self, status: &Status) -> bool {
        let succession = self
            .provenance
            .predecessor
            .as_ref()
            .and_then(|other| other.succession);
        self.is_of_later_volume(status) && !Succession::is_later(succession, status.succession, &[])
    }

    /// Whether this candidate has every write of `other`.
    pub fn continues(&self, other: &Self) -> bool {
        if self.predecessor() != other.predecessor() {
            return other.has_history() && self.lineage.covers(&other.lineage);
        }
        if are_compared_by_time(self, other) {
            return self.time >= other.time;
        }
        self.lineage.covers(&other.lineage)
    }

    /// Whether the claim's present volume has every write of this candidate, if it has the lineage `own`.
    pub(crate) fn is_covered_by(&self, own: &Lineage) -> bool {
        (self.predecessor().is_none() || self.has_history()) && own.covers(&self.lineage)
    }

    /// Whether the claim's present volume may be used although its lineage `own` does not cover this
    /// candidate.
    pub(crate) fn is_dispensable(&self, own: &Lineage) -> bool {
        // A disk that was returned to an earlier state may have an abandoned incarnation itself.
        if self.is_unrelated || (self.is_given_up && self.abandonment() != own.incarnation) {
            return true;
        }
        // A standby copy without a lineage may be a copy of this very volume, sent to an agent of release
        // 0.3.0, which dropped the lineage.
        self.predecessor().is_none()
            && (self.lineage.is_unverified() || is_old_standby(self) || own.is_far_ahead_of(&self.lineage))
    }

    /// Returns the entry of [`skiff_protocol::volume::Placement::abandoned`] that gives this candidate up.
    pub(crate) fn abandonment(&self) -> Id {
        match self.kind {
            CopyKind::Backup => self.id,
            _ => self.lineage.incarnation,
        }
    }

    /// Whether the content that a user chose last has every write of this candidate.
    pub(crate) fn is_in_basis(&self, status: &Status) -> bool {
        let basis = status.placement.basis.as_ref();
        basis.is_some_and(|basis| self.is_covered_by(basis))
    }

    /// Whether the lineage can be compared with those of other volumes.
    fn has_history(&self) -> bool {
        self.lineage.clone().in_other_volume().is_some()
    }
}
