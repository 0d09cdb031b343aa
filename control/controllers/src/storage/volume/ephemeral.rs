//! Creates the claims of generic ephemeral volumes. The pod owns them, so the garbage collector deletes them
//! with it.

use std::sync::Arc;

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use skiff_objects::PodFacts as _;
use skiff_support::chain;

use super::matching;
use crate::machinery::{self, Client, Key, Object, Outcome, Queue, Severity, Worker, listen};

/// The controller. Its keys are pods.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.pods.keys();
        worker
            .process(&self.queue, 16, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        listen::related::<Pod>(&client.caches, &queue, |_, old, new| {
            let created = new.filter(|new| old.is_none_or(|old| old.uid() != new.uid()));
            let wanted =
                created.filter(|pod| matching::pod_claims(pod).any(|claim| claim.template.is_some()));
            Vec::from_iter(wanted.map(Object::key))
        });
        listen::related::<PersistentVolumeClaim>(&client.caches, &queue, |_, old, new| {
            // A deleted claim frees the name `<pod>-<volume>`, and both parts may contain dashes.
            let (Some(claim), None) = (old, new) else {
                return Vec::new();
            };
            let dashes = claim.name().match_indices('-');
            dashes
                .map(|(at, _)| Key::new(claim.namespace(), &claim.name()[..at]))
                .collect()
        });
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let pod = caches.pods.get_key(&key);
        let Some(pod) = pod.filter(|pod| !pod.is_terminating() && !pod.has_ended()) else {
            return Ok(None);
        };
        for used in matching::pod_claims(&pod) {
            let Some(template) = used.template else { continue };
            let warn = |problem: String| {
                let volume = &used.name[pod.name().len() + 1..];
                let message = format!("ephemeral volume {volume}: {problem}");
                self.client
                    .event(&*pod, Severity::Warning, "FailedBinding", message);
            };
            match caches.claims.get(pod.namespace(), &used.name) {
                Some(claim) if matching::is_controlled_by(&claim, &pod) => {}
                Some(claim) => warn(format!(
                    "PVC {} was not created for pod {key} (pod is not owner)",
                    claim.key()
                )),
                None => match self.client.create(&new_claim(&pod, &used.name, template)).await {
                    Ok(_) => {}
                    Err(error) if error.is_namespace_terminating() => {}
                    Err(error) => {
                        if !error.is_already_exists() {
                            warn(chain(&error));
                        }
                        return Err(error);
                    }
                },
            }
        }
        Ok(None)
    }
}

fn new_claim(pod: &Pod, name: &str, template: &PersistentVolumeClaimTemplate) -> PersistentVolumeClaim {
    let given = template.metadata.clone().unwrap_or_default();
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: pod.metadata.namespace.clone(),
            labels: given.labels,
            annotations: given.annotations,
            owner_references: Some(vec![pod.controller_reference()]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.clone()),
        status: None,
    }
}
