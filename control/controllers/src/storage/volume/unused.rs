//! The condition `Unused` of a claim, which tells since when no pod has needed it. Source: Kubernetes,
//! "Persistent Volumes", unused PVC tracking.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod};
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;

use super::matching;
use crate::machinery::{Caches, Client, Key, Object, Outcome};

const UNUSED: &str = "Unused";

/// The age until which an unbound claim gets no condition. The write would conflict with those of the
/// scheduler and the binder, and so delay the claim's first pod.
const BINDING_TIME: Duration = Duration::from_secs(5);

/// The pods that may use each claim, so that a reconcile need not decode all pods of the namespace. Listeners
/// may run out of order, so only [`Self::pods`] removes a pod, after a look at the cache.
#[derive(Default)]
pub struct Users(Mutex<HashMap<Key, HashSet<Key>>>);

impl Users {
    /// Notes a change of a pod. Returns the claims that the pod has begun or ceased to use.
    pub fn note(&self, old: Option<&Pod>, new: Option<&Pod>) -> Vec<Key> {
        let [old, new] = [old, new].map(|pod| pod.filter(|pod| !pod.has_ended()));
        if old.map(Object::uid) == new.map(Object::uid) {
            return Vec::new();
        }
        let mut claims = old.map(matching::claim_keys).unwrap_or_default();
        if let Some(pod) = new {
            for claim in matching::claim_keys(pod) {
                self.0.lock().entry(claim.clone()).or_default().insert(pod.key());
                claims.push(claim);
            }
        }
        claims
    }

    /// Returns the unfinished pods that name a claim, which need not exist, and forgets the others.
    pub fn pods(&self, caches: &Caches, claim: &Key) -> Vec<Arc<Pod>> {
        let mut users = self.0.lock();
        let known = users.remove(claim).into_iter().flatten();
        let mut found = Vec::from_iter(known.filter_map(|key| caches.pods.get_key(&key)));
        found.retain(|pod| !pod.has_ended() && matching::claim_keys(pod).contains(claim));
        if !found.is_empty() {
            users.insert(claim.clone(), found.iter().map(|pod| pod.key()).collect());
        }
        found
    }
}

/// Sets the condition of a claim, given the pods that name it. Writes only if it has changed.
pub async fn reconcile(client: &Client, claim: &PersistentVolumeClaim, pods: &[Arc<Pod>]) -> Outcome {
    if matching::claim_phase(claim) != "Bound"
        && let Some(created) = &claim.metadata.creation_timestamp
        && let Ok(age) = Duration::try_from(client.now().duration_since(created.0))
        && age < BINDING_TIME
    {
        return Ok(Some(BINDING_TIME - age));
    }
    let is_used = pods.iter().any(|pod| matching::uses(pod, claim));
    let (status, reason, message) = if is_used {
        ("False", "PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        (
            "True",
            "NoPodsUsingPVC",
            "No pods are currently referencing this PVC",
        )
    };
    if stored_status(claim) == Some(status) {
        return Ok(None);
    }
    let mut new = claim.clone();
    let conditions = new
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    conditions.retain(|condition| condition.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(client.time()),
        last_probe_time: None,
    });
    client.patch_if_exists(claim, &new, "status").await?;
    Ok(None)
}

fn stored_status(claim: &PersistentVolumeClaim) -> Option<&str> {
    let conditions = claim.status.as_ref()?.conditions.as_ref()?;
    let condition = conditions.iter().find(|condition| condition.type_ == UNUSED)?;
    Some(&condition.status)
}
