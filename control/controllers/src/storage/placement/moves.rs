//! Starts, advances and cancels moves.
//!
//! The volumes of a group are written one by one, so a pass may find only some of them started or cancelled.
//! The pass completes the change: peers join the move until the pods stop, and a member whose move ended
//! anywhere but on the target cancels the rest.

use std::time::Duration;

use skiff_objects::PodFacts as _;
use skiff_protocol::volume::{Fill, Handover, Id, Origin, Phase, Task};
use skiff_volume_plan::controller::{self, Step, reachable_step};

use super::{obstacle::Obstacle, pass::Pass, volume::Volume};
use crate::{
    machinery::Object,
    scheduler::trial::Trial,
    storage::record::{self, new_id},
};

/// How long pods or a drain wait for a target that is not ready, or for a copy that fails without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// How long stopped pods wait for nodes that report neither progress nor a failure. It is long because a disk
/// sync shows no progress.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long an eviction is retried. Other pods of the volume may be down meanwhile.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(20);

impl Pass<'_> {
    /// Prepares to check where the pods of these volumes could run.
    pub fn trial(&self, group: &[usize]) -> Trial<'_> {
        let claims: Vec<_> = group
            .iter()
            .map(|&index| self.volumes[index].claim_name())
            .collect();
        Trial::new(self.caches, &self.pods_of(group), &claims)
    }

    /// Checks that the pods of these volumes can stop, and run again on node `to`.
    pub fn check_pods(&self, group: &[usize], to: &str) -> Result<(), Obstacle> {
        self.check_stoppable(group)?;
        Ok(self.trial(group).check(&*self.in_service(to)?)?)
    }

    /// Checks that all volumes of the group can move to node `to`, and returns the ones that have yet to
    /// start.
    pub fn check_start(&self, group: &[usize], to: &str) -> Result<Vec<usize>, Obstacle> {
        let mut starting = Vec::new();
        for &index in group {
            let volume = &self.volumes[index];
            let needs_no_start = match volume.handover() {
                Some(handover) => handover.to == to,
                None => index != group[0] && volume.status.owner == to,
            };
            if needs_no_start {
                continue;
            }
            self.check_volume(index, to).map_err(|obstacle| {
                if index == group[0] {
                    obstacle
                } else {
                    Obstacle::Peer(volume.claim_name().into(), obstacle.into())
                }
            })?;
            starting.push(index);
        }
        Ok(starting)
    }

    fn check_volume(&self, index: usize, to: &str) -> Result<(), Obstacle> {
        let volume = &self.volumes[index];
        controller::start_move(&mut volume.status.clone(), Id::default(), to, None, None)?;
        if !volume.is_claimed() || volume.stored.is_terminating() {
            return Err(Obstacle::Deleted);
        }
        self.working_node(&volume.status.owner)?;
        self.target(index, to)?;
        self.is_source(index).map(drop)
    }

    /// Whether a clone or snapshot is being filled from the volume. A failing fill is an obstacle, because it
    /// would make a move wait forever.
    fn is_source(&self, index: usize) -> Result<bool, Obstacle> {
        let name = Some(self.volumes[index].stored.name());
        let clones = self
            .volumes
            .iter()
            .filter(|clone| clone.claim.is_some() && record::fill_source(&clone.status.placement) == name);
        let mut is_source = false;
        for clone in clones {
            if let Some(fill) = &clone.status.placement.fill
                && clone.failure(Task::Fill, fill.id).is_some()
            {
                return Err(Obstacle::Source(clone.claim_name().into()));
            }
            is_source = true;
        }
        Ok(is_source)
    }

    /// Starts to move all of these volumes to node `to`, or none. If one is already moving, the others join
    /// its group.
    pub fn start_moves(&mut self, group: &[usize], to: &str) -> Result<(), Obstacle> {
        let id = group
            .iter()
            .find_map(|&index| self.volumes[index].moving()?.group)
            .unwrap_or_else(new_id);
        for index in self.check_start(group, to)? {
            let volume = &mut self.volumes[index];
            controller::start_move(&mut volume.status, new_id(), to, None, Some(id))?;
            volume.notes.group = Some(id);
            volume.announce(
                "VolumeMoving",
                format!("Moving the volume from node {} to {to}", volume.status.owner),
            );
        }
        Ok(())
    }

    /// Returns the volumes that are moving together with this one, including itself.
    pub fn group_of(&self, index: usize) -> Vec<usize> {
        let id = |index: usize| self.volumes[index].moving()?.group;
        (0..self.volumes.len())
            .filter(|&other| other == index || (id(index).is_some() && id(other) == id(index)))
            .collect()
    }

    /// Returns the step that all of these volumes can reach.
    pub fn common_step(&self, group: &[usize]) -> Step {
        group
            .iter()
            .filter_map(|&index| reachable_step(&self.volumes[index].status))
            .min()
            .unwrap_or(Step::Copy)
    }

    /// Whether the target has all the data, and the owner may never return. Cancelling would then discard the
    /// last copy.
    pub fn depends_on_target(&self, volume: &Volume) -> bool {
        volume.moving().is_some()
            && reachable_step(&volume.status) >= Some(Step::Install)
            && !self.is_ready(&volume.status.owner)
    }

    pub fn drive_handover(&mut self, index: usize) {
        let Some(handover) = self.volumes[index].handover().cloned() else {
            return;
        };
        let now = self.now;
        if handover.standby.is_some() || self.depends_on_target(&self.volumes[index]) {
            match self.working_node(&handover.to) {
                Ok(_) => self.volumes[index]
                    .apply_transition(now, |status| controller::advance(status, Step::Switch)),
                Err(obstacle) => self.warn(index, "VolumeMoveWaiting", obstacle.to_string()),
            }
            return;
        }
        // A move takes one step per write, so that every member is checked in every phase.
        if record::placement(&self.volumes[index].stored)
            .and_then(|stored| stored.handover)
            .is_none_or(|stored| stored.phase != handover.phase)
        {
            return;
        }
        let step = self.next_step(index, &handover);
        for member in self.group_of(index) {
            match &step {
                Ok(step) => {
                    self.volumes[member].apply_transition(now, |status| controller::advance(status, *step))
                }
                Err(_) if self.depends_on_target(&self.volumes[member]) => {}
                Err(obstacle) => self.volumes[member].cancel(now, &obstacle.to_string()),
            }
        }
    }

    /// Returns the step to which the group of a move may advance now, or why the move must be cancelled.
    fn next_step(&mut self, index: usize, handover: &Handover) -> Result<Step, Obstacle> {
        let to = &handover.to;
        let is_cancelled = |peer: &&Volume| {
            peer.notes.group.is_some()
                && peer.notes.group == handover.group
                && peer.moving().is_none()
                && peer.status.owner != *to
        };
        if let Some(peer) = self.volumes.iter().find(is_cancelled) {
            return Err(Obstacle::PeerCancelled(peer.claim_name().into()));
        }
        let group = self.group_of(index);
        let is_requested = group.iter().any(|&member| {
            self.volumes[member]
                .moving()
                .is_some_and(|moving| moving.request.is_some())
        });
        for &member in &group {
            self.check_progress(member, to, handover.phase != Phase::Copy || !is_requested)?;
        }
        // Even the switch needs a live target, because the old copy is deleted after it.
        if let Err(obstacle) = self
            .working_node(to)
            .and(self.working_node(&self.volumes[index].status.owner))
        {
            self.warn(index, "VolumeMoveWaiting", obstacle.to_string());
            return Ok(Step::Copy);
        }
        if handover.phase == Phase::Copy {
            return Ok(if self.may_stop(index, to, is_requested)? {
                Step::Stop
            } else {
                Step::Copy
            });
        }
        let step = self.common_step(&group);
        if step != Step::Stop {
            return Ok(step);
        }
        for pod in &self.running_pods(&group) {
            self.check_replaceable(pod)?;
            if self
                .timers
                .has_lasted(format!("{} is not evicted", pod.uid()), EVICTION_TIMEOUT)
            {
                return Err(Obstacle::NotEvicted(pod.name().into()));
            }
        }
        Ok(step)
    }

    /// Checks that a move can still finish. If it `is_urgent`, because pods or a drain wait for it, it must
    /// also make progress.
    fn check_progress(&mut self, index: usize, to: &str, is_urgent: bool) -> Result<(), Obstacle> {
        self.in_service(to)?;
        if is_urgent && self.is_gone(to, STALL_TIMEOUT) {
            return Err(Obstacle::NotReady(to.into()));
        }
        let volume = &self.volumes[index];
        self.in_service(&volume.status.owner)?;
        if !volume.is_claimed() {
            return Err(Obstacle::Deleted);
        }
        if is_urgent {
            self.check_stall(index)
        } else {
            Ok(())
        }
    }

    fn check_stall(&mut self, index: usize) -> Result<(), Obstacle> {
        let volume = &self.volumes[index];
        let owner = &volume.status.owner;
        if !self.is_ready(owner) {
            return Ok(());
        }
        let Some(Handover { id, to, phase, .. }) = volume.moving() else {
            return Ok(());
        };
        let reports = || {
            [owner, to]
                .into_iter()
                .filter_map(|node| volume.status.reports.get(node))
        };
        let bytes = reports()
            .find_map(|report| report.progress.as_ref())
            .map_or(0, |progress| progress.bytes);
        if let Some(failure) = reports()
            .filter_map(|report| report.failures.get(&Task::Handover))
            .find(|failure| failure.id == *id)
            && self
                .timers
                .has_stalled(format!("{id} fails in {phase:?}"), bytes, STALL_TIMEOUT)
        {
            return Err(Obstacle::Stalled(failure.message.clone()));
        }
        // Neither a pod's grace period nor the wait for a peer counts as silence.
        let is_working = matches!(
            (phase, reachable_step(&volume.status)),
            (Phase::Stop, Some(Step::Stop)) | (Phase::Install, Some(Step::Install))
        ) && volume
            .pods
            .iter()
            .all(|pod| pod.node_name() != owner || pod.has_ended());
        if is_working
            && self
                .timers
                .has_stalled(format!("{id} is in {phase:?}"), bytes, SILENCE_TIMEOUT)
        {
            return Err(Obstacle::Silent);
        }
        Ok(())
    }

    /// Whether the pods may stop now. The checks of the start are repeated, because a copy can take hours.
    fn may_stop(&mut self, index: usize, to: &str, is_requested: bool) -> Result<bool, Obstacle> {
        self.target(index, to)?;
        // A new clone moves without peers: the scheduler has chosen the node, and holds the pod back.
        if self.volumes[index].notes.destination.is_some() {
            return Ok(!self.is_source(index)?);
        }
        let peers = self.with_peers(index);
        self.start_moves(&peers, to)?;
        let group = self.group_of(index);
        let mut must_wait =
            self.common_step(&group) == Step::Copy || (!is_requested && self.awaits_eviction(&group));
        for &member in &group {
            must_wait |= self.is_source(member)?;
        }
        if must_wait {
            return Ok(false);
        }
        self.check_stoppable(&group)?;
        if let Some(budget) = self.exhausted_budget(&group) {
            let message = format!("The PodDisruptionBudget {budget} does not let the pods stop yet");
            self.warn(index, "VolumeMoveWaiting", message);
            return Ok(false);
        }
        self.check_pods(&[group, peers].concat(), to)?;
        Ok(true)
    }

    /// Keeps a clone with its source until it is filled, and then sends it to the node of its first pod.
    pub fn place_clone(&mut self, index: usize) {
        let volume = &self.volumes[index];
        if let Some(name) = record::fill_source(&volume.status.placement) {
            // The source has failed over, or the clone was created just as it moved.
            let source = self.volumes.iter().find(|source| source.stored.name() == name);
            let node = source.map(|source| record::owner(&source.stored).to_owned());
            if let Some(node) = node.filter(|node| {
                *node != volume.status.owner && volume.is_claimed() && self.working_node(node).is_ok()
            }) {
                let fill = Fill {
                    id: new_id(),
                    origin: Origin::Volume(name.into()),
                    replaces: false,
                };
                self.volumes[index].apply_transition(self.now, |status| {
                    controller::start_recovery(status, &node, fill, &[]).ok()
                });
            }
        } else if let Some(to) = volume.notes.destination.clone()
            && volume.handover().is_none()
            && let Err(obstacle) = self.start_moves(&[index], &to)
        {
            self.volumes[index].notes.destination = None;
            let message = format!("The clone stays on the node of its source: {obstacle}");
            self.warn(index, "VolumeNotMoved", message);
        }
    }
}
