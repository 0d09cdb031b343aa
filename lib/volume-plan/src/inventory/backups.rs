//! The backups in an inventory: which of them count, and which is the latest.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use skiff_protocol::volume::{
    Ancestry, Content, CopyKind, HeldCopy, Id, Lineage, Provenance, SourceKind, UnknownSource,
};

use super::{Candidate, Inventory, Sight, backup_id};

/// The name of the [`UnknownSource`] for a listing that has failed as a whole.
pub const ALL_REPOSITORIES: &str = "*";
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(15);

/// The result of asking all repositories for the backups of one claim's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// The backups that could be read.
    pub found: Vec<HeldCopy>,
    /// The repositories that may have others.
    pub unknown: Vec<UnknownSource>,
}

impl Backups {
    /// Replaces what is known of one repository.
    pub fn replace(&mut self, repository: &str, new: Self) {
        self.found
            .retain(|backup| backup.provenance.repository.as_deref() != Some(repository));
        self.unknown.retain(|source| source.name != repository);
        self.found.extend(new.found);
        self.unknown.extend(new.unknown);
    }
}

/// The backups among which [`Inventory::latest_backup`] chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The backups of the claim's present volume, and those that it was restored from.
    Volume,
    /// The backups of all volumes that have had the claim's name.
    Name,
}

/// The reason why no backup is the latest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum NoLatest {
    #[error("there is no such backup; see `skiff volume backups`")]
    Empty,
    #[error("the claim's copies are in dispute; choose one from `skiff volume backups`, as CLAIM@ID")]
    Disputed,
    #[error("a recovery has given up all its backups; choose one from `skiff volume backups`, as CLAIM@ID")]
    AllGivenUp,
    #[error(
        "the backups of several claims that had this name match; choose one from `skiff volume backups`, as CLAIM@ID"
    )]
    SeveralVolumes,
    #[error(
        "the latest backup is dated in the future: correct this clock, name a backup, or move the file whose name \
         begins with {0} out of the repository's directory `snapshots`"
    )]
    Future(Id),
}

