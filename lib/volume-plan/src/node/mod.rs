//! A node's decisions about its copies of a volume. Each takes a [`Status`] that was read after the node's
//! previous change to the volume had ended.
//!
//! A copy is overwritten or deleted only in favour of content whose lineage covers it. A deletion also needs
//! an entry of `retired` that names the copy. Anything else is set aside, and stays a candidate.

mod inspection;
mod report;

use std::collections::BTreeMap;

use skiff_protocol::volume::{
    Cause, CopyKind, Handover, HeldCopy, Id, Installed, Lineage, Origin, Phase, Retired, Seal, Status, Task,
    UnknownSource, VOLUME_ID,
};

pub use self::{
    inspection::{Inspection, InspectionKey},
    report::unreadable_report,
};
use crate::inventory::{Backups, Candidate, Inventory, Sight};

/// A node's copies of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// All the node's directories of the volume, and of the later volumes of its claim's name.
    pub copies: Vec<HeldCopy>,
    /// The seals of the complete incoming and standby copies.
    pub sealed: BTreeMap<Id, Seal>,
    /// The handover or fill that created the volume.
    pub installed: Option<Installed>,
    /// The move for which the volume was closed, and the seal of its final copy. No pod has used the volume
    /// since.
    ///
    /// After a restore, a volume may be closed a second time for one move. The seal tells the two states
    /// apart.
    pub closed: Option<(Id, Seal)>,
    /// The fill whose files are complete, and wait beside the volume to take its place.
    pub staged: Option<Id>,
    /// Whether a pod holds the volume.
    pub is_held: bool,
    /// The volume directories that cannot be read.
    pub unknown: Vec<UnknownSource>,
    /// The latest inspection of the repositories by the running agent.
    pub inspection: Option<Inspection>,
}

impl Disk {
    /// Returns the occasion on which the owner has to inspect the repositories, if it has to.
    pub fn occasion(&self, status: &Status) -> Option<InspectionKey> {
        InspectionKey::new(status, self.lineage(VOLUME_ID).is_some())
    }

    /// Returns the result of the inspection, if that was made on the present occasion.
    pub fn backups(&self, status: &Status) -> Option<&Backups> {
        let inspection = self.inspection.as_ref()?;
        (Some(&inspection.occasion) == self.occasion(status).as_ref()).then_some(&inspection.backups)
    }

    /// Whether the owner has yet to inspect the repositories.
    pub fn awaits_inspection(&self, status: &Status) -> bool {
        self.occasion(status).is_some() && self.backups(status).is_none()
    }

    /// Returns the copy with this ID.
    pub fn copy(&self, id: Id) -> Option<&HeldCopy> {
        self.copies.iter().find(|copy| copy.id == id)
    }

    /// Returns the lineage of a complete copy.
    pub fn lineage(&self, id: Id) -> Option<&Lineage> {
        Some(&self.copy(id)?.content.as_ref()?.lineage)
    }

    fn has_volume(&self) -> bool {
        self.copy(VOLUME_ID).is_some()
    }
}

/// An atomic change to the [`Disk`]. `Close`, `Delete`, `SetAside` and `InstallStaged` must wait until no pod
/// holds the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Closes the volume for this move.
    Close(Id),
    /// Undoes `Close`.
    Reopen,
    /// Makes a complete copy the volume, with a new incarnation.
    Install {
        /// The copy to install, of any kind. Its directory may have the volume's name already.
        copy: Id,
        /// The ID of the handover.
        handover: Id,
    },
    /// Makes the staged files the volume, and sets aside the one that the node has.
    InstallStaged,
    /// Ends this fill with the volume that the node has already.
    Keep(Id),
    /// Deletes an incoming or standby copy.
    Discard(Id),
    /// Renames an incoming or standby copy, so that only a user can delete it.
    SetCopyAside(Id),
    /// Deletes the volume, if it is still closed with this seal.
    Delete(Seal),
    /// Renames the volume, so that only a user can delete it.
    SetAside,
}

/// A long-running job of the owner. Each has the ID of its entry in the placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    /// Copies the volume to the named node while pods run.
    Precopy(Id, String),
    /// Copies the rest of the volume to the named node, and seals that node's copy.
    FinalCopy(Id, String, Seal),
    /// Stages the files of the volume.
    Fill(Id, Origin),
    /// Backs up a checkpoint of the volume.
    Backup(Id),
    /// Restores the latest backup to scratch space.
    Verify(Id),
    /// Sends a checkpoint to the standby copy on the named node.
    Standby(Id, String),
}

