//! Everything that is known of a claim's data. [`Inventory::new`] gathers it, and [`Inventory::verdict`]
//! judges it.
//!
//! Nodes, the controller, the commands and the dashboard all call these two functions. They differ only in
//! their [`Sight`]: what they have looked at themselves, beyond the records that the cluster has.
//!
//! | sight | callers |
//! | --- | --- |
//! | `Owner` | the admission of a pod, backups, clones and the owner's report |
//! | `Scan` | `skiff volume recover` |
//! | `Listing` | `restore`, `verify`, `failover`, and `status` when the owner is down |
//! | `Records` | the controller, `status`, `skiff why` and the dashboard |
//!
//! Only the owner knows the volume's latest count. So the others find conflicts only after it has reported a
//! dispute, or among the backups that they listed before a scan. The owner reads the repositories when its
//! agent starts, when it gets the volume, after a restore, and before each backup. It keeps the result in
//! memory, because a disk that returns to an earlier state takes its records along.

mod backups;
mod candidate;
mod verdict;

use std::collections::BTreeSet;

use skiff_protocol::volume::{CopyKind, Id, Lineage, MAX_ABANDONED, SourceKind, Status, UnknownSource};

pub use self::{
    backups::{ALL_REPOSITORIES, Backups, NoLatest, Scope},
    candidate::{Candidate, backup_id},
    verdict::{Assessment, Remedy, State},
};
use crate::{
    earlier_releases,
    node::{Disk, InspectionKey},
};

