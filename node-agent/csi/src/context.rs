//! The drivers and volumes of the node, in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skiff_node_client::NodeContext;
use skiff_plugins::{Client, Plugin};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    api::Api,
    error::Error,
    messages::NodeInfo,
    record::{Record, Target, unique_name},
};

/// The longest wait for a driver when the node stops.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call waits for its driver to register, as drivers do after each start of the agent.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(2);

/// One registration of a driver. A rolling update may run two.
pub(crate) struct Instance {
    pub plugin: Plugin,
    pub info: NodeInfo,
}

pub(crate) struct Context {
    pub data_dir: PathBuf,
    pub node: Arc<NodeContext>,
    pub api: Api,
    /// The instances of each driver by its name, the newest last. A driver without instances is yet to be
    /// removed from the CSINode.
    pub drivers: watch::Sender<BTreeMap<String, Vec<Arc<Instance>>>>,
    /// Held while the CSINode is written.
    pub announcing: tokio::sync::Mutex<()>,
    /// Notified when the CSINode is out of date.
    pub announce: Notify,
    /// The names that belong in `volumesInUse`, and whether the Node is known to list each.
    pub in_use: watch::Sender<BTreeMap<String, bool>>,
    /// The records that could not be read at the start, or their directory if that could not be listed.
    pub unreadable: Vec<PathBuf>,
    pub shutdown: CancellationToken,
    /// The volumes by unique name. This lock is taken before [`Volume::pods`].
    volumes: Mutex<BTreeMap<String, Arc<Volume>>>,
}

/// A volume that a pod needs, or that is yet to be unstaged.
pub(crate) struct Volume {
    /// The volume's name in the Node's status.
    pub name: String,
    /// The UIDs of the pods that have asked for the volume and were not released.
    pub pods: Mutex<BTreeSet<String>>,
    /// Wakes the volume's followers.
    pub refresh: watch::Sender<()>,
    /// Held during each call that changes the volume, because CSI allows one at a time.
    pub state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub record: Record,
    /// Whether this agent has seen the staging succeed. A staging path need not be a mount point, so a new
    /// agent cannot tell.
    pub is_staged: bool,
    /// The followers of the published targets. They are dropped under the volume's lock, so never during a
    /// call that changes the volume.
    pub followers: BTreeMap<Target, AbortOnDropHandle<()>>,
    /// The number of consecutive set-ups that failed in the driver, by pod.
    pub failures: BTreeMap<String, u32>,
    /// The size in bytes that the volume has on this node, once its claim was read.
    pub size: Option<i64>,
    /// Set when the driver cannot expand the volume while it is in use.
    pub expands_offline_only: bool,
    /// Counts the tasks that were started to unstage the volume. Only the latest task keeps retrying.
    pub retirements: u64,
}

impl Volume {
    fn new(record: Record) -> Arc<Self> {
        Arc::new(Self {
            name: unique_name(&record.driver, &record.handle),
            pods: Mutex::new(record.targets.iter().map(|target| target.pod.clone()).collect()),
            refresh: watch::Sender::new(()),
            state: State {
                record,
                ..State::default()
            }
            .into(),
        })
    }
}

impl Context {
    /// Reads the volume records. Blocks.
    pub fn load(data_dir: &Path, node: Arc<NodeContext>) -> Self {
        let (records, unreadable) = Record::all(data_dir);
        let mut in_use = BTreeMap::new();
        let mut volumes = BTreeMap::new();
        for record in records {
            let is_attached = record.is_attached;
            let volume = Volume::new(record);
            if is_attached {
                in_use.insert(volume.name.clone(), false);
            }
            volumes.insert(volume.name.clone(), volume);
        }
        Self {
            data_dir: data_dir.to_owned(),
            api: Api(node.client.clone()),
            node,
            drivers: watch::Sender::default(),
            announcing: Default::default(),
            announce: Notify::new(),
            in_use: watch::Sender::new(in_use),
            unreadable,
            shutdown: CancellationToken::new(),
            volumes: Mutex::new(volumes),
        }
    }

    pub fn node_path(&self) -> String {
        format!("/api/v1/nodes/{}", self.node.name)
    }

    pub fn volumes(&self) -> Vec<Arc<Volume>> {
        self.volumes.lock().values().cloned().collect()
    }

    pub fn volumes_of(&self, pod: &str) -> Vec<Arc<Volume>> {
        let mut volumes = self.volumes();
        volumes.retain(|volume| volume.pods.lock().contains(pod));
        volumes
    }

    /// Adds a pod to the users of a volume.
    pub fn join(&self, driver: &str, handle: &str, pod: &str) -> Arc<Volume> {
        let mut volumes = self.volumes.lock();
        let create = || Volume::new(Record::new(&self.data_dir, driver, handle));
        let volume = volumes.entry(unique_name(driver, handle)).or_insert_with(create);
        volume.pods.lock().insert(pod.to_owned());
        Arc::clone(volume)
    }

    /// Forgets an unstaged volume and so allows its detachment, unless a pod has joined meanwhile. The caller
    /// holds its lock.
    pub fn forget(&self, volume: &Arc<Volume>) {
        let mut volumes = self.volumes.lock();
        let is_current = volumes
            .get(&volume.name)
            .is_some_and(|known| Arc::ptr_eq(known, volume));
        if is_current && volume.pods.lock().is_empty() {
            volumes.remove(&volume.name);
            self.in_use
                .send_if_modified(|names| names.remove(&volume.name).is_some());
        }
    }

    pub fn instance(&self, driver: &str) -> Option<Arc<Instance>> {
        self.drivers.borrow().get(driver)?.last().cloned()
    }

    /// Returns the client of a driver, after a short wait for its registration.
    pub async fn client(&self, driver: &str) -> Result<Client, Error> {
        let mut drivers = self.drivers.subscribe();
        let registered = drivers.wait_for(|all| all.get(driver).is_some_and(|found| !found.is_empty()));
        drop(timeout(REGISTRATION_TIMEOUT, registered).await);
        let instance = self
            .instance(driver)
            .ok_or_else(|| Error::NotRegistered(driver.to_owned()))?;
        Ok(instance.plugin.client.clone())
    }

    /// Waits before a retry: 0.5 s after the first failure, doubling up to a minute, or until the drivers
    /// change.
    pub async fn back_off(&self, failures: u32) {
        if let Some(doublings) = failures.checked_sub(1) {
            let delay =
                skiff_support::backoff::delay(Duration::from_millis(500), Duration::from_secs(60), doublings);
            let _ = timeout(delay, self.drivers.subscribe().changed()).await;
        }
    }

    /// Runs `work`, for at most [`SHUTDOWN_TIMEOUT`] once the node is shutting down.
    pub async fn until_shutdown<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let expired = async {
            self.shutdown.cancelled().await;
            sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            result = work => result,
            () = expired => Err(Error::Shutdown),
        }
    }
}
