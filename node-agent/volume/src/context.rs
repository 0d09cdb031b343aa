//! The settings and caches that all volumes of a node share.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use k8s_openapi::api::core::v1::PersistentVolume;
use parking_lot::Mutex;
use skiff_host_paths::HostPaths;
use skiff_image_pull::Puller;
use skiff_node_client::NodeContext;
use skiff_pod_spec::{Capacity, NodeDirs};
use skiff_tasks::Locks;
use skiff_volume_plan::node::Inspection;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    certificate::Certificates,
    exposed::ExposedVolumes,
    local::{Store, stats::Stats},
    objects::Objects,
    propagation::HostMounts,
    space::Space,
    token::Token,
};

/// Settings of a node's volumes.
#[derive(Clone, Debug)]
pub struct Config {
    /// The agent's directories.
    pub dirs: NodeDirs,
    /// The places of the paths that pods name.
    pub paths: HostPaths,
    /// The host's mount namespace, on a root node.
    pub host_mounts: Option<Arc<HostMounts>>,
    /// Whether the agent runs in a user namespace.
    pub rootless: bool,
    /// The machine's resources: the default of the downward API, and the limit of memory volumes.
    pub capacity: Capacity,
}

pub(crate) struct Context {
    pub config: Config,
    pub node: Arc<NodeContext>,
    pub puller: Puller,
    pub csi: skiff_csi::Csi,
    /// The ConfigMaps, Secrets and trust bundles of pods' volumes.
    pub objects: Arc<Objects>,
    /// The space that the files of those volumes take.
    pub space: Space,
    /// The ServiceAccount tokens by pod UID, then by account, audience and lifetime.
    pub tokens: Mutex<HashMap<String, HashMap<String, Token>>>,
    pub certificates: Certificates,
    pub exposed: ExposedVolumes,
    /// Starts the task that follows the host's `/var/log` and `/var/lib`.
    pub mirrors: std::sync::Once,
    /// The latest usage of provisioned and CSI volumes.
    pub stats: Stats,
    /// The latest version of each PersistentVolume of this node, by UID. Dropping a sender ends its task.
    pub followed: Mutex<BTreeMap<Option<String>, watch::Sender<PersistentVolume>>>,
    /// Cancelled when a volume of this node first has a placement.
    pub has_placement: CancellationToken,
    /// The latest inspection of each volume's repositories, by the volume's name.
    pub inspections: watch::Sender<HashMap<String, Inspection>>,
    /// Asks for a new inventory of the node's directories.
    pub inventory_wanted: Notify,
    /// The lock of each volume. See [`Context::lock_holds`].
    pub hold_locks: Locks<String>,
}

impl Context {
    /// Keeps other pods from taking a hold on a volume.
    pub async fn lock_holds(&self, volume: &str) -> OwnedMutexGuard<()> {
        self.hold_locks.lock(volume.into()).await
    }

    pub fn store(&self) -> Store {
        Store::new(&self.config.dirs)
    }
}
