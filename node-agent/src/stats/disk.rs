//! Disk usage for the summary: filesystems, the ephemeral storage of pods, and their claims.

use std::{
    collections::HashMap,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_pod_spec::{NodeDirs, pod};
use skiff_volume::{
    local::stats::Stats,
    usage::{self, Usage},
};

use super::{snapshot::Snapshot, summary::time};

/// The shortest time between two walks over the pods' files.
const WALK_PERIOD: Duration = Duration::from_secs(30);
/// With many files the period is at least this multiple of the last walk's duration.
const WALK_BACKOFF: u32 = 100;
/// How long a request waits for a walk before it reports the previous one.
const WALK_WAIT: Duration = Duration::from_secs(1);

/// Ephemeral storage and the time of its measurement, by pod UID.
type ByPod = HashMap<String, (Timestamp, Usage)>;

/// The latest measurement of the pods' ephemeral storage.
#[derive(Debug, Default)]
pub(super) struct EphemeralStorage {
    latest: Arc<Mutex<ByPod>>,
    /// When the next walk is due. Locked during a walk.
    due: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl EphemeralStorage {
    /// Returns the latest measurement, after a new one if that is due and quick.
    pub async fn measure(&self, dirs: &NodeDirs, snapshot: &Arc<Snapshot>) -> ByPod {
        if let Ok(mut due) = Arc::clone(&self.due).try_lock_owned()
            && due.is_none_or(|due| due <= Instant::now())
        {
            let (dirs, snapshot, latest) = (dirs.clone(), Arc::clone(snapshot), Arc::clone(&self.latest));
            let walk = tokio::task::spawn_blocking(move || {
                let began = Instant::now();
                let measure = |pod: &Pod| {
                    let usage = usage::on_disk(&dirs.pod(pod), pod);
                    (pod::uid(pod).to_owned(), (Timestamp::now(), usage))
                };
                let measured = snapshot.pods.iter().map(|usage| measure(&usage.pod)).collect();
                *latest.lock() = measured;
                *due = Some(Instant::now() + WALK_PERIOD.max(began.elapsed() * WALK_BACKOFF));
            });
            let _ = tokio::time::timeout(WALK_WAIT, walk).await;
        }
        self.latest.lock().clone()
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
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let stats = volumes.filter_map(|volume| {
        let claim = match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(source), _) => Some(source.claim_name.clone()),
            (None, Some(_)) => Some(format!("{}-{}", pod::name(pod), volume.name)),
            (None, None) => None,
        };
        let namespace = pod::namespace(pod);
        let sample = match &claim {
            Some(claim) => claim_stats.of_claim(namespace, claim)?,
            None => claim_stats.of_inline(pod::uid(pod), &volume.name)?,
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
            (stats["inodes"], stats["inodesFree"]) = (total.into(), free.into());
        }
        Some(stats)
    });
    stats.collect()
}
