//! Measures the ephemeral storage of a pod: writable layers, logs and emptyDir volumes. Persistent and
//! hostPath volumes do not count. A pod that exceeds a `sizeLimit` or an `ephemeral-storage` limit is
//! evicted.
//! Source: Kubernetes, "Local ephemeral storage".

use std::{
    collections::HashSet,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use skiff_pod_spec::{
    PodDirs,
    dirs::SCRATCH,
    pod::{self, Kind},
    quantity,
};

use crate::walk::{Entry, walk};

/// The interval between measurements. Source: the kubelet's eviction manager checks every 10 s.
const PERIOD: Duration = Duration::from_secs(10);

/// A storage limit.
#[derive(Clone, Debug, PartialEq)]
struct Limit {
    /// The directories that count against the limit.
    paths: Vec<PathBuf>,
    /// Bytes.
    limit: i64,
    /// The eviction message for a pod that exceeds the limit.
    message: String,
}

/// Returns a future that measures the pod periodically, and ends with the eviction message once a limit is
/// exceeded. `None` if the pod has no limit or is exempt from eviction.
pub fn watch(dirs: &PodDirs, pod: &Pod) -> Option<impl Future<Output = String> + use<>> {
    let limits = limits(dirs, pod);
    if limits.is_empty() || pod::is_critical(pod) {
        return None;
    }
    Some(async move {
        loop {
            tokio::time::sleep(PERIOD).await;
            let limits = limits.clone();
            // A measurement that has panicked evicts no pod, and is repeated.
            if let Ok(Some(message)) = tokio::task::spawn_blocking(move || exceeded(&limits)).await {
                return message;
            }
        }
    })
}

#[derive(PartialEq)]
enum Medium {
    Disk,
    Memory,
}

/// Returns the emptyDir volumes on one medium, with their names and directories.
fn empty_dirs<'a>(
    dirs: &'a PodDirs,
    pod: &'a Pod,
    wanted: Medium,
) -> impl Iterator<Item = (&'a str, &'a EmptyDirVolumeSource, PathBuf)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(move |volume| {
        let source = volume.empty_dir.as_ref()?;
        let path = dirs.data.join(SCRATCH).join(&volume.name);
        let medium = match source.medium.as_deref() {
            Some("Memory") => Medium::Memory,
            None | Some("") => Medium::Disk,
            // Huge pages are a resource of their own.
            Some(_) => return None,
        };
        (medium == wanted).then_some((volume.name.as_str(), source, path))
    })
}

fn disk_paths(dirs: &PodDirs, pod: &Pod) -> Vec<PathBuf> {
    let volumes = empty_dirs(dirs, pod, Medium::Disk).map(|(.., path)| path);
    volumes
        .chain([dirs.data.join("containers"), dirs.logs.clone()])
        .collect()
}

/// Measures a pod's ephemeral storage. Blocks.
pub fn on_disk(dirs: &PodDirs, pod: &Pod) -> Usage {
    Usage::measure(disk_paths(dirs, pod))
}

/// Measures a pod's memory-backed emptyDir volumes and its `/dev/shm`. Blocks.
pub fn in_memory(dirs: &PodDirs, pod: &Pod) -> Usage {
    Usage::measure(memory_paths(dirs, pod))
}

/// Returns the mount points of a pod's memory-backed emptyDir volumes and of its `/dev/shm`.
pub fn memory_paths(dirs: &PodDirs, pod: &Pod) -> Vec<PathBuf> {
    let volumes = empty_dirs(dirs, pod, Medium::Memory).map(|(.., path)| path);
    volumes.chain([dirs.shm()]).collect()
}

/// Returns the limits of a pod. A memory-backed volume is limited by the size of its file system instead.
fn limits(dirs: &PodDirs, pod: &Pod) -> Vec<Limit> {
    let volumes = empty_dirs(dirs, pod, Medium::Disk).filter_map(|(name, source, path)| {
        let limit = source.size_limit.as_ref()?;
        Some(Limit {
            paths: vec![path],
            limit: quantity::value(limit).filter(|bytes| *bytes > 0)?,
            message: format!(
                "Usage of EmptyDir volume \"{name}\" exceeds the limit \"{}\". ",
                limit.0
            ),
        })
    });
    let mut all: Vec<Limit> = volumes.collect();
    let mut running = 0_i64;
    let mut init = 0;
    for (kind, container) in pod::containers(pod) {
        let limits = container.resources.and_then(|resources| resources.limits);
        let Some(limit) = limits.and_then(|mut all| all.remove("ephemeral-storage")) else {
            continue;
        };
        let Some(bytes) = quantity::value(&limit).filter(|bytes| *bytes > 0) else {
            continue;
        };
        match kind {
            Kind::Init => init = running.saturating_add(bytes).max(init),
            _ => running = running.saturating_add(bytes),
        }
        all.push(Limit {
            paths: vec![
                dirs.data.join("containers").join(&container.name),
                dirs.logs.join(&container.name),
            ],
            limit: bytes,
            message: format!(
                "Container {} exceeded its local ephemeral storage limit \"{}\". ",
                container.name, limit.0
            ),
        });
    }
    let total = running.max(init);
    if total > 0 {
        all.push(Limit {
            paths: disk_paths(dirs, pod),
            limit: total,
            message: format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {}. ",
                quantity::binary(total.unsigned_abs())
            ),
        });
    }
    all
}

