//! Carries out the request on a claim. `handled` is set in the same write as the effect, so that happens once.

use skiff_volume_plan::controller::{self, Refusal};
use skiff_volume_protocol::{Action, Answer, BackupOrder, Cause, Fill, Id, Origin, REQUEST, Request, decode};

use super::{obstacle::Obstacle, pass::Pass};
use crate::{
    machinery::{EventType, Object},
    network::sleep::service::sleeping_user,
    storage::record::new_id,
};

impl Pass<'_> {
    pub fn handle_request(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let Some(claim) = &volume.claim else { return };
        let Ok(Some(request)) = decode::<Request>(claim.annotations(), REQUEST) else {
            return;
        };
        let placement = &mut volume.status.placement;
        if request.claim_uid != claim.uid() || placement.handled == Some(request.id) {
            return;
        }
        placement.handled = Some(request.id);
        // A handover is answered at its end.
        let outcome = match &request.action {
            _ if request.epoch != placement.epoch => Err(Obstacle::Outdated),
            Action::Move(to) => self.request_move(index, to, request.id).map(|()| None),
            Action::Failover => self.fail_over(index, Some(request.id)).map(|()| None),
            Action::Cancel => self.request_cancel(index).map(Some),
            Action::Backup => self.request_backup(index, request.id).map(Some),
            Action::Recover { node } => self.recover(index, node.as_deref()).map(Some),
        };
        let Some(outcome) = outcome.transpose() else {
            return;
        };
        let is_success = outcome.is_ok();
        let message = outcome.unwrap_or_else(|obstacle| obstacle.to_string());
        let volume = &mut self.volumes[index];
        if !is_success {
            volume
                .events
                .push((EventType::Warning, "VolumeRequestRefused", message.clone()));
        }
        volume.status.placement.answer = Some(Answer {
            request: Some(request.id),
            is_success,
            message,
            data_time: None,
        });
    }

    /// Starts a move, or takes over one to the same node that has no request.
    fn request_move(&mut self, index: usize, to: &str, request: Id) -> Result<(), Obstacle> {
        let volume = &self.volumes[index];
        if let Some(handover) = volume
            .handover()
            .filter(|handover| handover.request.is_some() || handover.standby.is_some())
        {
            return Err(Refusal::Moving(handover.to.clone()).into());
        }
        if volume.is_ephemeral() {
            return Err(Obstacle::Ephemeral);
        }
        // Only a pod tells which volumes move together, and where they fit.
        if let Some(service) = sleeping_user(self.caches, self.namespace, volume.claim_name()) {
            return Err(Obstacle::Asleep(service.name().into()));
        }
        let group = self.with_peers(index);
        self.check_start(&group, to)?;
        self.check_pods(&group, to)?;
        self.start_moves(&group, to)?;
        if let Some(handover) = &mut self.volumes[index].status.placement.handover {
            handover.request = Some(request);
        }
        Ok(())
    }

    fn request_cancel(&mut self, index: usize) -> Result<String, Obstacle> {
        let volume = &mut self.volumes[index];
        // A recovered volume counts as created, so no pod gets an empty directory instead.
        if volume
            .status
            .placement
            .fill
            .take_if(|fill| Some(fill.id) == volume.notes.recovery)
            .is_some()
        {
            let message = "The recovery was cancelled";
            volume.announce("VolumeRecoveryCancelled", message.into());
            return Ok(message.into());
        }
        let to = volume.handover().ok_or(Refusal::NotMoving)?.to.clone();
        if self.depends_on_target(&self.volumes[index]) && self.in_service(&to).is_ok() {
            return Err(Obstacle::OnlyCopy(to));
        }
        for member in self.group_of(index) {
            if member == index || !self.depends_on_target(&self.volumes[member]) {
                let volume = &mut self.volumes[member];
                volume.cancel(self.now, "cancelled by request");
                // Skips the immediate retry of a volume that follows its pod.
                volume
                    .notes
                    .setback
                    .iter_mut()
                    .for_each(|setback| setback.count = setback.count.max(2));
            }
        }
        Ok(format!(
            "The volume stays on node {}",
            self.volumes[index].status.owner
        ))
    }

    fn request_backup(&mut self, index: usize, id: Id) -> Result<String, Obstacle> {
        self.working(&self.volumes[index].status.owner)?;
        let placement = &mut self.volumes[index].status.placement;
        placement
            .settings
            .backup_repository
            .as_ref()
            .ok_or(Obstacle::NoRepository)?;
        if placement.fill.is_some() {
            return Err(Refusal::Filling.into());
        }
        placement.backup = Some(BackupOrder { id, time: self.now });
        Ok("The backup was ordered".into())
    }

    fn recover(&mut self, index: usize, node: Option<&str>) -> Result<String, Obstacle> {
        let volume = &self.volumes[index];
        let mut status = volume.status.clone();
        let placement = &mut status.placement;
        placement
            .settings
            .backup_repository
            .as_ref()
            .ok_or(Obstacle::NoRepository)?;
        let origin = match placement.fill.take().map(|fill| fill.origin) {
            Some(Origin::Volume(_)) => return Err(Refusal::Filling.into()),
            Some(unfinished) => unfinished,
            None => Origin::Backup {
                claim: volume.claim_name().into(),
                backup: None,
            },
        };
        let to = self.recovery_node(index, node)?;
        // Any other copy may be newer than the backup, so none is deleted: those in the way are forgotten, and not retired.
        placement
            .handover
            .take_if(|handover| !self.is_ready(&handover.to));
        placement
            .standbys
            .retain(|standby| placement.settings.standby_millis.is_some() && self.is_ready(&standby.node));
        for retired in placement
            .retired
            .iter_mut()
            .filter(|retired| retired.cause != Cause::Unneeded)
        {
            retired.cause = Cause::Fenced;
        }
        let id = new_id();
        controller::start_recovery(&mut status, &to, Fill { id, origin })?;
        let volume = &mut self.volumes[index];
        volume.status = status;
        (volume.notes.recovery, volume.notes.switched, volume.is_created) = (Some(id), Some(self.now), true);
        let message = format!("Recovering the volume on node {to} from its backup");
        volume.announce("VolumeRecovering", message.clone());
        Ok(message)
    }

    fn recovery_node(&self, index: usize, wanted: Option<&str>) -> Result<String, Obstacle> {
        let owner = &self.volumes[index].status.owner;
        let node = match wanted {
            Some(name) if name != owner && self.is_ready(owner) => {
                return Err(Obstacle::OwnerReady(owner.clone()));
            }
            _ if self.is_ready(owner) => self.working(owner)?,
            Some(name) => self.target(index, name)?,
            None => {
                let group = self.with_peers(index);
                let (nodes, mut trial) = (self.candidates(&group), self.trial(&group));
                let with_peer = nodes.iter().find(|node| {
                    group
                        .iter()
                        .any(|&peer| self.volumes[peer].status.owner == node.name())
                });
                let best = with_peer.or_else(|| nodes.iter().find(|node| trial.check(node).is_ok()));
                best.or(nodes.first()).ok_or(Obstacle::NoCandidate)?.clone()
            }
        };
        Ok(node.name().into())
    }
}