impl Inventory<'_> {
    /// Adds the backups in `listing`, and of those that nodes remember the ones whose repository it could not
    /// read.
    pub(super) fn add_backups(&mut self, mut remembered: Vec<Candidate>, listing: Option<&Backups>) {
        let status = self.status;
        let last = status.last_backup().map(|backup| HeldCopy {
            kind: CopyKind::Backup,
            id: backup_id(&backup.snapshot),
            content: Some(Content {
                lineage: backup
                    .lineage
                    .clone()
                    .unwrap_or_else(|| Lineage::for_old_copy(backup.time)),
                time: backup.time,
            }),
            provenance: Provenance::default(),
        });
        let last = last.and_then(|copy| Candidate::new("", &copy, status));
        remembered.extend(last.clone());
        remembered.retain(|backup| !self.repository_of(backup).is_empty());

        let is_owner = matches!(self.sight, Sight::Owner(_));
        let is_owner_silent = self.unknown_node(&status.owner).is_some();
        let report = status
            .owner_report()
            .filter(|report| !is_owner && !is_owner_silent && report.is_inspected);
        let unknown_to_owner = report.iter().flat_map(|report| &report.unknown);
        let unknown_to_owner = unknown_to_owner.filter(|source| source.kind == SourceKind::Repository);
        self.are_backups_known = listing.is_some() || report.is_some();
        let Some(listing) = listing else {
            self.unknown.extend(unknown_to_owner.cloned());
            self.keep_latest(remembered);
            return;
        };

        // A working owner decides which repositories are unknown: it restores the backups, and its report
        // stands in for a repository that only it can read.
        match report {
            Some(_) => self.unknown.extend(unknown_to_owner.cloned()),
            None => self.unknown.extend(listing.unknown.iter().cloned()),
        }
        let listed = listing.found.iter();
        let mut backups = Vec::from_iter(listed.filter_map(|copy| Candidate::new("", copy, status)));
        for backup in remembered {
            let mut unlisted = listing.unknown.iter();
            // The owner may have taken its last backup since it asked the repositories.
            let is_newer = is_owner && last.as_ref() == Some(&backup);
            let is_unlisted = |source: &UnknownSource| {
                [ALL_REPOSITORIES, self.repository_of(&backup)].contains(&&*source.name)
            };
            if is_newer || unlisted.any(is_unlisted) {
                backups.push(backup);
            } else {
                self.forgotten.push(backup);
            }
        }
        self.keep_latest(backups);
    }

    /// Sorts backups into [`Self::copies`] and [`Self::superseded`].
    fn keep_latest(&mut self, mut backups: Vec<Candidate>) {
        let mut seen = BTreeSet::new();
        backups.retain(|backup| seen.insert(backup.id));
        backups.sort_by_cached_key(|backup| Reverse((backup.lineage.depth(), backup.time)));
        let basis = self.status.placement.basis.as_ref();
        // Each volume has one ancestry for the backups that were given up, and one for the others.
        let mut ancestries = BTreeMap::<(Option<String>, bool), Ancestry>::new();
        // A backup that cannot be read is no substitute for an earlier one that can.
        let mut readable = BTreeMap::<(Option<String>, bool), Ancestry>::new();
        let mut latest = Vec::<Candidate>::new();
        for mut backup in backups {
            let volume = backup.predecessor().map(String::from);
            // The list of abandoned backups is limited. All backups between the chosen one and those are
            // given up too.
            let leads_to_given_up = ancestries
                .get(&(volume.clone(), true))
                .is_some_and(|given_up| given_up.covers(&backup.lineage));
            if leads_to_given_up
                && basis.is_some_and(|basis| !basis.is_far_ahead_of(&backup.lineage))
                && !backup.is_in_basis(self.status)
            {
                backup.is_given_up = true;
            }
            // Only the repository can tell that a backup is superseded if it is further back than a lineage
            // reaches.
            let is_far_behind = backup.provenance.is_superseded
                && latest.iter().any(|later| {
                    later.predecessor() == backup.predecessor()
                        && later.is_given_up == backup.is_given_up
                        && later.lineage.is_far_ahead_of(&backup.lineage)
                });
            let key = (volume, backup.is_given_up);
            let extend = |ancestry: &mut Ancestry| {
                let is_covered = ancestry.covers(&backup.lineage);
                ancestry.add_lineage(&backup.lineage);
                is_covered
            };
            let mut is_covered = extend(ancestries.entry(key.clone()).or_default());
            if self.is_reachable(&backup) {
                is_covered = extend(readable.entry(key).or_default());
            }
            if is_far_behind || is_covered {
                self.superseded.push(backup);
            } else {
                latest.push(backup);
            }
        }
        self.copies.append(&mut latest);
    }

    /// Returns the name of a backup's repository; empty if the volume no longer has one.
    pub fn repository_of<'a>(&'a self, backup: &'a Candidate) -> &'a str {
        let own = self.status.placement.settings.backup_repository.as_deref();
        backup
            .provenance
            .repository
            .as_deref()
            .or(own)
            .unwrap_or_default()
    }

    pub(super) fn unknown_repository(&self, name: &str) -> Option<&UnknownSource> {
        let mut sources = self.unknown.iter();
        sources.find(|source| source.kind == SourceKind::Repository && source.name == name)
    }

    /// Returns the entry of [`Self::unknown`] for the repository that the volume is backed up to.
    pub fn unknown_own_repository(&self) -> Option<&UnknownSource> {
        self.unknown_repository(self.status.placement.settings.backup_repository.as_deref()?)
    }

    /// Returns the backups among [`Self::copies`].
    pub fn backups(&self) -> impl Iterator<Item = &Candidate> + Clone {
        self.copies.iter().filter(|copy| copy.kind == CopyKind::Backup)
    }

    /// Returns the backups of the claim's present volume that a user has given up, the latest first.
    pub fn rejected_backups(&self) -> impl Iterator<Item = &Candidate> {
        let all = self.backups().chain(&self.superseded);
        all.filter(|backup| backup.is_given_up && backup.predecessor().is_none())
    }

    /// Returns the backup that is meant if a user names none. It is never one that was given up.
    ///
    /// Times decide only between backups of one volume whose lineages do not. Among several volumes, the
    /// newer may be an empty replacement.
    pub fn latest_backup(&self, scope: Scope, now: Timestamp) -> Result<&Candidate, NoLatest> {
        if self.status.is_disputed() && self.volume().is_some() && self.backups().count() > 1 {
            return Err(NoLatest::Disputed);
        }
        let in_scope = self.backups().filter(|backup| {
            scope == Scope::Name || backup.predecessor().is_none() || backup.is_in_basis(self.status)
        });
        let eligible = in_scope.clone().filter(|backup| !backup.is_given_up);
        let Some(most_recent) = eligible.clone().max_by_key(|backup| backup.time) else {
            return Err(in_scope.last().map_or(NoLatest::Empty, |_| NoLatest::AllGivenUp));
        };
        let continues_all = |one: &&Candidate| eligible.clone().all(|other| one.continues(other));
        match eligible.clone().find(continues_all) {
            Some(proven) if !proven.lineage.is_unrecorded() => Ok(proven),
            _ if eligible
                .clone()
                .any(|other| other.predecessor() != most_recent.predecessor()) =>
            {
                Err(NoLatest::SeveralVolumes)
            }
            // Either clock may be the wrong one, so the previous backup is no safer a choice.
            _ if most_recent.time.duration_since(now) > MAX_CLOCK_SKEW => {
                Err(NoLatest::Future(most_recent.id))
            }
            _ => Ok(most_recent),
        }
    }
}
