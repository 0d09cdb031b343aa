//! Places standby copies, and fails over to them.

use std::time::Duration;

use skiff_protocol::volume::Id;
use skiff_volume_plan::{
    controller::{self, Refusal},
    summary::{age, stale_age},
};

use super::{nodes::NODE_ABSENCE_LIMIT, obstacle::Obstacle, pass::Pass};
use crate::{machinery::Object, storage::record::new_id};

/// The pause after a failover that did not succeed.
const FAILOVER_RETRY: Duration = Duration::from_secs(30);

impl Pass<'_> {
    pub fn keep_standby(&mut self, index: usize) {
        let volume = &self.volumes[index];
        let placement = &volume.status.placement;
        if volume.claim.is_none() || volume.status.is_unused || placement.fill.is_some() {
            return;
        }
        // Without the owner no new copy can be made, and the existing one may be the last.
        let may_change = self.working_node(&volume.status.owner).is_ok()
            && placement.handover.is_none()
            && !volume.status.is_disputed();
        let Some(interval) = placement.settings.standby_millis.map(Duration::from_millis) else {
            if may_change {
                controller::set_standby(&mut self.volumes[index].status, None, Id::default());
            }
            return;
        };
        if let Some((standby, seal)) = volume.status.newest_standby()
            && self.timers.has_passed(seal.time, stale_age(interval))
        {
            let message = format!(
                "The standby copy on node {} has the data of {:.0}",
                standby.node, seal.time
            );
            self.warn(index, "StandbyStale", message);
        }
        if !may_change {
            return;
        }
        match self.standby_node(index) {
            Ok(node) => {
                let volume = &mut self.volumes[index];
                let id = new_id();
                controller::set_standby(&mut volume.status, Some(&node), id);
                match volume.status.placement.standbys.last() {
                    Some(last) if last.id == id => volume.announce(
                        "StandbyAssigned",
                        format!("Keeping a standby copy on node {node}"),
                    ),
                    Some(last) if last.node == node => {}
                    _ => self.warn(index, "StandbyUnavailable", Refusal::TooManyRetired.to_string()),
                }
            }
            Err(obstacle) => self.warn(
                index,
                "StandbyUnavailable",
                format!("Cannot place the standby copy: {obstacle}"),
            ),
        }
    }

    /// Chooses the node for the standby copy: the one that the settings name, or else one node for all
    /// volumes that share a pod. A usable current node is kept.
    fn standby_node(&mut self, index: usize) -> Result<String, Obstacle> {
        let owner = self.volumes[index].status.owner.clone();
        let mut group = self.with_peers(index);
        group.retain(|&peer| {
            self.volumes[peer].status.owner == owner
                && self.volumes[peer]
                    .status
                    .placement
                    .settings
                    .standby_millis
                    .is_some()
        });
        group.sort_unstable();
        let placement = |peer: &usize| &self.volumes[*peer].status.placement;
        let current = |peer: &usize| Some(placement(peer).standbys.last()?.node.clone());
        let own = current(&index);
        let all: Vec<_> = group.iter().filter_map(current).collect();
        let named = [index].iter().chain(&group).find_map(|peer| {
            placement(peer)
                .settings
                .standby_node
                .clone()
                .filter(|node| *node != owner)
        });
        if let Some(node) = named {
            if own.as_ref() != Some(&node) {
                self.target(index, &node)?;
            }
            return Ok(node);
        }
        for node in all {
            let is_usable = if own.as_ref() == Some(&node) {
                !self.is_gone(&node, NODE_ABSENCE_LIMIT)
            } else {
                self.target(index, &node).is_ok()
            };
            if is_usable {
                return Ok(node);
            }
        }
        Ok(self
            .candidates(&group)
            .first()
            .ok_or(Obstacle::NoCandidate)?
            .name()
            .into())
    }

    /// Starts the failover of one volume. A failover loses writes, so the volumes that share its pod need a
    /// request each.
    pub fn fail_over(&mut self, index: usize, request: Option<Id>) -> Result<(), Obstacle> {
        let (standby, seal) = self.volumes[index]
            .status
            .newest_standby()
            .ok_or(Refusal::NoStandby)?;
        let to = self.working_node(&standby.node)?;
        self.check_users_return(index)?;
        let message = format!(
            "Failing over to the standby copy on node {}, which is {} old{}",
            to.name(),
            age(seal.time, self.now),
            self.missing_peers(index, to.name())
        );
        let volume = &mut self.volumes[index];
        volume.apply_transition(self.now, |status| {
            controller::start_failover(status, new_id(), request)
        })?;
        volume.alert("VolumeFailingOver", message);
        Ok(())
    }

    /// Returns a clause for each claim that shares a pod with the volume, and is not on `node`.
    pub fn missing_peers(&self, index: usize, node: &str) -> String {
        let peers = self
            .with_peers(index)
            .into_iter()
            .skip(1)
            .map(|peer| &self.volumes[peer]);
        let missing = peers.filter(|peer| peer.status.owner != node);
        missing
            .map(|peer| format!("; the pod also needs claim {} there", peer.claim_name()))
            .collect()
    }

    pub fn fail_over_if_out_of_service(&mut self, index: usize) {
        let volume = &self.volumes[index];
        if !matches!(
            self.in_service(&volume.status.owner),
            Err(Obstacle::OutOfService(_))
        ) {
            self.volumes[index].notes.is_taint_stale = false;
            return;
        }
        let is_leaving = volume
            .handover()
            .is_some_and(|handover| handover.standby.is_some())
            || self.depends_on_target(volume);
        if is_leaving || !volume.is_claimed() || volume.status.placement.settings.standby_millis.is_none() {
            return;
        }
        if volume.notes.is_taint_stale {
            let message = "The out-of-service taint dates from before a restore; set it again, or run `skiff volume failover`";
            self.warn(index, "VolumeNotFailedOver", message.into());
            return;
        }
        if volume
            .notes
            .setback
            .as_ref()
            .is_none_or(|setback| self.timers.has_passed(setback.time, FAILOVER_RETRY))
            && let Err(obstacle) = self.fail_over(index, None)
        {
            let message = format!("The volume's node is out of service, but {obstacle}");
            self.warn(index, "VolumeNotFailedOver", message);
        }
    }
}
