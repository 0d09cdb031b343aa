//! The state that the workers and the receiver share.

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::{api::core::v1::PersistentVolume, apimachinery::pkg::api::resource::Quantity};
use kube::{Api, ResourceExt as _};
use parking_lot::Mutex;
use skiff_mirror::Control;
use skiff_names::local_volume::NODE_LABEL;
use skiff_node_client::NodeContext;
use skiff_pod::Pods;
use skiff_tasks::offload::Lane;
use skiff_volume::{Volumes, local::Store};
use skiff_volume_protocol::{Id, Status, TRANSFER_RATE};
use tokio::sync::{OwnedMutexGuard, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::{error::Error, stream::Pacer};

pub(crate) const API_TIMEOUT: Duration = Duration::from_secs(15);
/// Leaves a tenth of a gigabit link free.
const DEFAULT_RATE: u64 = 100 << 20;
const MIN_RATE: i64 = 1024;
/// The jobs of one kind that run at once. Each kind has its own slots, so hours of backups delay no other volume's standby copy.
const SLOTS: usize = 4;
/// Fewer, because each is a process with its own index and buffers.
const BACKUP_SLOTS: usize = 2;

/// The lock of an incoming or standby copy, and the token that ends its holder's work.
type Reception = (Arc<tokio::sync::Mutex<()>>, CancellationToken);

pub(crate) struct Context {
    pub node: Arc<NodeContext>,
    pub volumes: Volumes,
    pub pods: Pods,
    pub store: Store,
    /// By volume: whether this node is a member. A worker removes its own entry, so two never run at once.
    pub workers: Mutex<HashMap<String, watch::Sender<bool>>>,
    pub outgoing: Arc<Pacer>,
    pub incoming: Arc<Pacer>,
    pub copy_slots: Semaphore,
    pub final_slots: Semaphore,
    pub standby_slots: Semaphore,
    pub backup_slots: Semaphore,
    receptions: Mutex<HashMap<(String, Id), Reception>>,
}

impl Context {
    pub fn new(node: Arc<NodeContext>, volumes: Volumes, pods: Pods) -> Self {
        let pacer = || {
            let node = Arc::clone(&node);
            Arc::new(Pacer::new(move || rate(&node)))
        };
        Self {
            store: volumes.store(),
            workers: Mutex::default(),
            outgoing: pacer(),
            incoming: pacer(),
            copy_slots: Semaphore::new(SLOTS),
            final_slots: Semaphore::new(SLOTS),
            standby_slots: Semaphore::new(SLOTS),
            backup_slots: Semaphore::new(BACKUP_SLOTS),
            receptions: Mutex::default(),
            node,
            volumes,
            pods,
        }
    }

    pub fn api(&self) -> Api<PersistentVolume> {
        Api::all(self.node.client.clone())
    }

    /// Reads a volume's current state. A watch may lag, so no decision rests on one.
    pub async fn read(&self, name: &str) -> Result<(PersistentVolume, Status), Error> {
        let object = tokio::time::timeout(API_TIMEOUT, self.api().get(name)).await??;
        let owner = object.labels().get(NODE_LABEL).ok_or(Error::NoOwner)?;
        let status = Status::of_volume(owner, object.annotations())?;
        Ok((object, status))
    }

    /// Ends the reception into a copy, and takes its place. The next caller cancels the token.
    pub async fn preempt(&self, volume: &str, id: Id) -> (OwnedMutexGuard<()>, CancellationToken) {
        let (lock, token) = {
            let mut receptions = self.receptions.lock();
            receptions.retain(|_, (lock, _)| Arc::strong_count(lock) > 1);
            let reception = receptions.entry((volume.into(), id)).or_default();
            std::mem::take(&mut reception.1).cancel();
            reception.clone()
        };
        (lock.lock_owned().await, token)
    }
}

/// Returns the node's limit in bytes per second.
pub(crate) fn rate(node: &NodeContext) -> Option<u64> {
    match configured_rate(node) {
        Ok(Some(0)) => None,
        Ok(Some(rate)) => Some(rate),
        Ok(None) | Err(_) => Some(DEFAULT_RATE),
    }
}

/// Parses the Node's annotation.
pub(crate) fn configured_rate(node: &NodeContext) -> Result<Option<u64>, Error> {
    let text = node
        .object
        .borrow()
        .as_ref()
        .and_then(|node| node.annotations().get(TRANSFER_RATE).cloned());
    let parse = |text| {
        skiff_pod_spec::quantity::value(&Quantity(text)).filter(|rate| *rate == 0 || *rate >= MIN_RATE)
    };
    text.map(|text| parse(text).map(i64::unsigned_abs).ok_or(Error::Rate))
        .transpose()
}

/// Runs file operations on a blocking thread.
pub(crate) async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    Lane::default().run(work).await
}

/// Cancels a copy's threads when their task is dropped.
#[derive(Default)]
pub(crate) struct CancelOnDrop(pub Arc<Control>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}
