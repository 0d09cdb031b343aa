//! A node's decisions. Each takes a [`Status`] that was read after the node's previous change to the volume had ended.
//!
//! A copy is deleted only on an entry of `retired` that names it, never because the placement lacks it. So a control plane that was
//! restored to an earlier state deletes nothing that it does not know.

use std::collections::{BTreeMap, BTreeSet};

use skiff_volume_protocol::{Cause, Id, Installed, Origin, Phase, Report, Retired, Seal, Status, Task};

/// A node's copies of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Whether it has the directory that pods would mount.
    pub has_volume: bool,
    /// The handover or fill that created that directory.
    pub installed: Option<Installed>,
    /// The move for which it was closed, and the seal of its final copy. No pod has used it since.
    ///
    /// After a restore, a volume may be closed a second time for one move. The seal tells the two states apart.
    pub closed: Option<(Id, Seal)>,
    /// The incoming and standby copies, with a seal if they are complete.
    pub copies: BTreeMap<Id, Option<Seal>>,
    /// Which of them are incoming copies.
    pub incoming: BTreeSet<Id>,
}

/// An atomic change to the [`Disk`]. `Close`, `Delete` and `SetAside` must wait until no pod holds the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Closes the volume for this move.
    Close(Id),
    /// Undoes `Close`.
    Reopen,
    /// Makes a sealed copy the volume.
    Install {
        /// The incoming or standby copy.
        copy: Id,
        /// The handover.
        handover: Id,
    },
    /// Ends this fill with the volume that the node has already.
    Keep(Id),
    /// Deletes an incoming or standby copy.
    Discard(Id),
    /// Renames such a copy, so that only a user can delete it.
    SetCopyAside(Id),
    /// Deletes the volume, if it is still closed with this seal.
    Delete(Seal),
    /// Renames the volume, so that only a user can delete it.
    SetAside,
}

/// Long work of the owner. Each has the ID of its entry in the placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    /// Copies to this node while pods run.
    Precopy(Id, String),
    /// Copies the rest to this node, and seals its copy.
    FinalCopy(Id, String, Seal),
    /// Creates the volume.
    Fill(Id, Origin),
    /// Backs a checkpoint up.
    Backup(Id),
    /// Sends a checkpoint to this node.
    Standby(Id, String),
}

impl Job {
    /// Returns the key and ID under which a failure is reported.
    pub fn task(&self) -> (Task, Id) {
        match self {
            Self::Precopy(id, _) | Self::FinalCopy(id, ..) => (Task::Handover, *id),
            Self::Fill(id, _) => (Task::Fill, *id),
            Self::Backup(id) => (Task::Backup, *id),
            Self::Standby(id, _) => (Task::Standby, *id),
        }
    }
}

/// The answer to an owner that offers data for a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acceptance {
    /// It updates the incoming copy of a move.
    Incoming,
    /// It updates a standby copy.
    Standby,
    /// The move has all its data already.
    Complete,
}

/// Why offered data is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    #[error("the sender does not own the volume in this epoch")]
    Fenced,
    #[error("the node expects no such copy")]
    Unexpected,
    #[error(
        "the standby copy is from a later owner than the cluster knows, as after a restore; fail over to it, or turn the standby \
         copy off and on to set it aside"
    )]
    Newer,
}

