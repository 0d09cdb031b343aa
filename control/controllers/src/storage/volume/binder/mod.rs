//! The binder: binds claims to volumes, asks provisioners for new volumes, and releases a volume when its
//! claim is deleted.
//!
//! A binding is four writes: the volume's `claimRef`, the claim's `volumeName`, and the status of each. The
//! first reserves the volume, and its resourceVersion precondition keeps two claims from getting the same
//! one. A reconcile makes at most one write, which queues the next reconcile, so an interrupted binding
//! continues from any point.

mod claim;
mod volume;

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::StorageClass,
};
use skiff_objects::{Conditions as _, PodFacts as _};

use super::matching::{self, claim_key, claim_ref, volume_name};
use crate::machinery::{self, Caches, Client, Key, Object, Outcome, Queue, Severity, Worker, listen};
use crate::storage::{localvolume, snapshot};

/// The binder. A key with a namespace is a claim, one without is a volume.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

/// A changed object to write.
#[derive(Debug, PartialEq)]
enum Write {
    Claim(Box<PersistentVolumeClaim>),
    ClaimStatus(Box<PersistentVolumeClaim>),
    /// The volume before and after the change.
    Volume(Arc<PersistentVolume>, Box<PersistentVolume>),
}

/// An event about the reconciled object.
#[derive(Debug, PartialEq)]
struct Event {
    kind: Severity,
    reason: &'static str,
    message: String,
}

impl Event {
    fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind: Severity::Normal,
            reason,
            message: message.into(),
        }
    }

    fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind: Severity::Warning,
            ..Self::normal(reason, message)
        }
    }
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let caches = &self.client.caches;
        let all = || [caches.volumes.keys(), caches.claims.keys()].concat();
        let reconcile = |key: Key| async move {
            if key.namespace.is_empty() {
                self.reconcile_volume(&key).await
            } else {
                self.reconcile_claim(&key).await
            }
        };
        worker.process(&self.queue, 16, all, reconcile).await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = super::queue(&client.caches);
        let caches = &client.caches;
        listen::own_keys::<PersistentVolumeClaim>(caches, &queue);
        listen::own_keys::<PersistentVolume>(caches, &queue);
        listen::related(caches, &queue, volumes_of_claim);
        listen::related(caches, &queue, claims_of_volume);
        listen::related::<StorageClass>(caches, &queue, |caches, _, _| {
            claims_where(caches, |claim| !matching::is_bound(claim))
        });
        listen::related::<Pod>(caches, &queue, |_, _, pod| {
            // Only for the `WaitForPodScheduled` event.
            let stuck = pod.filter(|pod| pod.has_condition("PodScheduled", "False"));
            stuck.map(matching::claim_keys).unwrap_or_default()
        });
        Self { client, queue }
    }

    async fn reconcile_claim(&self, key: &Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(claim) = caches.claims.get_key(key) else {
            return Ok(None);
        };
        // A new leader cannot tell whose snapshot the source is until it has listed the snapshots.
        if volume_name(&claim).is_empty()
            && snapshot::source_name(&claim).is_some()
            && !snapshot::are_listed(&self.client)
        {
            return Ok(Some(machinery::COALESCE_DELAY));
        }
        let volumes = match volume_name(&claim) {
            "" => caches.volumes.all(),
            name => match caches.volumes.get("", name) {
                Some(volume) if matching::is_reserved_for(&volume, &claim) => vec![volume],
                // The cache may lag, and this would mark the claim Lost.
                _ => Vec::from_iter(self.client.live("", name).await?),
            },
        };
        let unscheduled_pods = || {
            let pods = caches.pods.in_namespace(claim.namespace());
            let waiting = pods.iter().filter(|pod| pod.node_name().is_empty());
            let users = waiting.filter(|pod| !pod.has_ended() && matching::uses(pod, &claim));
            users.map(|pod| pod.name().to_owned()).collect()
        };
        let class = matching::class_named(caches, matching::claim_class(&claim));
        let plan = claim::plan(&claim::ClaimState {
            claim: &claim,
            volumes: &volumes,
            classes: &caches.storage_classes.all(),
            class: class.as_deref(),
            has_local_source: localvolume::has_local_source(caches, &claim),
            unscheduled_pods: &unscheduled_pods,
        });
        let written = match &plan.write {
            None => Ok(()),
            Some(Write::Claim(new)) => self.client.patch(&*claim, new, "").await.map(drop),
            Some(Write::ClaimStatus(new)) => self.client.patch(&*claim, new, "status").await.map(drop),
            Some(Write::Volume(old, new)) => self.client.patch(&**old, new, "").await.map(drop),
        };
        written?;
        self.record(&*claim, plan.event);
        Ok(None)
    }

    async fn reconcile_volume(&self, key: &Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(volume) = caches.volumes.get_key(key) else {
            return Ok(None);
        };
        let mut claim = None;
        if let Some(key) = claim_key(&volume) {
            claim = caches.claims.get_key(&key);
            let is_missing = claim
                .as_ref()
                .is_none_or(|c| !matching::is_reserved_for(&volume, c));
            if is_missing && volume::claim_uid(&volume).is_some() && !matching::is_released(&volume) {
                // The cache may lag, and a release can delete the data.
                claim = self.client.live(&key.namespace, &key.name).await?;
            }
        }
        let plan = volume::plan(&volume, claim.as_deref());
        if let Some((new, subresource)) = &plan.write {
            self.client.patch(&*volume, new, subresource).await?;
        }
        self.record(&*volume, plan.event);
        Ok(None)
    }

    fn record(&self, object: &impl Object, event: Option<Event>) {
        if let Some(event) = event {
            self.client.event(object, event.kind, event.reason, event.message);
        }
    }
}

fn claims_where(caches: &Caches, wanted: impl Fn(&PersistentVolumeClaim) -> bool) -> Vec<Key> {
    let claims = caches.claims.all();
    claims.iter().filter(|c| wanted(c)).map(|c| c.key()).collect()
}

/// Lists the volumes that are reserved for a claim, when the claim is deleted, replaced or bound.
fn volumes_of_claim(
    caches: &Caches,
    old: Option<&PersistentVolumeClaim>,
    new: Option<&PersistentVolumeClaim>,
) -> Vec<Key> {
    match (old, new) {
        (Some(old), Some(new)) if old.uid() == new.uid() && volume_name(old) == volume_name(new) => {
            Vec::new()
        }
        (Some(old), _) => {
            let volumes = caches.volumes.all();
            let reserved = volumes.iter().filter(|v| matching::is_reserved_for(v, old));
            reserved.map(|v| v.key()).collect()
        }
        (None, _) => {
            let names = new.map(volume_name).filter(|name| !name.is_empty());
            Vec::from_iter(names.map(|name| Key::new("", name)))
        }
    }
}

/// Lists the claims that a change of a volume concerns: its own, or all that could bind to it.
fn claims_of_volume(
    caches: &Caches,
    old: Option<&PersistentVolume>,
    new: Option<&PersistentVolume>,
) -> Vec<Key> {
    let mut keys: Vec<Key> = [old, new].into_iter().flatten().filter_map(claim_key).collect();
    if let Some(volume) = new.or(old).filter(|volume| claim_ref(volume).is_none()) {
        keys.extend(claims_where(caches, |claim| match volume_name(claim) {
            "" => matching::check_fit(volume, claim).is_ok(),
            name => name == volume.name(),
        }));
    }
    keys
}