impl Job {
    /// Returns the key and ID under which a failure is reported.
    pub fn task(&self) -> (Task, Id) {
        match self {
            Self::Precopy(id, _) | Self::FinalCopy(id, ..) => (Task::Handover, *id),
            Self::Fill(id, _) => (Task::Fill, *id),
            Self::Backup(id) => (Task::Backup, *id),
            Self::Verify(id) => (Task::Verify, *id),
            Self::Standby(id, _) => (Task::Standby, *id),
        }
    }
}

/// The reason why offered data is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    #[error("the sender does not own the volume in this epoch")]
    Fenced,
    #[error("the node expects no such copy")]
    Unexpected,
    #[error("the standby copy has writes that the volume lacks; see `skiff volume status`")]
    NotContinued,
}

/// One node's view of one volume.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The replicated state.
    pub status: &'a Status,
    /// The node's copies.
    pub disk: &'a Disk,
    /// Whether the claim is gone, so that the owner deletes the volume or has done so.
    pub is_deleted: bool,
}

impl View<'_> {
    fn is_owner(&self) -> bool {
        self.status.owner == self.node
    }

    fn has_installed(&self, id: Id) -> bool {
        self.disk.installed.is_some_and(|installed| installed.id == id)
    }

    fn closed_for(&self, handover: Id) -> Option<Seal> {
        self.disk
            .closed
            .filter(|(id, _)| *id == handover)
            .map(|(_, seal)| seal)
    }

    fn retired(&self) -> impl Iterator<Item = &Retired> {
        self.status
            .placement
            .retired
            .iter()
            .filter(|retired| retired.node == self.node)
    }

    /// Returns the handover whose copy this node is to install, or has installed.
    fn arriving(&self) -> Option<&Handover> {
        let handover = self.status.placement.handover.as_ref();
        handover.filter(|handover| handover.to == self.node && handover.phase == Phase::Install)
    }

    /// Returns the lineage of the owner's volume, if its report is current.
    fn owner_lineage(&self) -> Option<Lineage> {
        if self.is_owner() {
            return self.disk.lineage(VOLUME_ID).cloned();
        }
        // A report of release 0.3.0 does not show whether the owner still has the volume.
        if !self.status.is_owner_current() || !self.status.reports_copies(&self.status.owner) {
            return None;
        }
        self.status.lineage()
    }

    /// Whether the node has a volume that is neither the current one nor the next.
    fn has_former_volume(&self) -> bool {
        let placement = &self.status.placement;
        let is_replaced = match (self.arriving(), &placement.fill) {
            (Some(handover), _) if self.has_installed(handover.id) || handover.standby == Some(VOLUME_ID) => {
                false
            }
            (Some(handover), _) => {
                !self.is_owner() || handover.standby.and_then(|id| self.disk.lineage(id)).is_some()
            }
            _ if !self.is_owner() => true,
            (None, Some(fill)) if !self.has_installed(fill.id) => {
                fill.replaces || self.retired().any(|retired| retired.cause != Cause::Unneeded)
            }
            _ => false,
        };
        self.disk.has_volume() && is_replaced
    }

    /// Returns the inventory as the owner sees it.
    pub fn inventory(&self) -> Inventory<'_> {
        Inventory::new(self.status, Sight::Owner(self.disk))
    }

    /// Whether this node owns the volume, and knows of a copy with writes that the volume lacks.
    pub fn is_disputed(&self) -> bool {
        self.is_owner() && self.inventory().verdict().stops_pods()
    }

    /// Returns the ID of the recovery that is ready to replace this owner's volume.
    fn replacement(&self) -> Option<Id> {
        let id = match (self.arriving(), &self.status.placement.fill) {
            (Some(handover), _) => handover.id,
            (None, Some(fill)) if self.disk.staged == Some(fill.id) => fill.id,
            _ => return None,
        };
        (self.is_owner() && self.has_former_volume()).then_some(id)
    }

    /// Whether the controller has the report that this owner is about to replace its volume, and so refuses
    /// to cancel.
    fn may_replace(&self) -> bool {
        let reported = self.status.owner_report().and_then(|report| report.installing);
        reported.is_some() && reported == self.replacement()
    }

    /// Whether the pods that hold this node's volume must stop, because their further writes would be lost.
    pub fn stops_pods(&self) -> bool {
        if !self.is_owner() {
            return self.status.is_surveying;
        }
        self.is_disputed() || self.replacement().is_some() || self.has_retired_volume()
    }

    /// Whether this owner awaits a fill, and still has the directory from an earlier time as the owner.
    fn has_retired_volume(&self) -> bool {
        self.status.placement.fill.is_some()
            && self.has_former_volume()
            && self.retired().any(|retired| retired.cause != Cause::Unneeded)
    }

    /// Returns the next change to the disk.
    pub fn change(&self) -> Option<Change> {
        self.volume_change()
            .or_else(|| self.disk.copies.iter().find_map(|copy| self.copy_change(copy)))
    }

    fn volume_change(&self) -> Option<Change> {
        let placement = &self.status.placement;
        let disk = self.disk;
        let is_staged = placement
            .fill
            .as_ref()
            .is_some_and(|fill| disk.staged == Some(fill.id));
        if self.has_former_volume() {
            // A volume that pods could go on with stays in place until its replacement is complete.
            let is_usable = self.is_owner() && !self.has_retired_volume();
            if is_usable && !self.may_replace() {
                return None;
            }
            if is_usable && is_staged {
                return Some(Change::InstallStaged);
            }
            return self.former_volume_change();
        }
        if let Some(handover) = self.arriving() {
            let copy = handover.standby.unwrap_or(handover.id);
            return (!self.has_installed(handover.id)).then_some(Change::Install {
                copy,
                handover: handover.id,
            });
        }
        match (&placement.handover, &placement.fill) {
            _ if !disk.has_volume() => (is_staged && self.is_owner()).then_some(Change::InstallStaged),
            (_, Some(fill)) if !self.has_installed(fill.id) => Some(Change::Keep(fill.id)),
            (Some(handover), _) if self.closed_for(handover.id).is_some() => None,
            (Some(handover), _) if handover.phase == Phase::Stop => Some(Change::Close(handover.id)),
            _ => disk.closed.map(|_| Change::Reopen),
        }
    }

    fn former_volume_change(&self) -> Option<Change> {
        let status = self.status;
        let own = self.disk.lineage(VOLUME_ID);
        let owner = self.owner_lineage();
        let is_continued = own
            .zip(owner.as_ref())
            .is_some_and(|(own, owner)| owner.covers(own));
        if !status.assigned_nodes().contains(self.node) {
            // An unassigned directory is in nobody's way. It keeps its name for as long as it may be the one
            // that a user is looking for.
            let is_abandoned = own.is_some_and(|own| status.placement.abandoned.contains(&own.incarnation));
            return (is_continued || is_abandoned).then_some(Change::SetAside);
        }
        let moved = self.disk.closed.filter(|(id, seal)| {
            !self.is_owner()
                && self
                    .retired()
                    .any(|retired| (retired.id, retired.cause) == (*id, Cause::Moved(*seal)))
        });
        match moved {
            Some(_) if !status.is_owner_current() => None,
            // For a move that an earlier release made, the seal is the only proof that the owner has the
            // data.
            Some((_, seal))
                if is_continued || (owner.is_some() && own.is_some_and(Lineage::is_unverified)) =>
            {
                Some(Change::Delete(seal))
            }
            _ => Some(Change::SetAside),
        }
    }

    fn copy_change(&self, copy: &HeldCopy) -> Option<Change> {
        let handover = self.status.placement.handover.as_ref();
        let is_chosen = handover.is_some_and(|handover| handover.standby == Some(copy.id));
        if is_chosen || !matches!(copy.kind, CopyKind::Incoming | CopyKind::Standby) {
            return None;
        }
        let is_retired = self
            .retired()
            .any(|retired| retired.id == copy.id && retired.cause == Cause::Unneeded);
        let Some(candidate) = Candidate::new(self.node, copy, self.status) else {
            return is_retired.then_some(Change::Discard(copy.id));
        };
        let own = &candidate.lineage;
        // The first checkpoint after a move or a restart begins a timeline, within the same incarnation.
        let is_later_checkpoint = |owner: &Lineage| {
            owner.head().0 == own.head().0 || (owner.incarnation == own.incarnation && own.covers(owner))
        };
        match self.owner_lineage() {
            // An incoming copy is set aside and not deleted, because the owner of a cancelled move may have
            // died unnoticed.
            _ if copy.kind == CopyKind::Incoming => is_retired.then_some(Change::SetCopyAside(copy.id)),
            Some(owner) if owner.covers(own) => is_retired.then_some(Change::Discard(copy.id)),
            // The owner's last report of a deleted volume may lack its latest checkpoints, and no further
            // report follows.
            Some(owner) if self.is_deleted && is_later_checkpoint(&owner) && !self.status.is_disputed() => {
                is_retired.then_some(Change::Discard(copy.id))
            }
            Some(owner) if candidate.is_dispensable(&owner) => Some(Change::SetCopyAside(copy.id)),
            _ => (is_retired && self.is_deleted).then_some(Change::SetCopyAside(copy.id)),
        }
    }

    /// Returns the jobs that are wanted, the most urgent first. A job is returned even if the volume that it
    /// needs is missing, so that its failure reports that.
    pub fn jobs(&self) -> Vec<Job> {
        let placement = &self.status.placement;
        let disk = self.disk;
        if !self.is_owner() {
            return Vec::new();
        }
        if let Some(fill) = &placement.fill {
            let is_wanted = disk.staged != Some(fill.id) && (!disk.has_volume() || self.has_former_volume());
            return Vec::from_iter(is_wanted.then(|| Job::Fill(fill.id, fill.origin.clone())));
        }
        // Until the end of a dispute is reported, a new copy would seem later than the volume, and a recovery
        // would choose it.
        if self.status.is_surveying || self.status.is_disputed() || self.is_disputed() {
            return Vec::new();
        }
        let handover = placement.handover.clone();
        if let Some(handover) = handover.clone().filter(|handover| handover.phase != Phase::Copy) {
            return match self.closed_for(handover.id) {
                _ if handover.phase == Phase::Install => Vec::new(),
                Some(seal) => vec![Job::FinalCopy(handover.id, handover.to, seal)],
                None if disk.has_volume() => Vec::new(),
                None => vec![Job::Precopy(handover.id, handover.to)],
            };
        }
        let precopy = handover.map(|handover| Job::Precopy(handover.id, handover.to));
        // A checkpoint would make a volume that is only behind a backup diverge from it.
        if disk.awaits_inspection(self.status) {
            return Vec::from_iter(precopy);
        }
        let done = self.status.last_backup().map(|backup| backup.order);
        let verified = placement.verified.as_ref().map(|verified| verified.order);
        let pending = |task, done: Option<Id>| placement.order(task).filter(|id| Some(*id) != done);
        let standby = placement.standbys.last();
        let jobs = [
            precopy,
            pending(Task::Backup, done).map(Job::Backup),
            standby.map(|standby| Job::Standby(standby.id, standby.node.clone())),
            pending(Task::Verify, verified).map(Job::Verify),
        ];
        jobs.into_iter().flatten().collect()
    }

    /// Decides on data that node `from` offers for the copy `id`. Data with a lineage would complete that
    /// copy. Returns the kind of the copy, or `None` if a move has all its data already.
    ///
    /// Only the owner may send, in the current epoch, and not during a failover. A standby copy is
    /// overwritten only by data whose lineage covers it.
    pub fn accept(
        &self,
        from: &str,
        epoch: u64,
        id: Id,
        lineage: Option<&Lineage>,
    ) -> Result<Option<CopyKind>, Refusal> {
        let placement = &self.status.placement;
        let handover = placement.handover.as_ref();
        let is_failing_over = handover.is_some_and(|handover| handover.standby.is_some());
        if from != self.status.owner || epoch != placement.epoch || is_failing_over {
            return Err(Refusal::Fenced);
        }
        let held = self.disk.lineage(id);
        if let Some(handover) = handover.filter(|handover| handover.id == id && handover.to == self.node) {
            return match handover.phase {
                Phase::Install => Ok(None),
                _ if held.is_some() => Ok(None),
                Phase::Copy if lineage.is_some() => Err(Refusal::Unexpected),
                Phase::Copy | Phase::Stop => Ok(Some(CopyKind::Incoming)),
            };
        }
        let is_standby = placement
            .standbys
            .iter()
            .any(|standby| standby.id == id && standby.node == self.node);
        match (lineage, held) {
            _ if !is_standby => Err(Refusal::Unexpected),
            (None, _) => Err(Refusal::Unexpected),
            (Some(offered), Some(held)) if !offered.covers(held) => Err(Refusal::NotContinued),
            _ => Ok(Some(CopyKind::Standby)),
        }
    }
}
