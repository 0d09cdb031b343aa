//! Resource usage of the node, its pods and their containers, in the kubelet's formats.
//!
//! Nothing runs between requests. A request gets a recent [`Snapshot`], or has the [`Sampler`] take one on a
//! blocking thread.
//!
//! Processes, cgroups and interfaces come and go during a sample, and hosts lack some files of `/proc`. So a
//! source that cannot be read is left out of the snapshot, without an error or a log line.

mod cgroup;
mod cpu_counter;
mod disk;
mod host;
mod prometheus;
mod rates;
mod resident;
mod sampler;
mod share;
mod snapshot;
mod summary;

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use k8s_openapi::api::core::v1::Pod;
use skiff_pod::Pods;
use skiff_streaming::monitoring::UsageFormat;
use skiff_tasks::offload::{blocking, on_path};
use skiff_volume::{Volumes, usage};
use tokio::sync::Mutex;

pub(crate) use self::resident::resident_bytes;
use self::{disk::EphemeralStorage, sampler::Sampler, share::NodeShare, snapshot::Snapshot};

/// How long a snapshot is reused.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// Measures usage on request.
pub(crate) struct Collector {
    node_name: String,
    pods: Pods,
    volumes: Volumes,
    cache: Arc<Mutex<Cache>>,
    storage: EphemeralStorage,
}

#[derive(Debug, Default)]
struct Cache {
    sampler: Sampler,
    latest: Option<(Instant, Arc<Snapshot>)>,
}

impl Collector {
    pub fn new(config: &crate::Config, pods: Pods, volumes: Volumes) -> Self {
        let mut cache = Cache::default();
        cache.sampler.share = config.lan.is_some().then(NodeShare::default);
        Self {
            node_name: config.node_name.clone(),
            pods,
            volumes,
            cache: Arc::new(Mutex::new(cache)),
            storage: EphemeralStorage::default(),
        }
    }

    /// Returns the present usage in one of the formats.
    pub async fn report(&self, format: UsageFormat) -> io::Result<String> {
        let snapshot = self.snapshot().await?;
        let render: fn(&Snapshot) -> String = match format {
            UsageFormat::Resource => prometheus::resource,
            UsageFormat::Cadvisor => prometheus::cadvisor,
            UsageFormat::CpuAndMemory => {
                |snapshot| summary::render(snapshot, UsageFormat::CpuAndMemory).to_string()
            }
            UsageFormat::Summary => {
                let dirs = &self.pods.config().dirs;
                let node_dirs = dirs.clone();
                let walk = move |pod: &Pod| usage::on_disk(&node_dirs.pod(pod), pod);
                let pods = Vec::from_iter(snapshot.pods.iter().map(|measured| Arc::clone(&measured.pod)));
                let disks = self.storage.measure(&pods, walk).await;
                let dir = dirs.data.clone();
                let volumes = self.volumes.clone();
                return on_path(&dirs.data, move || {
                    let mut summary = summary::render(&snapshot, UsageFormat::Summary);
                    disk::add_to(&mut summary, &dir, volumes.stats(), &snapshot, &disks);
                    Ok(summary.to_string())
                })
                .await;
            }
        };
        blocking(move || Ok(render(&snapshot))).await
    }

    async fn snapshot(&self) -> io::Result<Arc<Snapshot>> {
        // The thread keeps the lock even if the request is cancelled, so one measurement runs at a time.
        let mut cache = Arc::clone(&self.cache).lock_owned().await;
        if let Some((taken, snapshot)) = &cache.latest
            && taken.elapsed() < CACHE_TTL
        {
            return Ok(Arc::clone(snapshot));
        }
        let name = self.node_name.clone();
        let pods = self.pods.clone();
        let workers = self.pods.workers();
        blocking(move || {
            let snapshot = Arc::new(cache.sampler.snapshot(&name, pods.config(), &workers)?);
            cache.latest = Some((Instant::now(), Arc::clone(&snapshot)));
            Ok(snapshot)
        })
        .await
    }
}