/// Returns the message of the first limit that is exceeded.
fn exceeded(limits: &[Limit]) -> Option<String> {
    let over = limits
        .iter()
        .find(|limit| Usage::measure(&limit.paths).bytes > limit.limit.unsigned_abs());
    over.map(|limit| limit.message.clone())
}

/// Space taken on a filesystem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Allocated bytes.
    pub bytes: u64,
    /// Files and directories.
    pub inodes: u64,
}

impl Usage {
    /// Measures the contents of a directory. Hard links count once; unreadable files and mounts below it not
    /// at all. Blocks.
    pub(crate) fn measure_tree(dir: &Path) -> io::Result<Self> {
        let root = Entry::root(dir)?;
        let mut usage = Self::default();
        let mut linked = HashSet::new();
        for Entry { stat, .. } in walk(&root)?.flatten() {
            if stat.st_nlink == 1 || linked.insert(stat.st_ino) {
                usage.bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
                usage.inodes += 1;
            }
        }
        Ok(usage)
    }

    /// Adds up the directories that exist. Blocks.
    pub fn measure(dirs: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let each = dirs
            .into_iter()
            // A directory that cannot be measured counts as empty, so that no pod is evicted for it.
            .filter_map(|dir| Self::measure_tree(dir.as_ref()).ok());
        each.fold(Self::default(), |sum, one| Self {
            bytes: sum.bytes + one.bytes,
            inodes: sum.inodes + one.inodes,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_and_a_container_are_held_to_their_limits() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let dirs = PodDirs {
            data: dir.path().join("data"),
            run: dir.path().join("run"),
            logs: dir.path().join("logs"),
        };
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "uid": "u"},
            "spec": {
                "volumes": [
                    {"name": "v", "emptyDir": {"sizeLimit": "64Ki"}},
                    {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Ki"}},
                    {"name": "free", "emptyDir": {}},
                    {"name": "claim", "persistentVolumeClaim": {"claimName": "data"}},
                ],
                "containers": [{"name": "c", "resources": {"limits": {"ephemeral-storage": "64Ki"}}}, {"name": "d"}],
            }
        }))
        .expect("pod");
        let limits = limits(&dirs, &pod);
        assert_eq!(limits.len(), 3);
        assert_eq!(exceeded(&limits), None);
        let volume = dirs.data.join("volumes/v/below");
        let layer = dirs.data.join("containers/c/0/upper");
        let log = dirs.logs.join("c");
        for dir in [&volume, &layer, &log] {
            fs::create_dir_all(dir).expect("directory");
        }
        assert_eq!(exceeded(&limits), None);
        let half = vec![b'x'; 40 << 10];
        fs::write(layer.join("file"), &half).expect("write");
        fs::hard_link(layer.join("file"), layer.join("link")).expect("link");
        assert_eq!(exceeded(&limits[..2]), None);
        let claim = dirs.data.join("volumes/claim");
        fs::create_dir(&claim).expect("directory");
        let before = on_disk(&dirs, &pod);
        fs::write(claim.join("file"), &half).expect("write");
        assert_eq!(on_disk(&dirs, &pod), before);
        fs::write(volume.join("file"), &half).expect("write");
        assert_eq!(
            exceeded(&limits).as_deref(),
            Some("Pod ephemeral local storage usage exceeds the total limit of containers 64Ki. ")
        );
        fs::write(log.join("0.log"), &half).expect("write");
        assert_eq!(
            exceeded(&limits).as_deref(),
            Some("Container c exceeded its local ephemeral storage limit \"64Ki\". ")
        );
        fs::write(volume.join("file"), vec![b'x'; 80 << 10]).expect("write");
        assert_eq!(
            exceeded(&limits).as_deref(),
            Some("Usage of EmptyDir volume \"v\" exceeds the limit \"64Ki\". ")
        );
    }
}
