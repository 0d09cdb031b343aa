//! Serves the VolumeSnapshot API for the driver `skiff.dev/local`, once its CRDs are installed.
//!
//! ```text
//! VolumeSnapshot ──binding.rs──► VolumeSnapshotContent ──content.rs──► snapshot claim ──the provisioner──► volume
//! ```
//!
//! `binding.rs` has the part of upstream's snapshot controller, which refuses volumes without `spec.csi`.
//! That controller may run too: both derive the same status from the content. `content.rs` has the part of a
//! CSI driver and its sidecar.

mod binding;
mod content;
mod kinds;
mod problem;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::StreamExt as _;
use k8s_openapi::{
    Resource as _,
    api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim},
};
use skiff_protocol::names::local_volume::PROVISIONER;

pub use self::kinds::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent};
use super::volume::matching;
use crate::machinery::{
    self, Cached, Caches, Client, Key, Object, Outcome, Queue, Worker, listen, resource_of,
};

/// Annotation of a PersistentVolume: the VolumeSnapshotContent for which it is kept, even without its claim.
pub const SNAPSHOT_CONTENT: &str = "skiff.dev/snapshot-content";
/// The finalizer with which upstream's controller keeps a claim until its snapshot is ready.
pub const SOURCE_FINALIZER: &str = "snapshot.storage.kubernetes.io/pvc-as-source-protection";
/// The class that skiff creates. It is not marked as the default, so that a user's default never competes
/// with it.
const BUILT_IN_CLASS: &str = "skiff";

/// The controller. A key with a namespace is a snapshot's, one without is a content's, and the empty key is
/// the built-in class's.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

fn all_keys(caches: &Caches) -> Vec<Key> {
    [
        vec![Key::new("", "")],
        caches.snapshots.keys(),
        caches.snapshot_contents.keys(),
    ]
    .concat()
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || all_keys(&self.client.caches);
        // Each kind is followed by itself, because finalizers must still be removed when only some of the
        // CRDs are left.
        tokio::join!(
            self.follow::<VolumeSnapshot>(),
            self.follow::<VolumeSnapshotContent>(),
            self.follow::<VolumeSnapshotClass>(),
            worker.process(&self.queue, 8, all, |key| self.reconcile(key)),
        );
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let caches = &client.caches;
        let weak = Arc::downgrade(caches);
        let queue = Arc::new(Queue::with_owners(move |key| {
            Some(
                weak.upgrade()?
                    .snapshot_contents
                    .get_key(key)?
                    .snapshot_key()
                    .namespace,
            )
        }));
        listen::related::<VolumeSnapshotClass>(caches, &queue, |caches, _, _| all_keys(caches));
        listen::related::<VolumeSnapshot>(caches, &queue, |_, old, new| {
            let snapshots = old.into_iter().chain(new);
            snapshots
                .flat_map(|snapshot| [snapshot.key(), snapshot.content_key()])
                .collect()
        });
        listen::related::<VolumeSnapshotContent>(caches, &queue, |caches, old, new| {
            let Some(content) = new.or(old) else {
                return Vec::new();
            };
            let mut keys = contents_of(caches, content.handle().unwrap_or_default());
            keys.extend([content.key(), content.snapshot_key()]);
            keys
        });
        listen::related::<PersistentVolume>(caches, &queue, |caches, old, new| {
            let Some(volume) = new.or(old) else {
                return Vec::new();
            };
            let claim = matching::claim_ref(volume).and_then(|claim| claim.name.as_deref());
            let mut keys = contents_of(caches, volume.name());
            keys.extend(claim.and_then(|name| Some(caches.snapshot_contents.get("", name)?.key())));
            keys
        });
        listen::related::<Node>(caches, &queue, |caches, old, new| match (old, new) {
            (Some(_), Some(_)) => Vec::new(),
            _ => caches.snapshot_contents.keys(),
        });
        listen::related::<PersistentVolumeClaim>(caches, &queue, |caches, old, new| {
            let state =
                |claim: &PersistentVolumeClaim| (claim.metadata.uid.clone(), matching::is_bound(claim));
            let claim = match new.or(old) {
                Some(claim) if old.map(state) != new.map(state) => claim,
                _ => return Vec::new(),
            };
            let mut snapshots = caches.snapshots.in_namespace(claim.namespace());
            snapshots
                .retain(|snapshot| snapshot.status.ready_to_use != Some(true) || snapshot.is_terminating());
            snapshots
                .iter()
                .flat_map(|snapshot| [snapshot.key(), snapshot.content_key()])
                .collect()
        });
        Self { client, queue }
    }

    /// Feeds the cache of a kind while its CRD exists.
    async fn follow<T: Cached>(&self) {
        let api = &self.client.api;
        let cache = T::cache(&self.client.caches);
        let mut changes = api.kind_changes();
        loop {
            if is_served::<T>(&self.client) {
                self.queue.add(Key::new("", ""));
                tokio::select! {
                    () = cache.feed(api) => {}
                    () = async { while changes.next().await.is_some() && is_served::<T>(&self.client) {} } => {}
                }
                cache.clear();
            }
            if changes.next().await.is_none() {
                return;
            }
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let client = &self.client;
        let caches = &self.client.caches;
        if !are_listed(client) {
            return Ok(Some(machinery::COALESCE_DELAY));
        }
        if let Some(snapshot) = caches.snapshots.get_key(&key) {
            binding::reconcile(client, &snapshot).await?;
        } else if let Some(content) = caches
            .snapshot_contents
            .get_key(&key)
            .filter(|content| content.is_ours())
        {
            return content::reconcile(client, &content).await;
        } else if key.name.is_empty() && self.lacks_class() {
            let mut class = VolumeSnapshotClass {
                driver: PROVISIONER.into(),
                deletion_policy: "Delete".into(),
                ..Default::default()
            };
            class.metadata.name = Some(BUILT_IN_CLASS.into());
            client.create(&class).await?;
        }
        Ok(None)
    }

    fn lacks_class(&self) -> bool {
        let caches = &self.client.caches;
        let definition = caches
            .definitions
            .get("", "volumesnapshotclasses.snapshot.storage.k8s.io");
        caches.snapshot_classes.is_synced()
            && caches.snapshot_classes.get("", BUILT_IN_CLASS).is_none()
            && definition.is_none_or(|definition| !definition.is_terminating())
    }
}

