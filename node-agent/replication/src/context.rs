//! The state that the workers and the receiver share.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::{api::core::v1::PersistentVolume, apimachinery::pkg::api::resource::Quantity};
use kube::{Api, ResourceExt as _};
use parking_lot::Mutex;
use skiff_mirror::{Control, Floor};
use skiff_node_client::NodeContext;
use skiff_pod::Pods;
use skiff_protocol::names::local_volume::NODE_LABEL;
use skiff_protocol::volume::{Id, Lineage, Status, TRANSFER_RATE};
use skiff_volume::{Volumes, local::Store, unblock};
use tokio::{
    sync::{OwnedMutexGuard, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    error::Error,
    slots::{SlotKind, Slots},
    stream::Pacer,
};

pub(crate) const API_TIMEOUT: Duration = Duration::from_secs(15);
/// The default transfer rate, which leaves a tenth of a gigabit link free.
const DEFAULT_RATE: u64 = 100 << 20;
const MIN_RATE: i64 = 1024;
/// The number of shares of the rate. A backup or restore takes one and paces itself, in its own process;
/// transfers get the rest.
const SHARES: u64 = SlotKind::Backup.limit() as u64 + 1;

/// The lock of an incoming or standby copy, and the token that ends its holder's work.
type Reception = (Arc<tokio::sync::Mutex<()>>, CancellationToken);

pub(crate) struct Context {
    pub node: Arc<NodeContext>,
    pub volumes: Volumes,
    pub pods: Pods,
    pub store: Store,
    pub floor: Box<dyn Fn() -> Floor + Send + Sync>,
    /// Tells each volume's worker whether this node is a member. A worker removes its own entry, so two never
    /// run at once.
    pub workers: Mutex<HashMap<String, watch::Sender<bool>>>,
    /// The volumes whose workers have found other copies than before, since the last inventory began.
    pub rescanned: Mutex<BTreeSet<String>>,
    /// When each repository last failed to answer an inspection.
    pub silent_repositories: Mutex<HashMap<String, Instant>>,
    pub outgoing: Arc<Pacer>,
    pub incoming: Arc<Pacer>,
    pub slots: Slots,
    receptions: Mutex<HashMap<(String, Id), Reception>>,
}

impl Context {
    pub fn new(
        node: Arc<NodeContext>,
        volumes: Volumes,
        pods: Pods,
        floor: Box<dyn Fn() -> Floor + Send + Sync>,
    ) -> Self {
        let slots = Slots::default();
        let pacer = || {
            let node = Arc::clone(&node);
            let slots = slots.clone();
            Arc::new(Pacer::new(move || {
                Some(rate_share(&node)? * (SHARES - slots.running(SlotKind::Backup) as u64))
            }))
        };
        Self {
            store: volumes.store(),
            floor,
            workers: Mutex::default(),
            rescanned: Mutex::default(),
            silent_repositories: Mutex::default(),
            outgoing: pacer(),
            incoming: pacer(),
            slots,
            receptions: Mutex::default(),
            node,
            volumes,
            pods,
        }
    }

    pub fn control(&self) -> Arc<Control> {
        Arc::new(Control::above((self.floor)()))
    }

    /// Makes the worker of a volume run a round, if there is one.
    pub fn wake(&self, volume: &str) {
        if let Some(worker) = self.workers.lock().get(volume) {
            worker.send_modify(|_| {});
        }
    }

    pub fn api(&self) -> Api<PersistentVolume> {
        Api::all(self.node.client.clone())
    }

    /// Reads a volume's current state from the API. A watch may lag, so no decision rests on one.
    pub async fn read(&self, name: &str) -> Result<(PersistentVolume, Status), Error> {
        let object = tokio::time::timeout(API_TIMEOUT, self.api().get(name)).await??;
        let owner = object.labels().get(NODE_LABEL).ok_or(Error::NoOwner)?;
        let status = Status::from_annotations(owner, object.annotations())?;
        Ok((object, status))
    }

    /// Reads the lineage of a volume on this node, if it exists and has one.
    pub async fn lineage(&self, name: String) -> Result<Option<Lineage>, Error> {
        let store = self.store.clone();
        Ok(unblock(move || store.find(&name)?.map_or(Ok(None), |volume| volume.lineage())).await?)
    }

    /// Cancels the running reception into a copy, and waits for its lock. The next caller cancels the
    /// returned token.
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

/// Returns one of the [`SHARES`] of the node's limit, in bytes per second.
pub(crate) fn rate_share(node: &NodeContext) -> Option<u64> {
    match configured_rate(node) {
        Ok(Some(0)) => None,
        Ok(Some(rate)) => Some(rate / SHARES),
        // Each job warns of an invalid rate.
        Ok(None) | Err(_) => Some(DEFAULT_RATE / SHARES),
    }
}

/// Parses the Node's transfer rate annotation.
pub(crate) fn configured_rate(node: &NodeContext) -> Result<Option<u64>, Error> {
    let text = node
        .object
        .borrow()
        .as_ref()
        .and_then(|node| node.annotations().get(TRANSFER_RATE).cloned());
    let Some(text) = text else { return Ok(None) };
    match skiff_pod_spec::quantity::value(&Quantity(text)) {
        Some(rate @ (0 | MIN_RATE..)) => Ok(Some(rate.unsigned_abs())),
        _ => Err(Error::Rate),
    }
}

/// Cancels a copy's threads when their task is dropped.
pub(crate) struct CancelOnDrop(pub Arc<Control>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}
