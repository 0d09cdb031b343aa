//! Finds the volumes that the pods of a node need attached.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use skiff_objects::PodFacts as _;

use crate::{
    machinery::{Caches, Object},
    storage::{
        csi::{VolumeId, bound_volume},
        volume::matching,
    },
};

/// A volume, and its users on one node.
pub struct Need {
    pub id: VolumeId,
    pub volume: Arc<PersistentVolume>,
    pub pods: Vec<Arc<Pod>>,
}

impl Need {
    /// Whether only one node at a time may have the volume.
    pub fn is_exclusive(&self) -> bool {
        let mut modes = self
            .volume
            .spec
            .iter()
            .flat_map(|s| s.access_modes.iter().flatten());
        !modes.any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
    }
}

/// The volumes that some pods of one node need attached.
#[derive(Default)]
pub struct Demand {
    /// The needs, by the name of their VolumeAttachment.
    pub needs: BTreeMap<String, Need>,
    /// Whether a claim has no volume yet, and may thus add a need.
    pub has_unbound: bool,
}

impl Demand {
    /// Collects the needs of all pods of a node.
    pub fn for_node(caches: &Caches, node: &str) -> Self {
        let mut demand = Self::default();
        for key in caches.pods.on_node(node) {
            if let Some(pod) = caches.pods.get_key(&key).filter(|pod| holds_volumes(pod)) {
                demand.add(caches, &pod);
            }
        }
        demand
    }

    /// Adds the needs of a pod. Inline CSI volumes are never attached.
    pub fn add(&mut self, caches: &Caches, pod: &Arc<Pod>) {
        for used in matching::pod_claims(pod) {
            let claim = caches.claims.get(pod.namespace(), &used.name);
            let claim =
                claim.filter(|claim| used.template.is_none() || matching::is_controlled_by(claim, pod));
            let Some(volume) = claim.and_then(|claim| bound_volume(caches, &claim)) else {
                self.has_unbound = true;
                continue;
            };
            let Some(id) = VolumeId::from_volume(&volume) else {
                continue;
            };
            let driver = caches.csi_drivers.get("", &id.driver);
            if driver.is_none_or(|driver| driver.spec.attach_required != Some(false)) {
                let entry = self.needs.entry(id.attachment_name(pod.node_name()));
                entry
                    .or_insert(Need {
                        id,
                        volume,
                        pods: Vec::new(),
                    })
                    .pods
                    .push(pod.clone());
            }
        }
    }
}

/// Whether a pod has claims and a node, and has not ended. A deleted pod ends with its last container.
pub fn holds_volumes(pod: &Pod) -> bool {
    let mut containers = pod
        .status
        .iter()
        .flat_map(|s| {
            [
                &s.init_container_statuses,
                &s.container_statuses,
                &s.ephemeral_container_statuses,
            ]
        })
        .flat_map(|statuses| statuses.iter().flatten());
    pod.claim_names().next().is_some()
        && !pod.node_name().is_empty()
        && !pod.has_ended()
        && (!pod.is_terminating()
            || containers.any(|c| {
                c.state
                    .as_ref()
                    .is_none_or(|s| s.terminated.is_none() && s.waiting.is_none())
            }))
}
