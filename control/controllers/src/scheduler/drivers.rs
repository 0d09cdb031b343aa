//! Filters nodes by their CSI drivers and the number of volumes that each can attach, as kube-scheduler's
//! NodeVolumeLimits does.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;

use super::{
    filter::{Reason, resolvable, unresolvable},
    snapshot::{NodeState, PlacedPod},
};
use crate::{
    machinery::{Caches, Object},
    storage::{csi::VolumeId, volume::matching},
};

const TOO_MANY_VOLUMES: &str = "node(s) exceed max volume count";
/// The end of a reason that starts with the driver's name.
const NOT_INSTALLED: &str = "CSI driver is not installed on the node";

/// Hypothetical changes to the volumes of a node.
#[derive(Clone, Default)]
pub struct VolumeDelta {
    users: BTreeMap<VolumeId, i64>,
    /// Whether attachments without a pod count as gone. Preemption waits for them, or it would take a new
    /// victim during each detach.
    pub after_detach: bool,
}

/// The CSI volumes of a pod to place.
pub struct PodDrivers<'a> {
    caches: &'a Caches,
    /// The volumes, by the name of their driver.
    volumes: BTreeMap<String, BTreeSet<VolumeId>>,
}

impl<'a> PodDrivers<'a> {
    /// Looks up the pod's claims.
    pub fn new(pod: &Pod, caches: &'a Caches) -> Self {
        let mut volumes = BTreeMap::<_, BTreeSet<_>>::new();
        for id in
            matching::pod_claims(pod).filter_map(|claim| volume_id(caches, pod.namespace(), &claim.name))
        {
            volumes.entry(id.driver.clone()).or_default().insert(id);
        }
        Self { caches, volumes }
    }

    /// Records that a pod is added to (`sign` 1) or removed from (-1) a node.
    pub fn account(&self, delta: &mut VolumeDelta, placed: &PlacedPod, sign: i64) {
        if self.volumes.is_empty() {
            return;
        }
        let claims = placed.claims.iter();
        for id in claims.filter_map(|claim| volume_id(self.caches, &placed.namespace, claim)) {
            *delta.users.entry(id).or_default() += sign;
        }
    }

    /// Checks that each driver on the node can take the volumes that the pod adds.
    pub fn check(&self, node: &str, state: &NodeState, delta: &VolumeDelta) -> Result<(), Vec<Reason>> {
        for (name, wanted) in &self.volumes {
            let registered = self.caches.csi_nodes.get("", node);
            let Some(driver) = registered
                .iter()
                .flat_map(|n| &n.spec.drivers)
                .find(|d| d.name == *name)
            else {
                let driver = self.caches.csi_drivers.get("", name);
                if driver.is_some_and(|d| d.spec.prevent_pod_scheduling_if_missing == Some(true)) {
                    return Err(unresolvable(format!("{name} {NOT_INSTALLED}")));
                }
                continue;
            };
            if let Some(limit) = driver
                .allocatable
                .as_ref()
                .and_then(|a| usize::try_from(a.count?).ok())
            {
                let mut taken = self.taken(node, state, delta);
                taken.retain(|id| id.driver == *name);
                if !wanted.is_subset(&taken) && wanted.union(&taken).count() > limit {
                    return Err(resolvable(TOO_MANY_VOLUMES));
                }
            }
        }
        Ok(())
    }

    /// Returns the volumes of a node's pods, assumed ones included, and of its VolumeAttachments.
    fn taken(&self, node: &str, state: &NodeState, delta: &VolumeDelta) -> BTreeSet<VolumeId> {
        let mut total = delta.clone();
        for placed in state.pods.values() {
            self.account(&mut total, placed, 1);
        }
        let attachments = if delta.after_detach {
            Vec::new()
        } else {
            self.caches.attachments.on_node(node)
        };
        let attached = attachments.iter().filter_map(|key| {
            let attachment = self.caches.attachments.get_key(key)?;
            VolumeId::from_volume(
                &*self
                    .caches
                    .volumes
                    .get("", attachment.spec.source.persistent_volume_name.as_ref()?)?,
            )
        });
        total.users.retain(|_, users| *users > 0);
        total.users.into_keys().chain(attached).collect()
    }
}

/// Identifies the CSI volume of a claim. A volume that is yet to be provisioned is identified by the claim's
/// UID.
fn volume_id(caches: &Caches, namespace: &str, claim: &str) -> Option<VolumeId> {
    let claim = caches.claims.get(namespace, claim)?;
    if let Some(volume) = caches.volumes.get("", matching::volume_name(&claim)) {
        return VolumeId::from_volume(&volume);
    }
    let class = matching::class_named(caches, matching::claim_class(&claim))?;
    // Provisioners that are not CSI drivers, skiff's among them, have a slash in their name, which a driver
    // cannot have.
    (!class.provisioner.contains('/')).then(|| VolumeId {
        driver: class.provisioner.clone(),
        handle: claim.uid().into(),
    })
}
