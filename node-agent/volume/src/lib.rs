//! The volumes of pods: directories that containers get as bind mounts.
//!
//! The main path starts at [`Volumes::set_up`] and ends at [`tear_down`]. Each kind of volume is a plugin
//! (`plugin.rs`), and most volumes of a pod have a saved record (`record.rs`), so that the teardown needs
//! neither the Pod object nor the agent that set them up.
//!
//! Volumes that end with their pod are in its *scratch directory*, `<data>/pods/<uid>/volumes/<name>`.
//! Secrets and memory volumes are a tmpfs in the agent's mount namespace, which pods keep alive without the
//! agent. Persistent volumes are in the [`local::Store`]. A *hold* records that a pod uses a PersistentVolume
//! (`holds.rs`).

mod annotations;
mod atomic;
mod bind;
mod block;
mod certificate;
mod claim;
mod context;
mod csi;
mod earlier_releases;
mod emptydir;
mod error;
mod exposed;
mod files;
mod fs;
mod fsgroup;
#[cfg(test)]
mod growth;
mod holds;
mod hostpath;
mod ids;
mod image;
pub mod local;
mod mounted;
mod nested;
mod nfs;
mod objects;
mod payload;
mod plugin;
mod projected;
mod propagation;
mod provisioned;
mod record;
mod remove;
mod setup;
mod space;
mod subpath;
mod token;
mod trust_bundle;
pub mod usage;
mod walk;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use skiff_csi::Csi;
use skiff_image_pull::Puller;
use skiff_node_client::NodeContext;
use skiff_tasks::Tasks;
use skiff_volume_plan::node::Inspection;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use self::{
    bind::{Access, Bind, Propagation},
    block::{BlockDevice, BlockError, block_devices},
    context::Config,
    csi::check_csi_mounts,
    error::Error,
    fs::{entries, unblock, unmount},
    hostpath::{closed_folder, path_word},
    ids::{HostIds, IdError, IdRanges},
    mounted::{BindError, HostFile, Mounted, binds},
    nested::{MountPointError, make_mount_points},
    nfs::{NfsError, check_nfs_servers},
    projected::Refresher,
    propagation::HostMounts,
    provisioned::{info, is_discarded, subject},
    remove::{remove, set_aside, tear_down},
    setup::SetUpFailure,
};
use self::{context::Context, local::stats::Stats, objects::Objects};

/// The volumes of this node. Cheap to clone.
#[derive(Clone)]
pub struct Volumes(Arc<Context>);

impl Volumes {
    /// Starts to follow the PersistentVolumes of this node.
    pub fn start(config: Config, node: Arc<NodeContext>, puller: Puller, tasks: &Tasks) -> Self {
        let context = Arc::new(Context {
            csi: Csi::start(&config.dirs.data, Arc::clone(&node), tasks),
            objects: Objects::start(node.client.clone(), tasks),
            stats: Stats::default(),
            space: Default::default(),
            tokens: Default::default(),
            certificates: Default::default(),
            exposed: Default::default(),
            mirrors: std::sync::Once::new(),
            followed: Default::default(),
            has_placement: CancellationToken::new(),
            inspections: Default::default(),
            inventory_wanted: Default::default(),
            hold_locks: Default::default(),
            config,
            node,
            puller,
        });
        let changes = objects::changes::follow(Arc::clone(&context.objects));
        tasks.spawn_essential("mounted objects", changes);
        tasks.spawn_essential("volumes", provisioned::monitor::run(Arc::clone(&context)));
        Self(context)
    }

    /// Sets up all volumes of a pod, in parallel. Idempotent. Waits on images and host paths only until
    /// `leaving` is cancelled. Must be awaited to its end before [`tear_down`].
    ///
    /// # Errors
    /// Returns the failure of the first volume that failed. The others stay set up; the caller retries, or
    /// tears all down.
    pub async fn set_up(&self, pod: &Arc<Pod>, leaving: &CancellationToken) -> Result<Mounted, SetUpFailure> {
        setup::set_up(&self.0, pod, leaving).await
    }