fn is_served<T: Object>(client: &Client) -> bool {
    client
        .api
        .kinds()
        .iter()
        .any(|kind| kind.name() == resource_of::<T>())
}

fn is_listed<T: Cached>(client: &Client) -> bool {
    T::cache(&client.caches).is_synced() || !is_served::<T>(client)
}

/// Whether a snapshot, content or class that the caches lack does not exist.
pub fn are_listed(client: &Client) -> bool {
    is_listed::<VolumeSnapshot>(client)
        && is_listed::<VolumeSnapshotContent>(client)
        && is_listed::<VolumeSnapshotClass>(client)
}

/// Returns the keys of the contents whose handle is this volume.
fn contents_of(caches: &Caches, volume: &str) -> Vec<Key> {
    let keys = caches.snapshot_contents.on_node(volume);
    keys.into_iter().map(Arc::unwrap_or_clone).collect()
}

/// Returns the name in a claim's data source, if that is a VolumeSnapshot.
pub fn source_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source = claim.spec.as_ref()?.data_source.as_ref()?;
    (source.kind == VolumeSnapshot::KIND && source.api_group.as_deref() == Some(VolumeSnapshot::GROUP))
        .then_some(&source.name)
}

/// Returns the keys of the claims that wait for a volume with the snapshot's data.
pub fn pending_restores(caches: &Caches, snapshot: &VolumeSnapshot) -> Vec<Key> {
    let mut claims = caches.claims.in_namespace(snapshot.namespace());
    claims.retain(|claim| source_name(claim) == Some(snapshot.name()) && !matching::is_bound(claim));
    claims.iter().map(|claim| claim.key()).collect()
}

/// Returns the volume with a snapshot's data, or a clause that says why the snapshot cannot be restored.
pub fn restorable(
    caches: &Caches,
    namespace: &str,
    name: &str,
) -> Result<Arc<PersistentVolume>, &'static str> {
    let snapshot = caches.snapshots.get(namespace, name).ok_or("does not exist")?;
    let content = caches.snapshot_contents.get_key(&snapshot.content_key());
    let content = content
        .filter(|content| content.is_bound_to(&snapshot))
        .ok_or("is not bound")?;
    if !content.is_ours() {
        return Err("belongs to another driver");
    }
    if content.status.ready_to_use == Some(true)
        && let Some(handle) = content.handle()
        && let Ok(volume) = content::volume(caches, &content, handle)
    {
        return Ok(volume);
    }
    Err("is not ready")
}

fn with_finalizer<T: Object>(object: &T, name: &str) -> T {
    let mut new = object.clone();
    if !object.is_terminating() {
        new.set_finalizer(name, true);
    }
    new
}

fn without_finalizer<T: Object>(object: &T, name: &str) -> T {
    let mut new = object.clone();
    new.set_finalizer(name, false);
    new
}
