//! Judges an inventory.
//!
//! A source that could not be asked never counts as empty, and permits only what destroys nothing:
//!
//! | unknown source | pods and backups | a recovery that names no copy |
//! | --- | --- | --- |
//! | the owner | do not start | is refused while the owner is ready, and otherwise uses the newest copy elsewhere |
//! | another node | go on, unless its last report has a conflict | leaves its copies out, unless the volume has its data |
//! | the volume's repository | go on after one attempt to read it | is refused |
//! | another repository | go on after one attempt to read it | leaves its backups out |

use serde::Serialize;
use skiff_protocol::volume::{CopyKind, Origin, SourceKind};

use super::{Candidate, Inventory, Sight};
use crate::controller::{Step, reachable_step};

/// The state of a claim's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// The owner has the volume, and no copy is known to have writes that it lacks. Only now may a pod start.
    Healthy,
    /// The volume's files are gone, or its Node is.
    Lost,
    /// The copy that [`Remedy::Recover`] names has every write of the volume, and more.
    Behind,
    /// Another copy has writes that the volume lacks, and only a user can choose between them.
    Disputed,
    /// The owner cannot be asked, or has not finished looking.
    Unknown,
}

/// The action that makes a claim in a [`State`] usable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy<'a> {
    /// Nothing needs to be done.
    None,
    /// The nodes are still looking for copies, or are replacing the volume's content.
    Wait,
    /// `skiff volume recover` uses this copy.
    Recover(&'a Candidate),
    /// `skiff volume recover --from` takes any of these copies. There is at least one.
    Choose(Vec<&'a Candidate>),
    /// No copy is within reach until one of the unknown sources is back.
    Reach,
    /// `skiff volume recover` starts the unfinished restore of a backup again, on another node.
    Resume,
    /// A backup could become the volume, but no node can restore it until the owner or another one works.
    ProvideNode,
    /// Nobody has asked the repositories, which `skiff volume status` does.
    Look,
    /// No copy can become the volume, so the claim has to be deleted and created again.
    Recreate,
}

/// The verdict on a claim, with its remedy and its grounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment<'a> {
    /// The state of the data.
    pub state: State,
    /// The action that makes the claim usable.
    pub remedy: Remedy<'a>,
    /// The copies with writes that the volume lacks, and that nobody has given up.
    pub conflicts: Vec<&'a Candidate>,
}

impl Assessment<'_> {
    /// Whether the volume's pods must stop, because each further write may be lost in the choice among the
    /// copies.
    pub fn stops_pods(&self) -> bool {
        matches!(self.state, State::Behind | State::Disputed) || !self.conflicts.is_empty()
    }
}

