//! Carries out the request on a claim. `handled` is set in the same write as the effect, so that a request
//! takes effect once.

use skiff_protocol::volume::{Action, Answer, BackupOrder, Choice, Id, REQUEST, Request, decode};
use skiff_volume_plan::controller::{self, Refusal};

use super::{obstacle::Obstacle, pass::Pass};
use crate::{machinery::Object, network::sleep::service::sleeping_user};

impl Pass<'_> {
    pub fn handle_request(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let Some(claim) = &volume.claim else { return };
        // An invalid request has no ID that an answer could name. The command that waits for it times out.
        let Ok(Some(request)) = decode::<Request>(claim.annotations(), REQUEST) else {
            return;
        };
        let placement = &mut volume.status.placement;
        if request.claim_uid != claim.uid() || placement.handled == Some(request.id) {
            return;
        }
        placement.handled = Some(request.id);
        // `None` means that a handover has started, which is answered at its end.
        let outcome = match &request.action {
            _ if request.epoch != placement.epoch => Err(Obstacle::Outdated),
            Action::Move(to) => self.request_move(index, to, request.id).map(|()| None),
            Action::Failover => self.fail_over(index, Some(request.id)).map(|()| None),
            Action::Cancel => self.request_cancel(index).map(Some),
            Action::Backup => self.request_backup(index, request.id).map(Some),
            Action::Recover { node } => self.recover_latest(index, node.as_deref()).map(Some),
            Action::Choose {
                choice: Choice::Copy { node, id },
                abandons,
            } => self
                .take_over(index, (node, *id), request.id, abandons)
                .map(|()| None),
            Action::Choose {
                choice: Choice::Backup { id, node, repository },
                abandons,
            } => self
                .recover_from(index, (*id, repository.as_ref()), node.as_deref(), abandons)
                .map(Some),
            Action::Verify => self.request_verification(index, request.id).map(Some),
        };
        let is_success = outcome.is_ok();
        let message = match outcome {
            Ok(None) => return,
            Ok(Some(message)) => message,
            Err(obstacle) => obstacle.to_string(),
        };
        let volume = &mut self.volumes[index];
        if !is_success {
            volume.alert("VolumeRequestRefused", message.clone());
        }
        volume.status.placement.answer = Some(Answer {
            request: Some(request.id),
            is_success,
            message,
            data_time: None,
        });
    }

    /// Starts a move, or adopts a running move to the same node that nobody requested.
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
        // A sleeping pod blocks the move, because only a pod tells which volumes move together, and where
        // they fit.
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
        controller::check_cancellable(&volume.status)?;
        // A recovered volume counts as created, so no pod gets an empty directory after the cancellation.
        if let Some(fill) = &volume.status.placement.fill
            && Some(fill.id) == volume.notes.recovery
        {
            controller::cancel_recovery(&mut volume.status);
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
                // A count of 2 skips the immediate retry of a volume that follows its pod.
                if let Some(setback) = &mut volume.notes.setback {
                    setback.count = setback.count.max(2);
                }
            }
        }
        Ok(format!(
            "The volume stays on node {}",
            self.volumes[index].status.owner
        ))
    }

    fn request_backup(&mut self, index: usize, id: Id) -> Result<String, Obstacle> {
        self.check_repository(index)?;
        if self.is_unconfirmed() {
            return Err(Obstacle::Unconfirmed);
        }
        self.volumes[index].status.placement.backup = Some(BackupOrder { id, time: self.now });
        Ok("The backup was ordered".into())
    }

    fn request_verification(&mut self, index: usize, id: Id) -> Result<String, Obstacle> {
        self.check_repository(index)?;
        self.volumes[index].status.placement.verify = Some(BackupOrder { id, time: self.now });
        Ok("The verification was ordered".into())
    }

    /// Checks that the owner can work on the volume's backups now.
    fn check_repository(&self, index: usize) -> Result<(), Obstacle> {
        let status = &self.volumes[index].status;
        self.working_node(&status.owner)?;
        match &status.placement.settings.backup_repository {
            None => Err(Obstacle::NoRepository),
            Some(_) if status.placement.fill.is_some() => Err(Refusal::Filling.into()),
            Some(_) if status.is_disputed() => Err(Refusal::Disputed.into()),
            Some(_) => Ok(()),
        }
    }
}
