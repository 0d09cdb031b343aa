//! The claims of pods that sleep. Sleep must not get one deleted, or hide its pod from a move.

use k8s_openapi::api::core::v1::Pod;

use crate::{
    machinery::{Caches, Object},
    storage::record,
};

/// Returns the names of a pod's claims, without ephemeral ones.
pub fn of(pod: &Pod) -> impl Iterator<Item = &String> {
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

/// Whether the claim's volume is changing its node, or is to follow its pod off a cordoned one. Placement finds the other volumes that
/// must move, and a node that fits, through the pod.
pub fn needs_pod(caches: &Caches, namespace: &str, claim: &str) -> bool {
    let check = || {
        let volume = caches.volumes.get(
            "",
            caches
                .claims
                .get(namespace, claim)?
                .spec
                .as_ref()?
                .volume_name
                .as_ref()?,
        )?;
        let placement = record::placement(&volume)?;
        Some(
            placement.handover.is_some()
                || (placement.settings.follows_pod
                    && caches
                        .nodes
                        .get("", record::owner(&volume))?
                        .spec
                        .as_ref()?
                        .unschedulable?),
        )
    };
    check() == Some(true)
}