/// One node's view of one volume.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The replicated state.
    pub status: &'a Status,
    /// Its copies.
    pub disk: &'a Disk,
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

    /// Whether the node has a volume that is neither the current one nor the next.
    fn has_former_volume(&self) -> bool {
        let placement = &self.status.placement;
        let is_current = if self.is_owner() {
            let is_unfilled = placement
                .fill
                .as_ref()
                .is_some_and(|fill| !self.has_installed(fill.id));
            !(is_unfilled && self.retired().any(|retired| retired.cause != Cause::Unneeded))
        } else {
            placement
                .handover
                .as_ref()
                .is_some_and(|handover| self.has_installed(handover.id))
        };
        self.disk.has_volume && !is_current
    }

    /// Returns the next change to the disk.
    pub fn change(&self) -> Option<Change> {
        let discard = || {
            let is_here = |retired: &&Retired| {
                retired.cause == Cause::Unneeded && self.disk.copies.contains_key(&retired.id)
            };
            let id = self.retired().find(is_here)?.id;
            // The owner of a cancelled move may have died unnoticed, and a restored placement may not know the latest owner.
            let may_be_last =
                |seal: Seal| self.disk.incoming.contains(&id) || seal.epoch > self.status.placement.epoch;
            Some(if self.disk.copies[&id].is_some_and(may_be_last) {
                Change::SetCopyAside(id)
            } else {
                Change::Discard(id)
            })
        };
        self.volume_change().or_else(discard)
    }

    fn volume_change(&self) -> Option<Change> {
        let (placement, disk) = (&self.status.placement, self.disk);
        if self.has_former_volume() {
            let moved = disk.closed.filter(|(id, seal)| {
                self.retired()
                    .any(|retired| (retired.id, retired.cause) == (*id, Cause::Moved(*seal)))
            });
            return Some(moved.map_or(Change::SetAside, |(_, seal)| Change::Delete(seal)));
        }
        let handover = placement.handover.as_ref();
        if !disk.has_volume {
            let handover =
                handover.filter(|handover| handover.to == self.node && handover.phase == Phase::Install)?;
            return Some(Change::Install {
                copy: handover.standby.unwrap_or(handover.id),
                handover: handover.id,
            });
        }
        match (handover, &placement.fill) {
            _ if !self.is_owner() => None,
            (_, Some(fill)) if !self.has_installed(fill.id) => Some(Change::Keep(fill.id)),
            (Some(handover), _) if self.closed_for(handover.id).is_some() => None,
            (Some(handover), _) if handover.phase == Phase::Stop => Some(Change::Close(handover.id)),
            _ => disk.closed.map(|_| Change::Reopen),
        }
    }

    /// Returns the jobs that are wanted, the most urgent first. One that needs a missing volume fails, and so reports it.
    pub fn jobs(&self) -> Vec<Job> {
        let (placement, disk) = (&self.status.placement, self.disk);
        if !self.is_owner() {
            return Vec::new();
        }
        if let Some(fill) = &placement.fill {
            return Vec::from_iter((!disk.has_volume).then(|| Job::Fill(fill.id, fill.origin.clone())));
        }
        let handover = placement.handover.clone();
        if let Some(handover) = handover.clone().filter(|handover| handover.phase != Phase::Copy) {
            return match self.closed_for(handover.id) {
                _ if handover.phase == Phase::Install => Vec::new(),
                Some(seal) => vec![Job::FinalCopy(handover.id, handover.to, seal)],
                None => Vec::from_iter((!disk.has_volume).then_some(Job::Precopy(handover.id, handover.to))),
            };
        }
        let done = self.status.last_backup().map(|backup| backup.order);
        let jobs = [
            handover.map(|handover| Job::Precopy(handover.id, handover.to)),
            placement
                .backup
                .as_ref()
                .filter(|order| Some(order.id) != done)
                .map(|order| Job::Backup(order.id)),
            placement
                .standbys
                .last()
                .map(|standby| Job::Standby(standby.id, standby.node.clone())),
        ];
        jobs.into_iter().flatten().collect()
    }

    /// Decides on data that node `from` offers for the copy `id`. With `seals`, it would complete that copy.
    pub fn accept(&self, from: &str, epoch: u64, id: Id, seals: bool) -> Result<Acceptance, Refusal> {
        let placement = &self.status.placement;
        let handover = placement.handover.as_ref();
        let is_failing_over = handover.is_some_and(|handover| handover.standby.is_some());
        if from != self.status.owner || epoch != placement.epoch || is_failing_over {
            return Err(Refusal::Fenced);
        }
        let seal = self.disk.copies.get(&id).copied().flatten();
        if let Some(handover) = handover.filter(|handover| handover.id == id && handover.to == self.node) {
            return match handover.phase {
                Phase::Install => Ok(Acceptance::Complete),
                _ if seal.is_some() => Ok(Acceptance::Complete),
                Phase::Copy if seals => Err(Refusal::Unexpected),
                Phase::Copy | Phase::Stop => Ok(Acceptance::Incoming),
            };
        }
        let is_standby = placement
            .standbys
            .iter()
            .any(|standby| standby.id == id && standby.node == self.node);
        match seal {
            _ if !is_standby || !seals => Err(Refusal::Unexpected),
            Some(seal) if seal.epoch > epoch => Err(Refusal::Newer),
            _ => Ok(Acceptance::Standby),
        }
    }

    /// Returns the part of the node's report that follows from its disk.
    pub fn report(&self) -> Report {
        let is_cleared =
            |retired: &&Retired| !self.has_former_volume() && !self.disk.copies.contains_key(&retired.id);
        Report {
            sealed: self
                .disk
                .copies
                .iter()
                .filter_map(|(id, seal)| Some((*id, (*seal)?)))
                .collect(),
            installed: self.disk.installed,
            cleared: self
                .retired()
                .filter(is_cleared)
                .map(|retired| retired.id)
                .collect(),
            ..Report::default()
        }
    }
}
