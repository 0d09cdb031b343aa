//! The provisioner `skiff.dev/local`, which acts as an external provisioner and resizer does. It writes only
//! objects; the node's agent creates the directory on first use and deletes it.
//!
//! ```text
//! claim with a selected node ──► volume, pinned to the node, with a finalizer ──► the binder binds them
//! claim deleted ──► the binder releases the volume ──► policy Delete: deleted here ──► the agent deletes the data and the finalizer
//! ```

mod plan;
mod restores;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use skiff_protocol::names::local_volume::{FINALIZER, NODE_LABEL, VOLUME_DIR};
use skiff_protocol::volume::ADOPTED_BACKUPS;
use skiff_support::chain;

use self::plan::{Reclaim, Refusal};
pub use self::{
    plan::{has_local_source, source_name, source_volume, volume_name},
    restores::record_restore,
};
use crate::{
    DeleteOptions, earlier_releases,
    machinery::{self, Caches, Client, Key, Object, Outcome, Queue, Severity, Worker, listen},
    storage::{
        record::{self, COPIES_FINALIZER},
        snapshot::{self, VolumeSnapshot},
        volume::matching::{self, SELECTED_NODE},
    },
};

/// Annotation of a PersistentVolume that a restore gave the policy `Retain`: the UID of its claim at that
/// time.
pub const RETAINED_BY_RESTORE: &str = "skiff.dev/retained-by-restore";

/// The retry delay of a clone whose source is being moved or filled. `SOURCE_RETRY` applies to an unusable
/// source.
const BUSY_SOURCE_RETRY: Duration = Duration::from_millis(500);
const SOURCE_RETRY: Duration = Duration::from_secs(5);

/// The controller. A key with a namespace is a claim's, one without is a volume's.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

