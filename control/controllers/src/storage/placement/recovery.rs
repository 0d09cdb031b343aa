//! Replaces a volume's content with one of its copies or backups.

use skiff_protocol::volume::{Action, Cause, Choice, Fill, Id, Origin, Status};
use skiff_volume_plan::{
    controller::{self, Refusal},
    inventory::{Inventory, Sight},
    recovery,
};

use super::{obstacle::Obstacle, pass::Pass};
use crate::{machinery::Object, storage::record::new_id};

impl Pass<'_> {
    /// Starts a takeover, in which a chosen copy on a node becomes the volume.
    pub fn take_over(
        &mut self,
        index: usize,
        (node, copy): (&str, Id),
        request: Id,
        abandons: &[Id],
    ) -> Result<(), Obstacle> {
        self.working_node(node)?;
        let mut status = self.volumes[index].status.clone();
        controller::start_takeover(&mut status, new_id(), (node, copy), Some(request), abandons)?;
        self.check_users_return(index)?;
        let message = format!(
            "Making a copy on node {node} the volume{}",
            self.missing_peers(index, node)
        );
        let volume = &mut self.volumes[index];
        volume.status = Status {
            is_unused: false,
            ..status
        };
        volume.alert("VolumeFailingOver", message);
        Ok(())
    }

    /// Fills a volume from its latest backup, unless that may lose more than the writes on an unreachable
    /// owner.
    pub fn recover_latest(&mut self, index: usize, node: Option<&str>) -> Result<String, Obstacle> {
        let volume = &self.volumes[index];
        let status = &volume.status;
        let owner = &volume.status.owner;
        let is_ready = self.is_ready(owner);
        let (origin, replaces) = match status.placement.fill.clone() {
            Some(Fill {
                origin: Origin::Volume(_),
                ..
            }) => return Err(Refusal::Filling.into()),
            Some(unfinished) => (unfinished.origin, unfinished.replaces),
            None if is_ready && node.is_some_and(|name| name != owner) => {
                return Err(Obstacle::OwnerReady(owner.clone()));
            }
            None if controller::is_intact(status) => {
                return Ok(format!("Node {owner} has the volume's data, so nothing changes"));
            }
            None => {
                controller::check_backup_is_newest(status)?;
                // A ready owner that has not reported its copies keeps its data.
                let replaces = !is_ready || status.reports_copies(owner);
                let claim = volume.claim_name().into();
                (
                    Origin::Backup {
                        claim,
                        backup: None,
                        repository: None,
                    },
                    replaces,
                )
            }
        };
        self.refill(index, origin, replaces, node, &[])
    }

    /// Fills a volume from the backup that a user has chosen.
    pub fn recover_from(
        &mut self,
        index: usize,
        (backup, repository): (Id, Option<&String>),
        node: Option<&str>,
        abandons: &[Id],
    ) -> Result<String, Obstacle> {
        let origin = Origin::Backup {
            claim: self.volumes[index].claim_name().into(),
            backup: Some(backup.to_string()),
            repository: repository.cloned(),
        };
        let replaces = true;
        self.refill(index, origin, replaces, node, abandons)
    }

    /// Fills a volume that no pod has used from its own backup, if the verdict leaves no choice.
    pub fn recover_unused(&mut self, index: usize) {
        let volume = &self.volumes[index];
        if !volume.status.is_unused || !volume.is_claimed() {
            return;
        }
        let are_all_ready = || {
            self.caches
                .nodes
                .all()
                .iter()
                .all(|node| self.is_ready(node.name()))
        };
        if let Some(Action::Choose {
            choice: Choice::Backup { id, repository, .. },
            abandons,
        }) = recovery::unprompted(&Inventory::new(&volume.status, Sight::Records), are_all_ready)
            && let Err(obstacle) = self.recover_from(index, (id, repository.as_ref()), None, &abandons)
        {
            tracing::debug!(%obstacle, "an unused volume cannot be filled from its backup yet");
        }
    }

    /// Tells the verdict whether [`Self::recovery_node`] would find a node.
    pub fn note_spare_node(&mut self, index: usize) {
        let has_spare = || !self.candidates(&self.with_peers(index)).is_empty();
        let lacks_spare_node = controller::lacks_spare_node(&self.volumes[index].status, has_spare);
        self.volumes[index].status.placement.lacks_spare_node = lacks_spare_node;
    }

    fn refill(
        &mut self,
        index: usize,
        origin: Origin,
        replaces: bool,
        node: Option<&str>,
        abandons: &[Id],
    ) -> Result<String, Obstacle> {
        let mut status = self.volumes[index].status.clone();
        let names_repository = matches!(
            origin,
            Origin::Backup {
                repository: Some(_),
                ..
            }
        );
        if status.placement.settings.backup_repository.is_none() && !names_repository {
            return Err(Obstacle::NoRepository);
        }
        let to = self.recovery_node(index, node)?;
        let id = new_id();
        let placement = &mut status.placement;
        placement
            .standbys
            .retain(|standby| self.caches.nodes.get("", &standby.node).is_some());
        // The directory that a move has left may be newer than the backup, so its node only sets it aside.
        for retired in placement
            .retired
            .iter_mut()
            .filter(|retired| retired.cause != Cause::Unneeded)
        {
            retired.cause = Cause::Fenced;
        }
        controller::start_recovery(&mut status, &to, Fill { id, origin, replaces }, abandons)?;
        if replaces {
            self.check_users_return(index)?;
        }
        let volume = &mut self.volumes[index];
        volume.status = Status {
            is_unused: false,
            ..status
        };
        volume.notes.recovery = Some(id);
        volume.notes.switched = Some(self.now);
        let message = format!("Recovering the volume on node {to} from its backup");
        volume.announce("VolumeRecovering", message.clone());
        Ok(message)
    }

    fn recovery_node(&self, index: usize, wanted: Option<&str>) -> Result<String, Obstacle> {
        let status = &self.volumes[index].status;
        let owner = &status.owner;
        let can_refill = self.is_ready(owner) && !status.is_unreadable(owner);
        let node = match wanted {
            Some(name) if name != owner && can_refill => {
                return Err(Obstacle::OwnerReady(owner.clone()));
            }
            _ if can_refill => self.working_node(owner)?,
            Some(name) => self.target(index, name)?,
            None => {
                let group = self.with_peers(index);
                let mut nodes = self.candidates(&group);
                let mut trial = self.trial(&group);
                // Pods may not exist yet to show which volumes fit together. The volumes of one lost node
                // did, so its successors are preferred.
                let successors = self.successors(owner);
                nodes.sort_by_cached_key(|node| {
                    let is_here = |other: &usize| {
                        let volume = &self.volumes[*other];
                        volume
                            .handover()
                            .map_or(&volume.status.owner, |handover| &handover.to)
                            == node.name()
                    };
                    let is_successor = successors.contains(&node.name());
                    let owned = (0..self.volumes.len()).filter(is_here).count();
                    (
                        !group.iter().any(is_here),
                        trial.check(node).is_err(),
                        !is_successor,
                        owned,
                    )
                });
                nodes.first().ok_or(Obstacle::NoCandidate)?.clone()
            }
        };
        Ok(node.name().into())
    }

    /// Returns the nodes that volumes of this namespace have been recovered on, or are failing over to, after
    /// the loss of `node`.
    fn successors(&self, node: &str) -> Vec<&str> {
        let successors = self
            .volumes
            .iter()
            .map(|volume| &volume.status)
            .filter_map(|status| {
                let failover = status
                    .placement
                    .handover
                    .as_ref()
                    .filter(|handover| handover.standby.is_some());
                let mut retired = status.placement.retired.iter();
                match failover {
                    Some(handover) => (status.owner == node).then_some(&*handover.to),
                    None => retired
                        .any(|retired| retired.node == node && retired.cause == Cause::Fenced)
                        .then_some(&*status.owner),
                }
            });
        successors.collect()
    }
}
