//! The claims of a StatefulSet's pods, and the owner references that carry out the retention policy.
//!
//! The controller never deletes a claim. Under `whenDeleted: Delete` the set owns it, and under
//! `whenScaled: Delete` a pod that is being scaled down does, so the garbage collector deletes the claim once
//! that owner is gone.

use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};

use super::identity;
use crate::machinery::Object;

/// The owner that the retention policy gives a claim. `scaled_down` is the claim's pod, if its ordinal is out
/// of range.
pub fn owner(set: &StatefulSet, scaled_down: Option<&Pod>) -> Option<OwnerReference> {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref()?;
    let deletes = |when: &Option<String>| when.as_deref() == Some("Delete");
    match scaled_down {
        Some(pod) if deletes(&policy.when_scaled) => Some(pod.controller_reference()),
        _ => deletes(&policy.when_deleted).then(|| set.controller_reference()),
    }
}

/// Builds the claim of the pod `pod_name` from `template`.
pub fn new_claim(
    set: &StatefulSet,
    template: &PersistentVolumeClaim,
    pod_name: &str,
) -> PersistentVolumeClaim {
    let mut labels = template.labels().clone();
    labels.extend(set.spec.selector.match_labels.clone().unwrap_or_default());
    let mut owners = template.metadata.owner_references.clone().unwrap_or_default();
    if template.controller().is_none() {
        owners.extend(owner(set, None));
    }
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            namespace: set.metadata.namespace.clone(),
            name: Some(identity::claim_name(template, pod_name)),
            labels: Some(labels),
            annotations: template.metadata.annotations.clone(),
            finalizers: template.metadata.finalizers.clone(),
            owner_references: Some(owners).filter(|owners| !owners.is_empty()),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Whether a reference names the set or the pod, whatever its uid.
fn is_retention_reference(reference: &OwnerReference, set: &StatefulSet, pod_name: &str) -> bool {
    match (reference.api_version.as_str(), reference.kind.as_str()) {
        ("apps/v1", "StatefulSet") => reference.name == set.name(),
        ("v1", "Pod") => reference.name == pod_name,
        _ => false,
    }
}

/// Whether the claim of a missing pod is being deleted, or is about to be because an earlier pod or set of
/// that name owns it.
pub fn will_be_deleted(claim: &PersistentVolumeClaim, set: &StatefulSet, pod_name: &str) -> bool {
    let mut references = claim.metadata.owner_references.iter().flatten();
    claim.is_terminating()
        || references.any(|r| is_retention_reference(r, set, pod_name) && r.uid != set.uid())
}

/// Whether something other than the set or the pod controls the claim. The retention policy does not apply to
/// it then.
pub fn has_other_controller(claim: &PersistentVolumeClaim, set: &StatefulSet, pod_name: &str) -> bool {
    claim
        .controller()
        .is_some_and(|c| !is_retention_reference(c, set, pod_name))
}

/// Returns the claim with `owner` as its only reference to the set or the pod, or `None` if it has that
/// already.
pub fn with_owner(
    claim: &PersistentVolumeClaim,
    set: &StatefulSet,
    pod_name: &str,
    owner: Option<OwnerReference>,
) -> Option<PersistentVolumeClaim> {
    let references = claim.metadata.owner_references.iter().flatten().cloned();
    let (ours, mut others): (Vec<_>, Vec<_>) =
        references.partition(|r| is_retention_reference(r, set, pod_name));
    if ours == owner.as_slice() {
        return None;
    }
    others.extend(owner);
    let mut claim = claim.clone();
    claim.metadata.owner_references = Some(others).filter(|references| !references.is_empty());
    Some(claim)
}