fn all_keys(caches: &Caches) -> Vec<Key> {
    [caches.claims.keys(), caches.volumes.keys()].concat()
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || all_keys(&self.client.caches);
        worker
            .process(&self.queue, 16, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = super::volume::queue(&client.caches);
        let caches = &client.caches;
        listen::own_keys::<PersistentVolumeClaim>(caches, &queue);
        listen::own_keys::<PersistentVolume>(caches, &queue);
        listen::related::<PersistentVolume>(caches, &queue, |_, old, new| {
            Vec::from_iter(new.or(old).and_then(matching::claim_key))
        });
        listen::related::<PersistentVolume>(caches, &queue, |caches, old, _| {
            if old.is_some_and(record::has_invalid_placement) {
                return caches.volumes.keys();
            }
            Vec::from_iter(old.and_then(plan::needed_source).map(|name| Key::new("", name)))
        });
        listen::related::<VolumeSnapshot>(caches, &queue, |caches, _, new| {
            let ready = new.filter(|new| new.status.ready_to_use == Some(true));
            ready.map_or_else(Vec::new, |ready| snapshot::pending_restores(caches, ready))
        });
        listen::related::<Namespace>(caches, &queue, |caches, old, new| {
            let [before, after] = [old, new].map(|it| it.map(|it| it.annotations().get(ADOPTED_BACKUPS)));
            match new {
                Some(namespace) if before != after => {
                    let claims = caches.claims.in_namespace(namespace.name());
                    Vec::from_iter(claims.iter().map(|claim| Key::new("", plan::volume_of(claim))))
                }
                _ => Vec::new(),
            }
        });
        listen::related::<StorageClass>(caches, &queue, |caches, _, _| all_keys(caches));
        listen::related::<Node>(caches, &queue, |caches, old, new| {
            let [before, after] = [old, new].map(|node| node.map(|node| node.annotations().get(VOLUME_DIR)));
            if before == after {
                Vec::new()
            } else {
                all_keys(caches)
            }
        });
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        if key.namespace.is_empty() {
            let volume = caches.volumes.get_key(&key);
            if let Some(volume) = &volume
                && let Some(message) = plan::restore_warning(volume)
            {
                self.client
                    .event(&**volume, Severity::Warning, "VolumeRetained", message);
            }
            let Some(volume) = volume.filter(|volume| record::is_ours(volume)) else {
                return Ok(None);
            };
            let mut repaired =
                earlier_releases::with_real_owner(&volume, caches).unwrap_or_else(|| (*volume).clone());
            if !matching::is_released(&volume) {
                record::stamp_succession(&mut repaired, caches);
                record::stamp_ownership(&mut repaired, caches);
            }
            if repaired != *volume {
                self.client.patch(&*volume, &repaired, "").await?;
                return Ok(None);
            }
            if let Some((old, new)) = restores::settled(&volume, caches) {
                self.client.patch(&*old, &new, "").await?;
            }
            return self.reclaim(&volume).await;
        }
        match caches.claims.get_key(&key) {
            Some(claim) if matching::volume_name(&claim).is_empty() => self.provision(&claim).await,
            Some(claim) => self.expand(&claim).await,
            None => Ok(None),
        }
    }

    async fn provision(&self, claim: &PersistentVolumeClaim) -> Outcome {
        let client = &self.client;
        let caches = &self.client.caches;
        let Some(class) = matching::class_named(caches, matching::claim_class(claim)) else {
            return Ok(None);
        };
        if !plan::is_requested(claim, &class) || caches.volumes.get("", &plan::volume_name(claim)).is_some() {
            return Ok(None);
        }
        if plan::awaits_populator(claim) {
            let message = "Waiting for a volume populator to provide the volume from the claim's data source";
            client.event(claim, Severity::Normal, "Provisioning", message.to_owned());
            return Ok(None);
        }
        let has_repository = restores::has_repository(client).await?;
        let volume = plan::source(claim, caches).and_then(|source| {
            let node = plan::node_name(claim, source.as_deref()).and_then(|name| caches.nodes.get("", name));
            let mut volume = plan::volume(claim, &class, source.as_deref(), node.as_deref())?;
            record::stamp_succession(&mut volume, caches);
            record::stamp_ownership(&mut volume, caches);
            restores::guard(&mut volume, claim, caches, has_repository)
                .map_err(|error| Refusal::Record(error.to_string()))?;
            Ok(volume)
        });
        let failed = |why: String| {
            let message = format!(
                "failed to provision volume with StorageClass {:?}: {why}",
                class.name()
            );
            client.event(claim, Severity::Warning, "ProvisioningFailed", message);
        };
        match volume {
            Ok(volume) => match client.create(&volume).await {
                Ok(_) => {
                    let message = format!("Successfully provisioned volume {}", volume.name());
                    client.event(claim, Severity::Normal, "ProvisioningSucceeded", message);
                    if caches.storage_classes.get("", class.name()).is_none() {
                        let message = format!(
                            "The StorageClass {} does not exist, so the built-in class stood in for it",
                            class.name()
                        );
                        client.event(claim, Severity::Normal, "ClassAlias", message);
                    }
                }
                Err(error) if error.is_already_exists() => {}
                Err(error) => {
                    failed(chain(&error));
                    return Err(error);
                }
            },
            Err(Refusal::NoNodeYet) => return Ok(plan::data_source(claim).map(|_| BUSY_SOURCE_RETRY)),
            Err(refusal @ (Refusal::Source(..) | Refusal::Record(_))) => {
                failed(refusal.to_string());
                return Ok(Some(SOURCE_RETRY));
            }
            Err(refusal) => {
                failed(refusal.to_string());
                if matches!(refusal, Refusal::NodeGone(_)) {
                    // Tells the scheduler to choose again.
                    let mut new = claim.clone();
                    new.annotations_mut().remove(SELECTED_NODE);
                    client.patch(claim, &new, "").await?;
                }
            }
        }
        Ok(None)
    }

    /// Raises the volume's capacity and then the claim's. A directory needs no resizing.
    async fn expand(&self, claim: &PersistentVolumeClaim) -> Outcome {
        let client = &self.client;
        let Some(volume) = client.caches.volumes.get("", matching::volume_name(claim)) else {
            return Ok(None);
        };
        let Some((new_volume, new_claim)) = plan::expand(&volume, claim) else {
            return Ok(None);
        };
        client.patch(&*volume, &new_volume, "").await?;
        client.patch(claim, &new_claim, "status").await?;
        let message = format!("Resize volume {} succeeded", volume.name());
        client.event(claim, Severity::Normal, "VolumeResizeSuccessful", message);
        Ok(None)
    }

    async fn reclaim(&self, volume: &PersistentVolume) -> Outcome {
        let client = &self.client;
        let node = volume.labels().get(NODE_LABEL);
        let has_node = node.is_some_and(|name| client.caches.nodes.get("", name).is_some());
        let is_source = || {
            client
                .caches
                .volumes
                .all()
                .iter()
                .any(|clone| plan::may_need(clone, volume))
        };
        match plan::reclaim(volume, has_node) {
            Reclaim::Wait => {}
            _ if is_source() => {}
            Reclaim::Delete => {
                // Refused if the policy or the binding has changed since.
                let options = DeleteOptions {
                    resource_version: volume.metadata.resource_version.clone(),
                    ..DeleteOptions::default()
                };
                client.delete(volume, options).await?;
            }
            Reclaim::KeepData => {
                let mut new = volume.clone();
                let finalizers = new.metadata.finalizers.get_or_insert_default();
                finalizers.retain(|finalizer| finalizer != FINALIZER && finalizer != COPIES_FINALIZER);
                client.patch(volume, &new, "").await?;
            }
        }
        Ok(None)
    }
}
