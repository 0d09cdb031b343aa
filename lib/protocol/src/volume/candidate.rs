//! The known copies of a volume, and the rules for comparing them. Nodes, the controller and the commands all apply these rules.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::volume::{Id, Lineage, MAX_ABANDONED, Status};

/// The purpose of a copy. Among equal copies, an earlier kind is the quicker one to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyKind {
    /// The directory that pods would mount, also on a node that does not own the volume.
    Volume,
    /// The target of a move.
    Incoming,
    /// A standby copy.
    Standby,
    /// A copy that was set aside. Only a user deletes it.
    Aside,
    /// A backup.
    Backup,
}

/// The ID of every copy of the kind [`CopyKind::Volume`]. A node has at most one.
pub const VOLUME_ID: Id = Id(0);

/// A copy on a node's disk, or a backup that the owner has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldCopy {
    /// The purpose of the copy.
    pub kind: CopyKind,
    /// The ID in the name of the copy's directory, or the start of a backup's ID.
    pub id: Id,
    /// The copy's content. `None` if the copy is incomplete, or its files are gone.
    pub content: Option<Content>,
}

/// Describes the files of a complete copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The history of the files.
    pub lineage: Lineage,
    /// The files have every write before this time. The time is shown to users, and decides nothing.
    pub time: Timestamp,
}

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
}

impl Candidate {
    /// Returns the candidate for a copy that a node reports, if the copy is complete.
    pub fn of(node: &str, copy: &HeldCopy) -> Option<Self> {
        let Content { lineage, time } = copy.content.clone()?;
        let node = if copy.kind == CopyKind::Backup { "" } else { node };
        Some(Self {
            node: node.into(),
            kind: copy.kind,
            id: copy.id,
            lineage,
            time,
        })
    }