/// The first-hand knowledge of a caller.
#[derive(Clone, Copy, Debug)]
pub enum Sight<'a> {
    /// The caller has only the records.
    Records,
    /// The caller is the owner, and has just read its disk.
    Owner(&'a Disk),
    /// The caller has listed the repositories.
    Listing(&'a Backups),
    /// The caller has listed the repositories, and has then asked the owner for the scan with this ID.
    Scan(&'a Backups, Id),
}

/// The copies of one claim's data.
#[derive(Clone, Debug)]
pub struct Inventory<'a> {
    /// The records, which also have the user's choices, and the claim's snapshots and retained volumes.
    pub status: &'a Status,
    /// The complete copies on nodes, and the latest backups: both of those that were given up, and of the
    /// others.
    pub copies: Vec<Candidate>,
    /// The other backups, the latest first.
    pub superseded: Vec<Candidate>,
    /// The places that could not be asked.
    pub unknown: Vec<UnknownSource>,
    /// The backups that nodes remember, and that the caller's listing lacks.
    forgotten: Vec<Candidate>,
    /// The lineage of the owner's volume, if it has one.
    own: Option<Lineage>,
    sight: Sight<'a>,
    /// Whether anybody has asked the repositories.
    are_backups_known: bool,
}

impl<'a> Inventory<'a> {
    /// Gathers the copies of a claim. What the caller has seen itself replaces what the records say about it.
    pub fn new(status: &'a Status, sight: Sight<'a>) -> Self {
        let mut inventory = Self {
            status,
            copies: Vec::new(),
            superseded: Vec::new(),
            unknown: Vec::new(),
            forgotten: Vec::new(),
            own: status.lineage(),
            sight,
            are_backups_known: false,
        };
        let remembered = inventory.add_nodes();
        let listing = match sight {
            Sight::Records => None,
            Sight::Owner(disk) => disk.backups(status),
            Sight::Listing(listing) | Sight::Scan(listing, _) => Some(listing),
        };
        inventory.add_backups(remembered, listing);
        inventory
    }

    /// Adds the directories on nodes. Returns the backups that the nodes have reported.
    fn add_nodes(&mut self) -> Vec<Candidate> {
        let status = self.status;
        let mut remembered = Vec::new();
        for (node, report) in &status.reports {
            let is_seen = *node == status.owner && matches!(self.sight, Sight::Owner(_));
            for copy in report.copies.iter().flatten().chain(&report.unrelated) {
                match Candidate::new(node, copy, status) {
                    Some(backup) if copy.kind == CopyKind::Backup => remembered.push(backup),
                    Some(directory) if !is_seen => self.copies.push(directory),
                    _ => {}
                }
            }
            let directories = report.unknown.iter();
            let directories = directories.filter(|source| !is_seen && source.kind == SourceKind::Directory);
            self.unknown.extend(directories.cloned());
        }
        if let Sight::Owner(disk) = self.sight {
            let directories = disk.copies.iter();
            self.copies
                .extend(directories.filter_map(|copy| Candidate::new(&status.owner, copy, status)));
            self.own = self.volume().map(|volume| volume.lineage.clone());
            self.unknown.extend(disk.unknown.iter().cloned());
        }
        for standby in &status.placement.standbys {
            self.copies
                .extend(earlier_releases::sealed_standby(status, standby));
        }
        let mut nodes = status.nodes();
        nodes.extend(status.reports.keys().map(String::as_str));
        nodes.extend(status.unsurveyed.iter().map(String::as_str));
        for node in nodes {
            if let Some(cause) = self.why_unknown(node) {
                self.unknown.push(UnknownSource {
                    kind: SourceKind::Node,
                    name: node.into(),
                    cause: cause.into(),
                });
            }
        }
        remembered
    }

    /// Returns the reason why a member's report does not show its disk as it is, if there is one.
    fn why_unknown(&self, node: &str) -> Option<&'static str> {
        let status = self.status;
        let is_owner = node == status.owner;
        let answered = status.reports.get(node).and_then(|report| report.scan);
        match self.sight {
            Sight::Owner(_) if is_owner => None,
            _ if is_owner && status.is_owner_deleted => Some("was deleted"),
            _ if status.is_unreadable(node) => Some("cannot read its disk"),
            _ if status.down.contains(node) => Some("is not ready"),
            _ if status.unsurveyed.contains(node) => Some("has not reported since the cluster was restored"),
            Sight::Scan(_, id) if is_owner && answered.is_some_and(|answered| answered != id) => {
                Some("does not answer")
            }
            _ => None,
        }
    }

    /// Returns the entry of [`Self::unknown`] for a node.
    pub fn unknown_node(&self, node: &str) -> Option<&UnknownSource> {
        let mut sources = self.unknown.iter();
        sources.find(|source| source.kind == SourceKind::Node && source.name == node)
    }

    /// Returns the unknown sources of which not even the copies are known. The last report of any other node
    /// names its copies.
    pub fn unsearched(&self) -> impl Iterator<Item = &UnknownSource> {
        let status = self.status;
        self.unknown.iter().filter(|source| {
            let is_unsurveyed = source.name != status.owner && status.unsurveyed.contains(&source.name);
            source.kind != SourceKind::Node || is_unsurveyed
        })
    }

    /// Whether a candidate can be used now.
    pub fn is_reachable(&self, candidate: &Candidate) -> bool {
        match candidate.kind {
            CopyKind::Backup => self.unknown_repository(self.repository_of(candidate)).is_none(),
            _ => self.unknown_node(&candidate.node).is_none(),
        }
    }

    /// Whether a candidate is the owner's volume.
    pub fn is_volume(&self, candidate: &Candidate) -> bool {
        candidate.kind == CopyKind::Volume && candidate.node == self.status.owner
    }

    /// Returns the owner's volume, if it is known to have one.
    pub fn volume(&self) -> Option<&Candidate> {
        self.copies.iter().find(|copy| self.is_volume(copy))
    }

    /// Whether the owner's volume is known to have every write of a candidate.
    pub fn is_continued(&self, candidate: &Candidate) -> bool {
        self.own.as_ref().is_some_and(|own| candidate.is_covered_by(own))
    }

    /// Returns the only candidate that `skiff volume recover --from` means by `name`.
    pub fn find(&self, name: &str) -> Option<&Candidate> {
        let all = self.copies.iter().chain(&self.superseded);
        let mut matching = all.filter(|copy| copy.answers_to(name));
        let first = matching.next()?;
        matching.next().is_none().then_some(first)
    }

    /// Returns the standby copy that a failover would use, and the candidates whose writes it would lose.
    ///
    /// The owner's volume is not among the latter, because a failover is the decision to lose its later
    /// writes. The exception is a volume that nobody [can write to](Self::may_be_written).
    pub fn failover(&self) -> Option<(&Candidate, Vec<&Candidate>)> {
        let (standby, _) = self.status.newest_standby()?;
        let mut copies = self.copies.iter();
        let chosen = copies.find(|copy| copy.node == standby.node && copy.id == standby.id)?;
        let is_lost = |other: &&Candidate| {
            let is_expected = self.is_volume(other) && self.may_be_written();
            !is_expected && !chosen.continues(other) && !other.is_dispensable(&chosen.lineage)
        };
        Some((chosen, self.copies.iter().filter(is_lost).collect()))
    }

    /// Whether the owner's volume may have changed since its report. A disputed volume on a reachable owner
    /// has not.
    pub(crate) fn may_be_written(&self) -> bool {
        !self.status.is_disputed() || self.status.down.contains(&self.status.owner)
    }

    /// Returns the IDs that a user gives up by choosing `chosen`. The list is limited, and superseded backups
    /// come last.
    pub fn abandoned_by(&self, chosen: &Candidate) -> Vec<Id> {
        let all = self.copies.iter().chain(&self.forgotten).chain(&self.superseded);
        let lost = all.filter(|other| !other.is_unrelated && !chosen.continues(other));
        let mut seen = BTreeSet::new();
        lost.map(Candidate::abandonment)
            .filter(|id| seen.insert(*id))
            .take(MAX_ABANDONED - 1)
            .collect()
    }

    /// Whether the owner has yet to ask the repositories, which a pod must wait for.
    fn awaits_inspection(&self) -> bool {
        let status = self.status;
        let is_needed = InspectionKey::new(status, self.own.is_some()).is_some();
        is_needed
            && match self.sight {
                Sight::Owner(disk) => disk.backups(status).is_none(),
                _ => status
                    .owner_report()
                    .is_some_and(|report| report.scan.is_some() && !report.is_inspected),
            }
    }
}
