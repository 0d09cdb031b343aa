//! Checks the claims of pods before they sleep. Sleep must not get a claim deleted, or hide its pod from a
//! volume move.

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};

use crate::{
    machinery::{Caches, Object},
    storage::record,
};

/// Returns the names of a pod's claims, without ephemeral ones.
pub fn names(pod: &Pod) -> impl Iterator<Item = &String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some(&volume.persistent_volume_claim.as_ref()?.claim_name))
}

/// Whether the garbage collector may delete the claim with the pod.
pub fn is_owned_by(caches: &Caches, claim: &str, pod: &Pod) -> bool {
    let claim = caches.claims.get(pod.namespace(), claim);
    claim.is_some_and(|claim| {
        claim
            .metadata
            .owner_references
            .iter()
            .flatten()
            .any(|owner| owner.uid == pod.uid())
    })
}

/// Whether the volume is moving, or follows its pod. A drain waits only for pods, and would leave the volume
/// of a sleeping pod behind.
pub fn is_mobile(volume: &PersistentVolume) -> bool {
    record::placement(volume)
        .is_some_and(|placement| placement.handover.is_some() || placement.settings.follows_pod)
}

/// Whether the claim's volume [`is_mobile`].
pub fn needs_pod(caches: &Caches, namespace: &str, claim: &str) -> bool {
    let claim = caches.claims.get(namespace, claim);
    let volume = claim.and_then(|claim| caches.volumes.get("", claim.spec.as_ref()?.volume_name.as_ref()?));
    volume.is_some_and(|volume| is_mobile(&volume))
}
