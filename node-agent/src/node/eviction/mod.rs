//! Node-pressure eviction: reports shortages of memory, disk and PIDs as Node conditions, and evicts one pod
//! at a time until they end. It needs no API server, which a full disk may have stopped.
//!
//! An idle node only measures the signals. The usage of pods is measured under pressure.

mod policy;
mod pressure;
mod threshold;

use std::{
    os::unix::fs::MetadataExt as _,
    sync::Arc,
    time::{Duration, Instant},
};

use skiff_node_client::NodeContext;
use skiff_pod::{
    PodWorker, Pods,
    model::{Sandbox, View},
    pressure::Condition,
    processes::Processes,
};
use skiff_pod_spec::{NodeDirs, pod};
use skiff_tasks::{
    Tasks,
    offload::{Lane, blocking, on_path},
};
use skiff_volume::usage::{self, Usage};
use tracing::warn;

pub use self::threshold::{ThresholdError, Thresholds};
use self::{
    policy::Candidate,
    pressure::{Group, History, Observation},
    threshold::Signal,
};
use super::images::{ImageCollector, SleepingImages};
use crate::stats::resident_bytes;

/// How long to wait for an evicted pod to release its resources, or for a worker to adopt its pod.
const WORKER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for `statfs`. A hung disk has no signals, and memory and PIDs are still watched.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Settings of node-pressure eviction.
#[derive(Clone, Debug, Default)]
pub struct EvictionConfig {
    /// The levels below which pods are evicted.
    pub hard: Thresholds,
    /// How long a pressure condition stays after its cause has gone.
    pub transition_period: Duration,
}

impl EvictionConfig {
    /// Shorter than the kubelet's five minutes: a single node runs no new pods while it is tainted.
    pub const DEFAULT_TRANSITION_PERIOD: Duration = Duration::from_secs(30);
}

/// Watches the node until the agent stops. The conditions are up to date when this returns.
pub(crate) fn start(config: EvictionConfig, images: ImageCollector, tasks: &Tasks) {
    let ImageCollector { node, pods, .. } = images.clone();
    let mut evictor = Evictor {
        dirs: pods.config().dirs.clone(),
        config,
        node,
        pods,
        images,
        history: History::default(),
        syncs: Lane::default(),
    };
    let disks = pressure::observe(&evictor.config.hard, &evictor.dirs.data, Group::Disks);
    evictor.publish(disks);
    tasks.spawn_essential_until_stop("eviction", evictor.run());
}

struct Evictor {
    config: EvictionConfig,
    dirs: NodeDirs,
    node: Arc<NodeContext>,
    images: ImageCollector,
    pods: Pods,
    history: History,
    syncs: Lane,
}