    /// Returns the candidate for a restic snapshot. A snapshot of an earlier release has no lineage.
    pub fn of_backup(snapshot: &str, lineage: Option<Lineage>, time: Timestamp) -> Self {
        Self {
            node: String::new(),
            kind: CopyKind::Backup,
            id: snapshot.get(..16).unwrap_or(snapshot).parse().unwrap_or_default(),
            lineage: lineage.unwrap_or_else(|| Lineage::of_old_copy(time)),
            time,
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

    /// Whether this candidate has every write of `other`.
    pub fn continues(&self, other: &Self) -> bool {
        // An agent of release 0.3.0 stores no lineage with its standby copy, even if the owner and its backups have one. Such a copy and a
        // backup are compared by time.
        let is_by_time =
            |standby: &Self, backup: &Self| standby.is_old_standby() && backup.kind == CopyKind::Backup;
        if is_by_time(self, other) || is_by_time(other, self) {
            return self.time >= other.time;
        }
        self.lineage.covers(&other.lineage)
    }

    fn is_old_standby(&self) -> bool {
        self.kind == CopyKind::Standby && self.lineage.is_unrecorded()
    }

    /// Returns the entry of [`crate::volume::Placement::abandoned`] that gives this candidate up.
    pub fn abandonment(&self) -> Id {
        match self.kind {
            CopyKind::Backup => self.id,
            _ => self.lineage.tenure,
        }
    }
}

impl Status {
    /// Returns the complete copies that the nodes report, and the latest backup.
    pub fn candidates(&self) -> Vec<Candidate> {
        let mut found = Vec::new();
        for (node, report) in &self.reports {
            found.extend(
                report
                    .copies
                    .iter()
                    .flatten()
                    .filter_map(|copy| Candidate::of(node, copy)),
            );
        }
        let last = self.last_backup();
        let last =
            last.map(|backup| Candidate::of_backup(&backup.snapshot, backup.lineage.clone(), backup.time));
        found.extend(last.filter(|last| found.iter().all(|known| known.id != last.id)));
        if self.placement.settings.backup_repository.is_none() {
            found.retain(|candidate| candidate.kind != CopyKind::Backup);
        }
        found
    }

    /// Returns [`Self::candidates`] and the standby copies of agents that report no lineage.
    pub fn choices(&self) -> Vec<Candidate> {
        let old = self.placement.standbys.iter().filter_map(|standby| {
            let time = self
                .seal(standby)
                .filter(|_| !self.reports_copies(&standby.node))?
                .time;
            let lineage = Lineage::of_old_copy(time);
            Some(Candidate {
                node: standby.node.clone(),
                kind: CopyKind::Standby,
                id: standby.id,
                lineage,
                time,
            })
        });
        self.candidates().into_iter().chain(old).collect()
    }

    /// Returns the rivals of the owner's volume, which has the lineage `own`: the copies with writes that it lacks and that are not given
    /// up. They keep pods and backups waiting.
    pub fn rivals(&self, own: Option<&Lineage>) -> Vec<Candidate> {
        let mut rivals = self.candidates();
        rivals.retain(|other| {
            !self.is_volume(other)
                && own.is_none_or(|own| !own.covers(&other.lineage) && !self.is_given_up(other, own))
        });
        rivals
    }

    /// Returns the standby copy that a failover would use, and those of `candidates` whose writes it would lose.
    ///
    /// The owner's volume is not among the latter, because a failover is the decision to lose its later writes. The exception is a volume
    /// that nobody [can write to](Self::may_be_written).
    pub fn failover<'a>(&self, candidates: &'a [Candidate]) -> Option<(&'a Candidate, Vec<&'a Candidate>)> {
        let (standby, _) = self.newest_standby()?;
        let chosen = candidates
            .iter()
            .find(|copy| copy.node == standby.node && copy.id == standby.id)?;
        let is_lost = |other: &&Candidate| {
            let is_expected = self.is_volume(other) && self.may_be_written();
            !is_expected && !chosen.continues(other) && !self.is_given_up(other, &chosen.lineage)
        };
        Some((chosen, candidates.iter().filter(is_lost).collect()))
    }

    /// Whether the owner's volume may have changed since its report. A disputed volume on a reachable owner has not.
    pub fn may_be_written(&self) -> bool {
        !self.is_disputed() || self.down.contains(&self.owner)
    }

    /// Whether a volume with the lineage `own` may be used although it does not continue `other`.
    pub fn is_given_up(&self, other: &Candidate, own: &Lineage) -> bool {
        // A disk that was returned to an earlier state may have an abandoned tenure itself.
        let is_abandoned = self.is_abandoned(other) && other.abandonment() != own.tenure;
        // A standby copy without a lineage may be a copy of this very volume, sent to an agent that has dropped the lineage.
        let is_incomparable = other.lineage.is_unverified() || other.is_old_standby();
        is_abandoned || is_incomparable || own.is_far_ahead_of(&other.lineage)
    }

    /// Whether a candidate is the owner's volume.
    pub fn is_volume(&self, candidate: &Candidate) -> bool {
        candidate.kind == CopyKind::Volume && candidate.node == self.owner
    }

    /// Returns the candidate that has every write of all other reachable ones, apart from those that a user has given up.
    pub fn newest<'a>(&self, candidates: &'a [Candidate]) -> Option<&'a Candidate> {
        let reachable = || {
            candidates
                .iter()
                .filter(|candidate| !self.down.contains(&candidate.node))
        };
        let supersedes = |one: &Candidate, other: &Candidate| {
            let is_given_up = self.is_abandoned(other)
                || (other.kind == CopyKind::Aside && other.lineage.is_unverified())
                || one.lineage.is_far_ahead_of(&other.lineage);
            one.continues(other) || (is_given_up && !other.continues(one))
        };
        let best: Vec<_> = reachable()
            .filter(|one| !one.lineage.is_unverified() && reachable().all(|other| supersedes(one, other)))
            .collect();
        let first = best.iter().min_by_key(|one| (!self.is_volume(one), one.kind))?;
        let is_unique = best
            .iter()
            .all(|other| other.lineage.head() == first.lineage.head());
        is_unique.then_some(*first)
    }

    /// Returns the IDs that a user gives up by choosing `chosen`, for [`crate::volume::Action::Choose`]. The list is limited, and earlier
    /// candidates take precedence.
    pub fn abandoned_by(&self, chosen: &Candidate, candidates: &[Candidate]) -> Vec<Id> {
        let lost = candidates.iter().filter(|other| !chosen.continues(other));
        let mut seen = BTreeSet::new();
        lost.map(Candidate::abandonment)
            .filter(|id| seen.insert(*id))
            .take(MAX_ABANDONED - 1)
            .collect()
    }

    fn is_abandoned(&self, candidate: &Candidate) -> bool {
        self.placement.abandoned.contains(&candidate.abandonment())
    }
}
