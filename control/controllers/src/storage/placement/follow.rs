//! Moves a volume whose pod is being drained, or cannot run on its node. The API server's part of a drain is
//! in `registry/drain.rs`.

use std::{collections::HashSet, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_protocol::volume::Phase;
use skiff_resources::local_volume::{DRAIN_FINALIZER, DRAIN_SEEN};
use skiff_volume_plan::controller::Step;

use super::{obstacle::Obstacle, pass::Pass};
use crate::machinery::{Object, Severity};

/// How long a pod is unschedulable before its volume leaves a node that is not cordoned.
const PENDING_DELAY: Duration = Duration::from_secs(30);
/// How long a volume stays on a new node, unless that node is cordoned.
const MIN_STAY: Duration = Duration::from_secs(5 * 60);
/// The time between two searches for a node, each of which reads all pods.
const SEARCH_PERIOD: Duration = Duration::from_secs(15);
const FIRST_RETRY: Duration = Duration::from_secs(30);
const LONGEST_RETRY: Duration = Duration::from_secs(30 * 60);
/// How long a drain may take to evict the pod after the copy. After that it counts as interrupted.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);

impl Pass<'_> {
    fn is_draining(&self, group: &[usize]) -> bool {
        group
            .iter()
            .map(|&index| &self.volumes[index])
            .any(|volume| volume.drain.is_some() && self.is_cordoned(&volume.status.owner))
    }

    /// Whether the group's pods run, and no drain has evicted one. A move that nobody requested does not stop
    /// them.
    pub fn awaits_eviction(&self, group: &[usize]) -> bool {
        !self.running_pods(group).is_empty()
            && !self
                .pods_of(group)
                .iter()
                .any(|pod| pod.is_terminating() && pod.has_finalizer(DRAIN_FINALIZER))
    }

    /// Returns the UIDs of the pods that are to have [`DRAIN_FINALIZER`].
    pub fn drained_pods(&self) -> HashSet<String> {
        let moving = (0..self.volumes.len()).filter(|&index| self.volumes[index].moving().is_some());
        let mut found = HashSet::new();
        for group in moving
            .map(|index| self.group_of(index))
            .filter(|group| self.is_draining(group))
        {
            let is_copied = self.common_step(&group) > Step::Copy;
            let pods = self
                .pods_of(&group)
                .into_iter()
                .filter(|pod| !pod.node_name().is_empty());
            found.extend(
                pods.filter(|pod| is_copied || pod.is_terminating())
                    .map(|pod| pod.uid().to_owned()),
            );
        }
        found
    }

    pub fn follow_pod(&mut self, index: usize) {
        let volume = &self.volumes[index];
        let follows = volume.status.placement.settings.follows_pod && !volume.is_ephemeral();
        let is_drained = self.is_draining(&[index])
            && !(volume.moving().is_none()
                && self
                    .pods_of(&[index])
                    .iter()
                    .all(|pod| pod.node_name().is_empty()));
        let is_new_drain = is_drained && volume.drain.as_deref() != Some(DRAIN_SEEN);
        let volume = &mut self.volumes[index];
        volume.drain = is_drained.then(|| DRAIN_SEEN.into());
        if volume.handover().is_some() {
            self.withdraw_if_needless(index);
            return;
        }
        if !follows || volume.status.placement.fill.is_some() {
            return;
        }
        let group = self.with_peers(index);
        // Where there is no pod to evict, as between the runs of a CronJob, a drain cannot be told from a
        // cordon.
        let owner = self.volumes[index].status.owner.clone();
        if !is_drained
            && self.is_cordoned(&owner)
            && self.volumes[index].is_claimed()
            && self.pods_of(&group).iter().all(|pod| pod.has_ended())
        {
            let message = format!(
                "The volume stays on the cordoned node {owner}, because it has no pod to follow; `skiff volume move` moves it"
            );
            self.warn(index, "VolumeNotMoved", message);
        }
        let is_due = (is_drained || self.is_stranded(&group)) && self.may_search(&group);
        if (is_due || is_new_drain)
            && let Err(obstacle) = self.find_node(&group, is_drained)
        {
            let message = format!("The volume cannot follow its pod: {obstacle}");
            self.volumes[index]
                .warnings
                .push((Severity::Warning, "VolumeNotMoved", message));
        }
    }

    /// Whether the scheduler has found no node for any pod of these volumes, for long enough.
    fn is_stranded(&mut self, group: &[usize]) -> bool {
        let volume = &self.volumes[group[0]];
        let pods = self.live_pods(group);
        if pods.is_empty()
            || !pods.iter().all(|pod| is_unschedulable(pod))
            || self.working_node(&volume.status.owner).is_err()
        {
            return false;
        }
        self.is_cordoned(&volume.status.owner)
            || (self
                .timers
                .has_lasted(format!("{} is stranded", volume.stored.name()), PENDING_DELAY)
                && volume
                    .notes
                    .switched
                    .is_none_or(|time| self.timers.has_passed(time, MIN_STAY)))
    }

    /// Whether a search for a node is due. The second attempt follows at once, so that a drain keeps waiting
    /// while another node is tried.
    fn may_search(&mut self, group: &[usize]) -> bool {
        let volume = &self.volumes[group[0]];
        // A relaxed budget lets the drain's next eviction pass, so the search must not wait for its period
        // then.
        let situation = (
            volume.notes.group,
            self.check_stoppable(group).is_ok(),
            self.candidates(group).len(),
        );
        let setback = volume.notes.setback.as_ref().filter(|setback| setback.count > 1);
        if let Some(setback) = setback {
            let delay = skiff_support::backoff::delay(FIRST_RETRY, LONGEST_RETRY, setback.count - 2);
            if !self.timers.has_passed(setback.time, delay) {
                return false;
            }
        }
        let condition = format!("{} needs a node in {situation:?}", volume.stored.name());
        self.timers.is_reminder_due(condition, SEARCH_PERIOD)
    }

    fn find_node(&mut self, group: &[usize], is_drained: bool) -> Result<(), Obstacle> {
        self.check_stoppable(group)?;
        let mut trial = self.trial(group);
        let owner = self.working_node(&self.volumes[group[0]].status.owner)?;
        let is_split = group
            .iter()
            .any(|&index| self.volumes[index].status.owner != owner.name());
        if !is_drained && !is_split && trial.check(&owner).is_ok() {
            return Ok(());
        }
        let mut first_misfit = None;
        for node in self.candidates(group) {
            match trial.check(&node) {
                Ok(()) => return self.start_moves(group, node.name()),
                Err(misfit) => first_misfit = first_misfit.or(Some(misfit)),
            }
        }
        Err(first_misfit.map_or(Obstacle::NoCandidate, Obstacle::from))
    }

    /// Ends a move that nobody requested, if its pods run on and no drain is going to evict them.
    fn withdraw_if_needless(&mut self, index: usize) {
        let group = self.group_of(index);
        let is_optional = |&member: &usize| {
            self.volumes[member]
                .moving()
                .is_some_and(|moving| moving.request.is_none() && moving.phase == Phase::Copy)
        };
        if !group.iter().all(is_optional) || !self.awaits_eviction(&group) {
            return;
        }
        let condition = format!("{} awaits an eviction", self.volumes[index].stored.name());
        if !self.is_draining(&group)
            || (self.common_step(&group) > Step::Copy && self.timers.has_lasted(condition, DRAIN_TIMEOUT))
        {
            for member in group {
                let volume = &mut self.volumes[member];
                volume.cancel(self.now, "its pod stays there");
                volume.drain = None;
                volume.notes.setback = None;
            }
        }
    }
}

/// Whether the scheduler has refused the pod, and is not making room for it.
fn is_unschedulable(pod: &Pod) -> bool {
    pod.node_name().is_empty()
        && pod
            .condition("PodScheduled")
            .is_some_and(|found| found.reason.as_deref() == Some("Unschedulable"))
        && pod
            .status
            .as_ref()
            .and_then(|status| status.nominated_node_name.as_deref())
            .is_none_or(str::is_empty)
}