impl Evictor {
    async fn run(mut self) {
        // Pods that are not adopted yet would be missing from the ranking.
        for worker in self.pods.workers() {
            wait_for(&worker, |view| view.start_time.is_some()).await;
        }
        loop {
            let observations = self.observe().await;
            let mut delay = pressure::interval(&observations);
            if observations.iter().any(Observation::is_low) {
                delay = if self.relieve_pressure().await {
                    Duration::ZERO
                } else {
                    // Measuring every pod is too costly to repeat at once.
                    pressure::MAX_INTERVAL
                };
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Measures the signals and publishes the conditions.
    async fn observe(&mut self) -> Vec<Observation> {
        let thresholds = self.config.hard.clone();
        let dir = self.dirs.data.clone();
        let disks = on_path(&self.dirs.data, move || {
            pressure::observe(&thresholds, &dir, Group::Disks)
        });
        let disks = tokio::time::timeout(DISK_TIMEOUT, disks).await;
        // A disk that does not answer gives no observation, so no pod is evicted for it.
        self.publish(disks.unwrap_or_default())
    }

    /// Adds the other signals to those of the disks, and publishes the conditions.
    fn publish(&mut self, disks: Vec<Observation>) -> Vec<Observation> {
        let mut observations = pressure::observe(&self.config.hard, &self.dirs.data, Group::MemoryAndPids);
        observations.extend(disks);
        observations.sort_by_key(|observation| observation.threshold.signal);
        let transition = self.config.transition_period;
        let conditions = self.history.record(&observations, Instant::now(), transition);
        self.pods.set_pressure(conditions);
        observations
    }

    async fn shortages(&mut self) -> Vec<Observation> {
        self.observe()
            .await
            .into_iter()
            .filter(Observation::is_low)
            .collect()
    }

    async fn is_disk_low(&mut self) -> bool {
        let shortages = self.shortages().await;
        shortages
            .iter()
            .any(|low| low.threshold.signal.condition() == Condition::Disk)
    }

    /// Reclaims disk space, or else evicts one pod. Returns false if neither was possible.
    async fn relieve_pressure(&mut self) -> bool {
        let shortages = self.shortages().await;
        if let (Some(low), Some(node)) = (shortages.first(), &*self.node.object.borrow()) {
            let message = format!("Attempting to reclaim {}", low.threshold.signal.resource());
            self.node.events.warn_node(node, "EvictionThresholdMet", message);
        }
        let is_disk = |low: &&Observation| low.threshold.signal.condition() == Condition::Disk;
        if let Some(low) = shortages.iter().find(is_disk) {
            self.images.empty_cache().await;
            self.remove_dead_containers(*low).await;
            self.remove_images().await;
        }
        let shortages = self.shortages().await;
        for low in &shortages {
            if self.evict_one(low).await {
                if is_disk(&low) && self.is_disk_low().await {
                    self.sync_disk().await;
                }
                return true;
            }
        }
        shortages.is_empty()
    }

    /// Removes images in order of their worth, until the disk has room.
    async fn remove_images(&mut self) {
        if !self.is_disk_low().await {
            return;
        }
        let survey = self.images.release_replaced().await;
        // The images of sleeping Services go last, but before any pod: a slow wake is better than an
        // eviction.
        for sleeping in [SleepingImages::Keep, SleepingImages::Remove] {
            if self.is_disk_low().await {
                self.images.remove_unused(sleeping, survey.clone()).await;
            }
        }
    }

    /// Commits deletions, which btrfs and others count as free space only then. Otherwise a second pod would
    /// be evicted needlessly.
    async fn sync_disk(&self) {
        let dir = self.dirs.data.clone();
        let sync = self
            .syncs
            .run(move || std::fs::File::open(dir).map(rustix::fs::syncfs));
        // After a failure, the next measurement goes by the space that is free already.
        let _ = tokio::time::timeout(pressure::MAX_INTERVAL, sync).await;
    }

    /// Removes the logs of finished pods and of previous container instances; their writable layers are gone
    /// already.
    async fn remove_dead_containers(&self, low: Observation) {
        let node_dirs = self.dirs.clone();
        let workers = self.pods.workers();
        // Each removal logs its own failure.
        let _ = blocking(move || {
            for worker in workers {
                let dirs = node_dirs.pod(&worker.state.pod());
                if amount(Usage::measure([&dirs.logs]), low.threshold.signal)
                    < low.threshold.negligible_usage()
                {
                    continue;
                }
                let view = worker.state.view();
                if view.sandbox == Sandbox::Removed {
                    skiff_host_paths::log_links::remove(&dirs.logs, &dirs.logs);
                    skiff_pod::discard(&dirs.logs);
                    continue;
                }
                for (name, instance) in &view.containers {
                    if let Some(previous) = instance.attempt.checked_sub(1) {
                        skiff_pod::discard_instance(&dirs, name, previous);
                    }
                }
            }
            Ok(())
        })
        .await;
    }

    /// Evicts the first pod in the ranking and waits until it has released its resources. Returns false if
    /// there is none.
    async fn evict_one(&self, low: &Observation) -> bool {
        let node_dirs = self.dirs.clone();
        let workers = self.pods.workers();
        let signal = low.threshold.signal;
        let measured = blocking(move || Ok((candidates(&node_dirs, &workers, signal), workers))).await;
        // Without a measurement, no pod is evicted.
        let (candidates, workers) = measured.unwrap_or_default();
        let Some(victim) = policy::victim(&candidates, low) else {
            return false;
        };
        let namespace = pod::namespace(&victim.pod);
        let name = pod::name(&victim.pod);
        warn!(
            namespace,
            name,
            signal = signal.name(),
            usage = victim.usage,
            "evicting a pod"
        );
        let is_victim = |worker: &&PodWorker| pod::uid(&worker.state.pod()) == pod::uid(&victim.pod);
        if let Some(worker) = workers.iter().find(is_victim) {
            worker.evict(policy::message(victim, low));
            wait_for(worker, |view| view.sandbox == Sandbox::Removed).await;
        }
        true
    }
}

/// Waits until a worker's view meets the condition or the worker has ended, for at most [`WORKER_TIMEOUT`].
async fn wait_for(worker: &PodWorker, condition: impl Fn(&View) -> bool) {
    tokio::select! {
        () = worker.state.wait_for(condition) => {}
        () = worker.ended() => {}
        () = tokio::time::sleep(WORKER_TIMEOUT) => {}
    }
}

fn amount(usage: Usage, signal: Signal) -> u64 {
    if signal.is_bytes() {
        usage.bytes
    } else {
        usage.inodes
    }
}

/// Measures the usage of every pod that has a sandbox and is not being evicted. Blocks.
fn candidates(node_dirs: &NodeDirs, workers: &[PodWorker], signal: Signal) -> Vec<Candidate> {
    let device = |dir: &std::path::Path| dir.metadata().map(|found| found.dev()).ok();
    let shares_filesystem =
        || device(&node_dirs.data).is_some_and(|data| Some(data) == device(&node_dirs.data.join("images")));
    // Pods write nothing to a separate image filesystem, so they are evicted only for one known to be theirs.
    if matches!(signal, Signal::ImageBytes | Signal::ImageInodes) && !shares_filesystem() {
        return Vec::new();
    }
    let processes = match signal.condition() {
        Condition::Disk => Processes::default(),
        Condition::Memory | Condition::Pid => Processes::read(),
    };
    let candidate = |worker: &PodWorker| {
        let supervisor = worker.state.supervisor()?.pid();
        if worker.state.view().is_evicted() {
            return None;
        }
        let pod = worker.state.pod();
        let dirs = node_dirs.pod(&pod);
        let usage = match signal.condition() {
            Condition::Memory => {
                resident_bytes(&processes.descendants(supervisor)) + usage::in_memory(&dirs, &pod).bytes
            }
            Condition::Disk => amount(usage::on_disk(&dirs, &pod), signal),
            Condition::Pid => processes.threads(supervisor),
        };
        Some(Candidate { pod, usage })
    };
    workers.iter().filter_map(candidate).collect()
}
