//! Code that exists only for the volumes that earlier releases stored.

use k8s_openapi::api::core::v1::PersistentVolume;

use super::record;
use crate::machinery::Caches;

/// Returns the volume with the label of its real owner, if an earlier release let that be overwritten.
///
/// The node affinity and the path change only together with the owner, so they still show it. Only the Node
/// with the affinity's name is considered, because any node can set its own hostname label.
pub fn with_real_owner(volume: &PersistentVolume, caches: &Caches) -> Option<PersistentVolume> {
    let pinned_to = |name: &str| {
        let mut pinned = volume.clone();
        record::pin(&mut pinned, &*caches.nodes.get("", name)?)?;
        Some(pinned)
    };
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    let term = affinity.required.as_ref()?.node_selector_terms.first()?;
    let name = term
        .match_expressions
        .as_ref()?
        .first()?
        .values
        .as_ref()?
        .first()?;
    let labelled = record::owner(volume);
    if labelled == name {
        return None;
    }
    // The labelled node may have a hostname label that differs from its name.
    let labelled_affinity = pinned_to(labelled).and_then(|pinned| pinned.spec?.node_affinity);
    if labelled_affinity.as_ref() == Some(affinity) {
        return None;
    }
    pinned_to(name).filter(|pinned| pinned.spec == volume.spec)
}