    /// Has the drivers unpublish the CSI volumes of a pod. Follows [`tear_down`], because a sub-path keeps
    /// its volume in use.
    pub async fn unpublish(&self, pod_uid: &str) -> Result<(), Error> {
        let released = self.0.csi.release(pod_uid).await;
        self.0.stats.forget_pod(pod_uid);
        Ok(released?)
    }

    /// Returns the CSI drivers and volumes.
    pub fn csi(&self) -> &Csi {
        &self.0.csi
    }

    /// Keeps the ConfigMap, Secret, downward API and projected volumes of a pod up to date; `None` if it has
    /// none. `pod` returns the pod's latest version.
    pub fn refresh(&self, pod: impl Fn() -> Arc<Pod> + Send + 'static) -> Option<Refresher> {
        Refresher::start(&self.0, pod)
    }

    /// Drops the cached ServiceAccount tokens and the keys of a pod that is gone.
    pub fn forget(&self, pod_uid: &str) {
        self.0.tokens.lock().remove(pod_uid);
        self.0.certificates.forget(pod_uid);
        self.0.space.forget(pod_uid);
        self.0.exposed.forget(pod_uid);
    }

    /// Returns the store of the provisioned volumes.
    pub fn store(&self) -> local::Store {
        self.0.store()
    }

    /// Checks that this node owns a provisioned volume and has its data. Creates it if no pod has used it
    /// yet.
    pub async fn open(&self, volume: &PersistentVolume) -> Result<(), Error> {
        if !provisioned::is_stored_on(volume, &self.0.node.name) {
            return Err(Error::NodeAffinity(kube::ResourceExt::name_any(volume)));
        }
        provisioned::open(&self.0, volume).await.map(drop)
    }

    /// Fails unless this node owns a provisioned volume, and the verdict on its claim is healthy.
    pub async fn check_healthy(&self, volume: &PersistentVolume) -> Result<(), Error> {
        if !provisioned::is_stored_on(volume, &self.0.node.name) {
            return Err(Error::NodeAffinity(kube::ResourceExt::name_any(volume)));
        }
        provisioned::admit::await_verdict(&self.0, volume).await
    }

    /// Returns a PersistentVolume of this node as the watch has last shown it, also while no server answers.
    pub fn last_seen(&self, name: &str) -> Option<PersistentVolume> {
        let followed = self.0.followed.lock();
        let mut volumes = followed.values().map(|sender| sender.borrow());
        let found = volumes.find(|volume| volume.metadata.name.as_deref() == Some(name))?;
        Some(found.clone())
    }

    /// Returns the latest inspection of a volume's repositories.
    pub fn inspection(&self, volume: &str) -> Option<Inspection> {
        self.0.inspections.borrow().get(volume).cloned()
    }

    /// Records or forgets the inspection that the pods of a volume wait for.
    pub fn set_inspection(&self, volume: &str, inspection: Option<Inspection>) {
        self.0.inspections.send_if_modified(|all| match inspection {
            Some(inspection) => {
                all.insert(volume.into(), inspection);
                true
            }
            None => all.remove(volume).is_some(),
        });
    }

    /// Returns the signal that asks for a new inventory of the node's directories.
    pub fn inventory_wanted(&self) -> &Notify {
        &self.0.inventory_wanted
    }

    /// Makes further pods wait with mounting a volume, until the result is dropped.
    pub async fn lock_holds(&self, volume: &str) -> tokio::sync::OwnedMutexGuard<()> {
        self.0.lock_holds(volume).await
    }

    /// Returns a token that is cancelled when a volume of this node is first moved or copied.
    pub fn has_placement(&self) -> &CancellationToken {
        &self.0.has_placement
    }

    /// Returns the latest usage of the provisioned and CSI volumes.
    pub fn stats(&self) -> &Stats {
        &self.0.stats
    }
}
