//! Keeps a claim from being deleted while a scheduled pod uses it, and maintains its condition `Unused`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde::Deserialize as _;
use skiff_objects::PodFacts as _;
use skiff_resources::kinds::persistent_volume_claim::PROTECTION_FINALIZER;

use super::{finalizer, matching, unused};
use crate::machinery::{
    self, Client, Error, Key, Object, Outcome, Queue, Worker, client::api_error, listen, resource_of,
};

/// The controller of the `kubernetes.io/pvc-protection` finalizer.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    users: Arc<unused::Users>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.claims.keys();
        worker
            .process(&self.queue, 8, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        listen::own_keys::<PersistentVolumeClaim>(&client.caches, &queue);
        listen::related::<Pod>(&client.caches, &queue, |_, old, new| {
            let ended = old.filter(|old| new.is_none_or(|new| new.uid() != old.uid() || is_shut_down(new)));
            ended.map(matching::claim_keys).unwrap_or_default()
        });
        let users = Arc::<unused::Users>::default();
        let noted = users.clone();
        let affected = queue.clone();
        client.caches.pods.listen(move |old, new| {
            for claim in noted.note(old.map(Arc::as_ref), new.map(Arc::as_ref)) {
                affected.add(claim);
            }
        });
        Self { client, queue, users }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let pods = self.users.pods(&self.client.caches, &key);
        let Some(claim) = self.client.caches.claims.get_key(&key) else {
            return Ok(None);
        };
        // Adding the finalizer queues the claim again.
        if !claim.is_terminating() && claim.has_finalizer(PROTECTION_FINALIZER) {
            return unused::reconcile(&self.client, &claim, &pods).await;
        }
        finalizer::reconcile(
            &self.client,
            &self.queue,
            &*claim,
            PROTECTION_FINALIZER,
            self.user_of(&claim),
        )
        .await
    }

    async fn user_of(&self, claim: &PersistentVolumeClaim) -> Result<Option<String>, Error> {
        let cached = self.client.caches.pods.in_namespace(claim.namespace());
        let users = cached.iter().filter(|pod| holds(pod, claim));
        if let Some(name) = users.map(|pod| pod.name()).min() {
            return Ok(Some(format!("pod {name}, which uses the claim")));
        }
        // The cache may lack a pod that has just been scheduled.
        let resource = resource_of::<Pod>();
        let live = self.client.api.list(resource, claim.namespace()).await;
        let live = live.map_err(api_error("list", resource, claim.namespace(), ""))?;
        // A pod that cannot be decoded, or the placeholder of an unreadable one, may use any claim.
        let may_hold = |pod: Pod| pod.spec.is_none() || holds(&pod, claim);
        let user = live
            .iter()
            .find(|pod| Pod::deserialize(&***pod).map_or(true, may_hold));
        let name = user.map(|pod| skiff_formats::json::text(pod, "metadata.name"));
        Ok(name.map(|name| format!("pod {name}, which may use the claim")))
    }
}

/// Whether the pod is deleted and only finalizers keep its object.
fn is_shut_down(pod: &Pod) -> bool {
    pod.is_terminating() && pod.metadata.deletion_grace_period_seconds == Some(0)
}

/// Whether the pod blocks the claim's deletion. A shut-down pod does not block a claim that it owns, because
/// in a foreground deletion it waits for that claim.
fn holds(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    !pod.node_name().is_empty()
        && matching::uses(pod, claim)
        && !(is_shut_down(pod) && matching::is_controlled_by(claim, pod))
}
