//! Disk usage for the summary: filesystems, the ephemeral storage of pods, and their claims.

use std::{
    collections::HashMap,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_pod_spec::pod;
use skiff_tasks::shares::{Limiter, Limits};
use skiff_volume::{local::stats::Stats, usage::Usage};

use super::{snapshot::Snapshot, summary::time};

/// The shortest time between two walks over the files of a namespace's pods.
const WALK_PERIOD: Duration = Duration::from_secs(30);
/// With many files the period is at least this multiple of the last walk's duration, so a namespace costs at
/// most 1 % of a core.
const WALK_BACKOFF: u32 = 100;
/// How long a request waits for a walk before it reports the previous one.
const WALK_WAIT: Duration = Duration::from_secs(1);
const WALKS: Limits = Limits {
    total: 2,
    per_tenant: 1,
};

/// Ephemeral storage and the time of its measurement, by pod UID.
type ByPod = HashMap<String, (Timestamp, Usage)>;

/// The latest measurement of the pods' ephemeral storage. Each namespace has its own walk, so that many files
/// delay only its own figures.
#[derive(Debug)]
pub(super) struct EphemeralStorage {
    namespaces: Mutex<HashMap<String, Measurement>>,
    walks: Limiter,
}

/// The measurement of one namespace.
#[derive(Clone, Debug, Default)]
struct Measurement {
    latest: Arc<Mutex<ByPod>>,
    /// When the next walk is due. Locked during a walk.
    due: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl Default for EphemeralStorage {
    fn default() -> Self {
        Self {
            namespaces: Mutex::default(),
            walks: Limiter::new(WALKS),
        }
    }
}

impl EphemeralStorage {
    /// Returns the latest measurements, after new ones where those are due and quick. `walk` measures one
    /// pod, and may block.
    pub async fn measure(
        &self,
        pods: &[Arc<Pod>],
        walk: impl Fn(&Pod) -> Usage + Clone + Send + 'static,
    ) -> ByPod {
        let mut groups: HashMap<String, Vec<Arc<Pod>>> = HashMap::new();
        for pod in pods {
            groups
                .entry(pod::namespace(pod).to_owned())
                .or_default()
                .push(Arc::clone(pod));
        }
        self.namespaces.lock().retain(|name, _| groups.contains_key(name));
        let mut started = Vec::new();
        for (name, pods) in groups {
            let Measurement { latest, due } = self.namespaces.lock().entry(name.clone()).or_default().clone();
            let due = due.try_lock_owned().ok();
            let Some(mut due) = due.filter(|due| due.is_none_or(|due| due <= Instant::now())) else {
                continue;
            };
            let walk = walk.clone();
            let walks = self.walks.clone();
            let walk_all = move || {
                let began = Instant::now();
                let measure = |pod: &Arc<Pod>| (pod::uid(pod).to_owned(), (Timestamp::now(), walk(pod)));
                let measured = pods.iter().map(measure).collect();
                *latest.lock() = measured;
                *due = Some(Instant::now() + WALK_PERIOD.max(began.elapsed() * WALK_BACKOFF));
            };
            started.push(tokio::spawn(async move {
                let _permit = walks.acquire(&name).await;
                tokio::task::spawn_blocking(walk_all).await
            }));
        }
        let _ = tokio::time::timeout(WALK_WAIT, join_all(started)).await;
        let namespaces = self.namespaces.lock();
        namespaces
            .values()
            .flat_map(|measurement| measurement.latest.lock().clone())
            .collect()
    }
}

/// Adds the disk usage to the summary of `snapshot`. Blocks.
pub(super) fn add_to(
    summary: &mut Value,
    dir: &Path,
    claim_stats: &Stats,
    snapshot: &Snapshot,
    ephemeral: &ByPod,
) {
    let (Some(node_fs), Some(image_fs)) = (filesystem(dir), filesystem(&dir.join("images"))) else {
        return;
    };
    let entries = summary["pods"].as_array_mut().into_iter().flatten();
    for (entry, measured) in entries.zip(&snapshot.pods) {
        if let Some((at, usage)) = ephemeral.get(pod::uid(&measured.pod)) {
            let mut storage = node_fs.clone();
            storage["time"] = time(*at);
            storage["usedBytes"] = usage.bytes.into();
            storage["inodesUsed"] = usage.inodes.into();
            entry["ephemeral-storage"] = storage;
        }
        let volumes = claims(claim_stats, &measured.pod, snapshot.time);
        if !volumes.is_empty() {
            entry["volume"] = volumes.into();
        }
    }
    summary["node"]["fs"] = node_fs;
    summary["node"]["runtime"] = json!({ "imageFs": image_fs });
}

/// Returns the `FsStats` of the filesystem that holds `dir`. Blocks.
fn filesystem(dir: &Path) -> Option<Value> {
    let stat = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Some(json!({
        "time": time(Timestamp::now()),
        "availableBytes": bytes(stat.f_bavail),
        "capacityBytes": bytes(stat.f_blocks),
        "usedBytes": bytes(stat.f_blocks.saturating_sub(stat.f_bfree)),
        "inodesFree": stat.f_ffree,
        "inodes": stat.f_files,
        "inodesUsed": stat.f_files.saturating_sub(stat.f_ffree),
    }))
}

/// Returns the `VolumeStats` of a pod's provisioned and CSI volumes, which the node measures anyway.
fn claims(claim_stats: &Stats, pod: &Pod, now: Timestamp) -> Vec<Value> {
    let stats = pod::volumes(pod).filter_map(|volume| {
        let claim = match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(source), _) => Some(source.claim_name.clone()),
            (None, Some(_)) => Some(skiff_objects::ephemeral_claim_name(pod::name(pod), &volume.name)),
            (None, None) => None,
        };
        let namespace = pod::namespace(pod);
        let sample = match &claim {
            Some(claim) => claim_stats.for_claim(namespace, claim)?,
            None => claim_stats.for_inline(pod::uid(pod), &volume.name)?,
        };
        let mut stats = json!({
            "name": volume.name,
            "time": time(now),
            "availableBytes": sample.available,
            "capacityBytes": sample.capacity,
            "usedBytes": sample.usage.bytes,
            "inodesUsed": sample.usage.inodes,
        });
        if let Some(claim) = claim {
            stats["pvcRef"] = json!({"name": claim, "namespace": namespace});
        }
        if let Some((total, free)) = sample.inodes {
            stats["inodes"] = total.into();
            stats["inodesFree"] = free.into();
        }
        Some(stats)
    });
    stats.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_walk_that_hangs_keeps_no_other_namespace_from_being_measured() {
        let pods = ["red", "blue"].map(|name| {
            Arc::new(serde_json::from_value(json!({"metadata": {"namespace": name, "uid": name}})).unwrap())
        });
        let (_hold, held) = std::sync::mpsc::channel::<()>();
        let held = Arc::new(Mutex::new(held));
        let walk = move |pod: &Pod| {
            if pod::namespace(pod) == "red" {
                held.lock().recv().unwrap_err();
            }
            Usage::default()
        };
        let storage = EphemeralStorage::default();
        storage.measure(&pods, walk.clone()).await;
        let due = Arc::clone(&storage.namespaces.lock()["blue"].due);
        assert!(
            tokio::time::timeout(WALK_PERIOD, due.lock())
                .await
                .unwrap()
                .is_some()
        );
        assert_eq!(
            Vec::from_iter(storage.measure(&pods, walk).await.into_keys()),
            ["blue"]
        );
    }
}
