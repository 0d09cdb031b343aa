//! Tells whether pods would fit on a node if their volumes were there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use skiff_objects::PodFacts as _;

use super::{
    filter::PodContext, nominations::Nominations, reservations::Reservations, snapshot::Snapshot,
    volumes::PodVolumes,
};
use crate::{
    machinery::{Caches, Object},
    storage::{record, volume::matching},
};

/// The error for a pod that would not fit on a node.
#[derive(Debug, thiserror::Error)]
#[error("pod {pod} could not run on node {node}: {reason}")]
pub struct FitError {
    pod: String,
    node: String,
    reason: String,
}

/// A simulation of the cluster in which some pods are removed, and their replacements must be placed.
pub struct Trial<'a> {
    caches: &'a Caches,
    snapshot: Snapshot,
    replacements: Vec<Arc<Pod>>,
}

impl<'a> Trial<'a> {
    /// Builds a snapshot without the pods `leaving`, whose `claims` move with them. Reads all pods of the
    /// cluster.
    pub fn new(caches: &'a Caches, leaving: &[Arc<Pod>], claims: &[&str]) -> Self {
        let mut snapshot = Snapshot::default();
        for node in caches.nodes.all() {
            snapshot.set_node(node);
        }
        let mut returning: Vec<_> = leaving
            .iter()
            .filter(|pod| !pod.has_ended() && !pod.is_terminating())
            .collect();
        if returning.is_empty() {
            // A terminating pod needs room too, because a StatefulSet replaces its pod only once that is
            // gone.
            returning.extend(
                leaving
                    .iter()
                    .filter(|pod| pod.is_terminating() && pod.controller().is_some()),
            );
        }
        let keys = if returning.is_empty() {
            Vec::new()
        } else {
            caches.pods.keys()
        };
        for pod in keys.iter().filter_map(|key| caches.pods.get_key(key)) {
            let node = destination(caches, &pod).unwrap_or_else(|| pod.node_name().into());
            if !node.is_empty() && !pod.has_ended() && leaving.iter().all(|other| other.uid() != pod.uid()) {
                snapshot.place(&pod, &node);
            }
        }
        let replacement = |pod: &Arc<Pod>| {
            let mut pod = (**pod).clone();
            let spec = pod.spec.get_or_insert_default();
            spec.node_name = None;
            spec.volumes.get_or_insert_default().retain(|volume| {
                volume
                    .persistent_volume_claim
                    .as_ref()
                    .is_some_and(|used| !claims.contains(&&*used.claim_name))
            });
            Arc::new(pod)
        };
        Self {
            caches,
            snapshot,
            replacements: returning.into_iter().map(replacement).collect(),
        }
    }

    /// Checks that all replacements fit on the node together, without preemption.
    pub fn check(&mut self, node: &Node) -> Result<(), FitError> {
        for pod in &self.replacements {
            self.snapshot.remove(pod.uid());
        }
        for pod in &self.replacements {
            if let Some(reason) = self.objection(pod, node) {
                return Err(FitError {
                    pod: pod.name().into(),
                    node: node.name().into(),
                    reason,
                });
            }
            self.snapshot.place(pod, node.name());
        }
        Ok(())
    }

    fn objection(&self, pod: &Pod, node: &Node) -> Option<String> {
        let volumes = match PodVolumes::new(pod, self.caches, &self.snapshot, &Reservations::default()) {
            Ok(volumes) => volumes,
            Err(error) => return Some(error.to_string()),
        };
        let nominations = Nominations::default();
        let context = PodContext::new(pod, volumes, &self.snapshot, &nominations, self.caches)?;
        let (_, state) = self.snapshot.node(node.name())?;
        let mut reasons = context.fits(node, state).err()?;
        Some(reasons.pop()?.text)
    }
}

/// Returns the node to which a volume of the pod is moving, where the pod will need room.
fn destination(caches: &Caches, pod: &Pod) -> Option<String> {
    if pod.is_terminating() {
        return None;
    }
    matching::claim_keys(pod).iter().find_map(|key| {
        let volume = caches
            .volumes
            .get("", matching::volume_name(&*caches.claims.get_key(key)?))?;
        Some(record::placement(&volume)?.handover?.to)
    })
}
