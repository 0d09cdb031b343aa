//! The node's side of the Container Storage Interface, with the calls, paths and API objects of a kubelet.
//!
//! ```text
//! publish.rs:  volumesInUse ─► attached ─► NodeStage ─► NodePublish ─► NodeExpand ─► fsGroup
//! follow.rs:   NodeGetVolumeStats, NodeExpand and NodePublish, while the pod runs
//! release.rs:  NodeUnpublish ─► NodeUnstage after the last pod ─► volumesInUse
//! ```
//!
//! A step is in the volume's record (`record.rs`) before its call, and stays there until the driver has
//! undone it. Records outlive pod directories, so a later agent finishes what a shutdown or a crash left.
//! Each volume has a lock (`context.rs`) that is held during its calls; no node-wide lock is held then.
//!
//! A *target* is one publication of a volume for a pod, a *place* is a staging or publish path with its
//! accompanying files, and a *follower* is the task that looks after a published target.

mod announce;
mod api;
mod attach;
mod context;
mod driver;
mod error;
mod expand;
mod follow;
mod layout;
mod messages;
pub mod offline;
mod operation;
mod publish;
mod record;
mod registration;
mod release;
mod request;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use skiff_node_client::NodeContext;
use skiff_plugins::Handler;
use skiff_tasks::Tasks;
use tokio_util::sync::CancellationToken;

use self::context::Context;
pub use self::{
    error::Error,
    messages::Usage,
    request::{Hooks, Request, Token},
};

/// The CSI drivers and volumes of this node. Cheap to clone.
#[derive(Clone)]
pub struct Csi(Arc<Context>);

impl Csi {
    /// Reads the records in the agent's data directory, and resumes their teardown where no pod is left.
    /// Blocks.
    pub fn start(data_dir: &Path, node: Arc<NodeContext>, tasks: &Tasks) -> Self {
        let context = Arc::new(Context::load(data_dir, node));
        tasks.spawn_until_stop(attach::report_in_use(Arc::clone(&context)));
        tasks.spawn_until_stop(announce::keep(Arc::clone(&context)));
        tasks.spawn_until_stop(announce::expire(Arc::clone(&context)));
        for volume in context.volumes() {
            tasks.spawn_until_stop(release::retire(Arc::clone(&context), volume));
        }
        Self(context)
    }

    /// Returns the handler for the registration of drivers.
    pub fn handler(&self) -> Arc<dyn Handler> {
        self.0.clone()
    }

    /// Publishes a volume for a pod, and returns its directory or device. Needs no driver if it is published
    /// already. `leaving` ends the waits, but not a call to the driver.
    ///
    /// # Errors
    /// After an error, the caller must retry or call [`Self::release`].
    pub async fn publish(&self, request: Request, leaving: &CancellationToken) -> Result<PathBuf, Error> {
        let published = Box::pin(publish::publish(&self.0, Arc::new(request), leaving));
        self.0.until_shutdown(published).await
    }

    /// Unpublishes the volumes of a stopped pod, and unstages those that no other pod uses. Idempotent.
    ///
    /// # Errors
    /// Returns the first error, after trying all volumes. Never fails after [`Self::begin_shutdown`], because
    /// the next agent does the rest.
    #[tracing::instrument(name = "csi_release", skip_all, fields(pod_uid = pod_uid))]
    pub async fn release(&self, pod_uid: &str) -> Result<(), Error> {
        let released = Box::pin(release::release(&self.0, pod_uid));
        match self.0.until_shutdown(released).await {
            Err(error) if self.0.shutdown.is_cancelled() => {
                error.log("leaving a CSI volume to the next start");
                Ok(())
            }
            result => result,
        }
    }

    /// Measures and republishes the volumes of a pod now.
    pub fn refresh(&self, pod_uid: &str) {
        for volume in self.0.volumes_of(pod_uid) {
            volume.refresh.send_replace(());
        }
    }

    /// Returns the UIDs of the pods that have volumes to release.
    pub fn pods(&self) -> BTreeSet<String> {
        let volumes = self.0.volumes();
        volumes
            .iter()
            .flat_map(|volume| volume.pods.lock().clone())
            .collect()
    }

    /// Returns the `volumesInUse` for a new Node object.
    pub fn volumes_in_use(&self) -> Vec<String> {
        self.0.in_use.borrow().keys().cloned().collect()
    }

    /// Limits each wait for a driver to ten seconds from now on.
    pub fn begin_shutdown(&self) {
        self.0.shutdown.cancel();
    }
}
