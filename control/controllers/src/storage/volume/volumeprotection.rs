//! Keeps a volume from being deleted while it is bound to a claim.

use std::{future::ready, sync::Arc};

use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_resources::kinds::persistent_volume::PROTECTION_FINALIZER;

use super::{finalizer, matching};
use crate::machinery::{self, Client, Key, Object, Outcome, Queue, Worker, listen};

/// The controller of the `kubernetes.io/pv-protection` finalizer.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.volumes.keys();
        worker
            .process(&self.queue, 8, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = super::queue(&client.caches);
        listen::own_keys::<PersistentVolume>(&client.caches, &queue);
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(volume) = caches.volumes.get_key(&key) else {
            return Ok(None);
        };
        // The volume's phase is written after the claim's `volumeName`.
        let claim = matching::claim_key(&volume).and_then(|key| caches.claims.get_key(&key));
        let is_bound = matching::volume_phase(&volume) == "Bound"
            || claim.is_some_and(|claim| {
                matching::volume_name(&claim) == volume.name() && matching::is_reserved_for(&volume, &claim)
            });
        let claim = matching::claim_key(&volume)
            .map(|key| key.to_string())
            .unwrap_or_default();
        let user = is_bound.then(|| format!("claim {claim}, to which the volume is bound"));
        finalizer::reconcile(
            &self.client,
            &self.queue,
            &*volume,
            PROTECTION_FINALIZER,
            ready(Ok(user)),
        )
        .await
    }
}
