//! Decides which pods of a volume may be stopped, and which must be.

use std::sync::Arc;

use jiff::SignedDuration;
use k8s_openapi::api::{
    core::v1::{Pod, PodTemplateSpec},
    policy::v1::PodDisruptionBudget,
};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_protocol::volume::{Phase, Status};

use super::{obstacle::Obstacle, pass::Pass};
use crate::machinery::{Object, pods, selector};

/// The tolerated difference between the clocks of the servers that date a pod and a switch.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(2);

/// A way to stop a pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Removal {
    /// An eviction, which is subject to the pod's disruption budget.
    Evict,
    /// A deletion, because the pod's node no longer has the volume.
    Delete,
    /// A forced deletion: the pod's node no longer has the volume, and cannot confirm the deletion.
    Force,
    /// A deletion, because the volume is disputed or is being replaced. Each further write would be lost.
    Outdated,
}

impl Pass<'_> {
    /// Tells why no controller would create another pod in the place of this one.
    fn why_not_recreated(&self, pod: &Pod) -> Option<&'static str> {
        let Some(owner) = pod.controller() else {
            return Some("it has no controller");
        };
        if owner.kind != "Job" {
            return None;
        }
        let job = self.caches.jobs.get(self.namespace, &owner.name)?;
        let failed = job.status.as_ref().and_then(|status| status.failed).unwrap_or(0);
        (job.spec.as_ref()?.backoff_limit? <= failed).then_some("its Job has no retry left")
    }

    /// Checks that the pods which a rollback, recovery or failover has to delete would be created again. The
    /// pods of an owner that is down, and those of a disputed volume, end whatever the user chooses.
    pub fn check_users_return(&self, index: usize) -> Result<(), Obstacle> {
        let status = &self.volumes[index].status;
        if !self.is_ready(&status.owner) || has_reported_dispute(status) {
            return Ok(());
        }
        for pod in self.running_pods(&[index]).iter().filter(|pod| has_volumes(pod)) {
            if let Some(why) = self.why_not_recreated(pod) {
                return Err(Obstacle::NotRecreated(pod.name().into(), why));
            }
        }
        Ok(())
    }

    /// Tells why a rollback leaves a pod alone that holds the volume, and waits for the user to stop it. The
    /// pod may have lost its controller since the rollback was accepted.
    fn why_spared(&self, index: usize, pod: &Pod) -> Option<&'static str> {
        let status = &self.volumes[index].status;
        if !status.placement.is_replacing() || has_reported_dispute(status) {
            return None;
        }
        self.why_not_recreated(pod)
    }

    /// Names the pods that a rollback waits for.
    pub fn warn_of_spared_pods(&mut self, index: usize) {
        for pod in self.running_pods(&[index]) {
            if is_asked_to_stop(&self.volumes[index].status, &pod)
                && let Some(why) = self.why_spared(index, &pod)
            {
                let obstacle = Obstacle::NotRecreated(pod.name().into(), why);
                self.warn(
                    index,
                    "VolumeRecoveryWaiting",
                    format!("The recovery waits: {obstacle}"),
                );
            }
        }
    }

    /// Checks that a controller would replace the pod with one that the scheduler places.
    pub fn check_replaceable(&self, pod: &Pod) -> Result<(), Obstacle> {
        let refuse = |why| Err(Obstacle::Irreplaceable(pod.name().into(), why));
        if let Some(why) = self.why_not_recreated(pod) {
            return refuse(why);
        }
        let Some(owner) = pod.controller() else {
            return Ok(());
        };
        let caches = self.caches;
        let namespace = self.namespace;
        let name = &owner.name;
        let pins = |template: &PodTemplateSpec| Some(!template.spec.as_ref()?.node_name.as_ref()?.is_empty());
        let is_pinned = match owner.kind.as_str() {
            "DaemonSet" => return refuse("it belongs to a DaemonSet"),
            "StatefulSet" => caches
                .stateful_sets
                .get(namespace, name)
                .and_then(|set| pins(&set.spec.template)),
            "ReplicaSet" => caches
                .replica_sets
                .get(namespace, name)
                .and_then(|set| pins(set.spec.template.as_ref()?)),
            "ReplicationController" => caches
                .replication_controllers
                .get(namespace, name)
                .and_then(|set| pins(set.spec.as_ref()?.template.as_ref()?)),
            "Job" => caches
                .jobs
                .get(namespace, name)
                .and_then(|job| pins(&job.spec.as_ref()?.template)),
            _ => None,
        };
        if is_pinned == Some(true) {
            refuse("its template sets nodeName")
        } else {
            Ok(())
        }
    }

    /// Checks that the running pods of these volumes would come back, and that their budgets can let all of
    /// them be down.
    pub fn check_stoppable(&self, group: &[usize]) -> Result<(), Obstacle> {
        let running = self.running_pods(group);
        running.iter().try_for_each(|pod| self.check_replaceable(pod))?;
        for budget in self.caches.disruption_budgets.in_namespace(self.namespace) {
            let most = budget.status.as_ref().map_or(0, |status| {
                status.expected_pods.unwrap_or(0) - status.desired_healthy.unwrap_or(0)
            });
            if cost(&budget, &running) > most.max(0) {
                return Err(Obstacle::Budget(budget.name().into()));
            }
        }
        Ok(())
    }

    /// Names a budget that does not cover all running pods of these volumes now. Evicting only some would
    /// prolong their outage.
    pub fn exhausted_budget(&self, group: &[usize]) -> Option<String> {
        // A budget's status may not show the evictions of other moves yet.
        let stopping: Vec<_> = (0..self.volumes.len())
            .filter(|index| self.is_stopping(*index) && !group.contains(index))
            .collect();
        let running = self.running_pods(group);
        let others = self.pods_of(&stopping);
        let budgets = self.caches.disruption_budgets.in_namespace(self.namespace);
        let exhausted = budgets.iter().find(|budget| {
            let allowed = budget
                .status
                .as_ref()
                .and_then(|status| status.disruptions_allowed)
                .unwrap_or(0);
            cost(budget, &running) > (allowed - cost(budget, &others)).max(0)
        });
        exhausted.map(|budget| budget.name().into())
    }

    fn is_stopping(&self, index: usize) -> bool {
        self.volumes[index]
            .moving()
            .is_some_and(|moving| moving.phase == Phase::Stop)
    }

    /// Lists the pods to stop once the volume is written.
    pub fn removals(&self, index: usize) -> Vec<(Arc<Pod>, Removal)> {
        let volume = &self.volumes[index];
        let removal = |pod: &Pod| {
            let node = pod.node_name();
            let is_deleting = self.caches.pods.is_deleting(pod);
            if node.is_empty() || (pod.has_ended() && !is_deleting) {
                return None;
            }
            if node == volume.status.owner {
                if is_asked_to_stop(&volume.status, pod) && !is_deleting {
                    return self.why_spared(index, pod).is_none().then_some(Removal::Outdated);
                }
                return (self.is_stopping(index) && !is_deleting && self.check_replaceable(pod).is_ok())
                    .then_some(Removal::Evict);
            }
            // A pod that was created after the switch has named the wrong node itself, and so would its
            // replacement.
            if pod
                .metadata
                .creation_timestamp
                .as_ref()?
                .0
                .duration_since(volume.notes.switched?)
                > CLOCK_SKEW
            {
                return None;
            }
            if !is_deleting && pod.phase() != "Running" && self.check_replaceable(pod).is_err() {
                None
            } else if self.is_ready(node) {
                (!is_deleting).then_some(Removal::Delete)
            } else {
                (pod.metadata.deletion_grace_period_seconds != Some(0)).then_some(Removal::Force)
            }
        };
        volume
            .pods
            .iter()
            .filter_map(|pod| Some((pod.clone(), removal(pod)?)))
            .collect()
    }
}

/// Whether the owner's current report names the pod among those that must let go of the volume.
fn is_asked_to_stop(status: &Status, pod: &Pod) -> bool {
    if status.is_stale(&status.owner) {
        return false;
    }
    let report = status.owner_report();
    report.is_some_and(|report| report.pods_to_stop.iter().any(|uid| uid == pod.uid()))
}

/// Unlike [`Status::is_disputed`], this also holds while a recovery settles the dispute.
fn has_reported_dispute(status: &Status) -> bool {
    status.owner_report().is_some_and(|report| report.is_disputed)
}

/// Whether a pod has got beyond the wait for its volumes. One that still waits starts on the new data.
fn has_volumes(pod: &Pod) -> bool {
    if pod.is_ready() {
        return true;
    }
    pods::container_statuses(pod).any(|container| {
        let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
        waiting.is_none_or(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"))
    })
}

/// Counts the disruptions that evicting these pods takes from a budget.
fn cost(budget: &PodDisruptionBudget, evicted: &[Arc<Pod>]) -> i32 {
    let wanted = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    evicted
        .iter()
        .map(|pod| {
            i32::from(pod.is_ready() && wanted.is_some_and(|wanted| selector::matches(wanted, pod.labels())))
        })
        .sum()
}