impl Inventory<'_> {
    /// Decides whether the claim's volume may be used, and what leads out if it may not.
    pub fn verdict(&self) -> Assessment<'_> {
        let status = self.status;
        let verdict = |state, remedy, conflicts| Assessment {
            state,
            remedy,
            conflicts,
        };
        let is_owner_down = status.is_owner_deleted
            || status.down.contains(&status.owner)
            || status.is_unreadable(&status.owner);
        // A target that has all the data completes its handover without the owner.
        let is_arriving = reachable_step(status) >= Some(Step::Install)
            && status
                .placement
                .handover
                .iter()
                .all(|handover| !status.down.contains(&handover.to));
        let is_changing = match self.sight {
            Sight::Owner(_) => status.placement.is_replacing(),
            _ => is_arriving || (status.placement.is_replacing() && !is_owner_down),
        };
        if is_changing {
            return verdict(State::Unknown, Remedy::Wait, Vec::new());
        }
        let conflicts = self.conflicts();
        let is_owner_silent = self.unknown_node(&status.owner).is_some();
        // An owner that is ready and only slow to answer may be running the pods.
        if is_owner_silent && !is_owner_down {
            return verdict(State::Unknown, Remedy::Reach, conflicts);
        }
        let is_waiting =
            status.is_surveying || (!is_owner_silent && (status.awaits_survey() || self.awaits_inspection()));
        let state = match &self.own {
            _ if status.is_owner_deleted => State::Lost,
            _ if status.is_unused && self.copies.is_empty() => State::Healthy,
            _ if is_owner_silent => State::Unknown,
            None if status.is_unused && conflicts.is_empty() => State::Healthy,
            None if self.may_be_unmounted() => State::Unknown,
            None if conflicts.is_empty() && !self.is_absence_certain() => {
                return verdict(State::Unknown, Remedy::Wait, conflicts);
            }
            None => State::Lost,
            Some(_) if !conflicts.is_empty() || self.is_dispute_reported() => State::Disputed,
            Some(_) => State::Healthy,
        };
        match state {
            State::Healthy if is_waiting => verdict(State::Unknown, Remedy::Wait, conflicts),
            State::Healthy => verdict(state, Remedy::None, conflicts),
            _ if is_waiting => verdict(state, Remedy::Wait, conflicts),
            State::Disputed => match self.remedy() {
                Remedy::Recover(newest)
                    if !self.is_volume(newest) && conflicts.iter().all(|copy| self.is_reachable(copy)) =>
                {
                    verdict(State::Behind, Remedy::Recover(newest), conflicts)
                }
                _ => verdict(state, self.choice(), conflicts),
            },
            _ => verdict(state, self.remedy(), conflicts),
        }
    }

    fn conflicts(&self) -> Vec<&Candidate> {
        let others = self.copies.iter().filter(|other| !self.is_volume(other));
        let Some(own) = &self.own else {
            return others.filter(|other| !other.is_unrelated).collect();
        };
        // The owner decides, because only it knows the volume's latest generation. Its report may lag behind
        // its copies, but not behind a backup that was listed before it scanned.
        let has_answered = self.status.owner_report().and_then(|report| report.scan);
        let may_judge = |other: &Candidate| match self.sight {
            Sight::Owner(_) => true,
            _ if self.status.is_disputed() => true,
            Sight::Scan(listing, id) if has_answered == Some(id) => {
                other.kind == CopyKind::Backup && listing.found.iter().any(|listed| listed.id == other.id)
            }
            _ => false,
        };
        others
            .filter(|other| may_judge(other) && !other.is_covered_by(own) && !other.is_dispensable(own))
            .collect()
    }

    fn is_dispute_reported(&self) -> bool {
        !matches!(self.sight, Sight::Owner(_)) && self.status.is_disputed()
    }

    /// Whether the owner has a volume directory that it cannot read.
    fn may_be_unmounted(&self) -> bool {
        let unknown = match self.sight {
            Sight::Owner(disk) => Some(&disk.unknown),
            _ => self.status.owner_report().map(|report| &report.unknown),
        };
        let mut unknown = unknown.into_iter().flatten();
        unknown.any(|source| source.kind == SourceKind::Directory)
    }

    /// Whether an owner without the volume has lost it. Its report may instead be from before the first pod,
    /// unless the volume is a snapshot, which is created by its fill.
    fn is_absence_certain(&self) -> bool {
        match self.sight {
            Sight::Owner(_) | Sight::Scan(..) => true,
            _ if self.status.placement.is_snapshot => true,
            Sight::Records | Sight::Listing(_) => self
                .status
                .owner_report()
                .is_some_and(|report| report.is_missing || report.is_disputed),
        }
    }

    /// Returns the remedy for a volume that cannot be used as it is.
    fn remedy(&self) -> Remedy<'_> {
        let origin = self.status.placement.fill.as_ref().map(|fill| &fill.origin);
        let is_restoring = matches!(origin, Some(Origin::Backup { .. }));
        match self.newest() {
            _ if is_restoring && self.status.is_stranded() => Remedy::ProvideNode,
            _ if is_restoring => Remedy::Resume,
            Some(newest) if self.awaits_node(newest) => Remedy::ProvideNode,
            Some(newest) if self.unknown_own_repository().is_none() => Remedy::Recover(newest),
            _ => self.choice(),
        }
    }

    /// Returns the remedy if no copy is the obvious one.
    fn choice(&self) -> Remedy<'_> {
        let mut reachable = Vec::from_iter(self.copies.iter().filter(|copy| self.is_reachable(copy)));
        reachable.sort_by_key(|copy| (copy.is_unrelated, copy.is_given_up));
        let may_return = |name: &str| !(self.status.is_owner_deleted && name == self.status.owner);
        let mut unknown = self.unknown.iter();
        if reachable.iter().any(|copy| self.awaits_node(copy)) {
            Remedy::ProvideNode
        } else if !reachable.is_empty() {
            Remedy::Choose(reachable)
        } else if unknown.any(|source| source.kind != SourceKind::Node || may_return(&source.name)) {
            Remedy::Reach
        } else if self.are_backups_known {
            Remedy::Recreate
        } else {
            Remedy::Look
        }
    }

    /// Whether a copy is a backup that no node could restore now.
    fn awaits_node(&self, copy: &Candidate) -> bool {
        copy.kind == CopyKind::Backup && self.status.is_stranded()
    }

    /// Returns the candidate that has every write of all other reachable ones, apart from those that a user
    /// has given up.
    fn newest(&self) -> Option<&Candidate> {
        let reachable = self.copies.iter().filter(|copy| self.is_reachable(copy));
        let reachable = reachable.filter(|copy| !copy.is_unrelated);
        let is_best = |one: &&Candidate| {
            !one.is_given_up
                && !one.lineage.is_unverified()
                && !self.may_have_been_rejected(one)
                && reachable.clone().all(|other| self.supersedes(one, other))
        };
        let best = Vec::from_iter(reachable.clone().filter(is_best));
        let first = best.iter().min_by_key(|one| (!self.is_volume(one), one.kind))?;
        let is_unique = best
            .iter()
            .all(|other| other.lineage.head() == first.lineage.head());
        is_unique.then_some(*first)
    }

    /// Whether a user may have given a copy up in a choice that the records lack, because the cluster was
    /// restored since. That is so if another copy took its place on its node, or if it continues a backup
    /// that its repository calls rejected.
    fn may_have_been_rejected(&self, copy: &Candidate) -> bool {
        let was_replaced = copy.kind == CopyKind::Aside
            && copy.predecessor().is_none()
            && self
                .own
                .as_ref()
                .is_none_or(|own| own.incarnation != copy.lineage.incarnation);
        let mut rejected = self.rejected_backups();
        !self.is_volume(copy)
            && (was_replaced
                || rejected.any(|backup| backup.provenance.is_rejected && copy.continues(backup)))
    }

    /// Whether choosing `one` loses no write of `other` that a user still wants.
    fn supersedes(&self, one: &Candidate, other: &Candidate) -> bool {
        if one.continues(other) {
            return true;
        }
        let is_incomparable = one.predecessor() == other.predecessor()
            && ((other.kind == CopyKind::Aside && other.lineage.is_unverified())
                || one.lineage.is_far_ahead_of(&other.lineage));
        if !other.is_given_up {
            return is_incomparable && !other.continues(one);
        }
        // A copy that was given up still has the writes up to the chosen content, and `one` must have those
        // too.
        match &self.status.placement.basis {
            _ if !other.continues(one) => true,
            Some(basis) => one.lineage.covers(basis),
            None => other.kind == CopyKind::Backup,
        }
    }
}
