//! Measures the ephemeral storage of a pod: writable layers, logs and emptyDir volumes. Persistent and hostPath volumes do not count.
//! A pod that exceeds a `sizeLimit` or an `ephemeral-storage` limit is evicted.
//! Source: Kubernetes, "Local ephemeral storage".

use std::{
    collections::HashSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use tokio::{sync::mpsc, task::AbortHandle};

use super::{
    plugin::SCRATCH,
    walk::{Entry, walk},
};
use crate::{
    agent::Agent,
    container::Places,
    eviction,
    pod::{
        model::{self, Kind},
        worker::Msg,
    },
    quantity,
};

/// Pause between two looks. Source: the kubelet's eviction manager looks every 10 s.
const PERIOD: Duration = Duration::from_secs(10);

/// Something with a limit.
#[derive(Clone, Debug, PartialEq)]
struct Limit {
    /// What is counted.
    paths: Vec<PathBuf>,
    /// Bytes.
    limit: i64,
    /// What is said of a pod that takes more.
    message: String,
}

/// Watches the disk usage of a pod until dropped; `None` when nothing of it has a limit.
pub(crate) fn watch(
    agent: &Agent,
    pod: &Arc<Pod>,
    sender: &mpsc::UnboundedSender<Msg>,
) -> Option<AbortHandle> {
    let limits = limits(&Places::of(&agent.config, pod), pod);
    if limits.is_empty() || eviction::is_critical(pod) {
        return None;
    }
    let sender = sender.clone();
    let task = tokio::spawn(async move {
        loop {
            tokio::time::sleep(PERIOD).await;
            let limits = limits.clone();
            let over = tokio::task::spawn_blocking(move || exceeded(&limits)).await;
            if let Ok(Some(message)) = over {
                let _ = sender.send(Msg::Evicted(message));
                return;
            }
        }
    });
    Some(task.abort_handle())
}

/// Returns the emptyDir volumes on disk, or those in memory, with their names and directories.
fn empty_dirs<'a>(
    places: &'a Places,
    pod: &'a Pod,
    in_memory: bool,
) -> impl Iterator<Item = (&'a str, &'a EmptyDirVolumeSource, PathBuf)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(move |volume| {
        let source = volume.empty_dir.as_ref()?;
        let path = places.data.join(SCRATCH).join(&volume.name);
        ((source.medium.as_deref() == Some("Memory")) == in_memory).then_some((
            volume.name.as_str(),
            source,
            path,
        ))
    })
}

fn disk_paths(places: &Places, pod: &Pod) -> Vec<PathBuf> {
    let volumes = empty_dirs(places, pod, false).map(|(.., path)| path);
    volumes
        .chain([places.data.join("containers"), places.logs.clone()])
        .collect()
}

/// Measures a pod's ephemeral storage. Blocks.
pub(crate) fn on_disk(places: &Places, pod: &Pod) -> Usage {
    Usage::of(disk_paths(places, pod))
}

/// Measures a pod's memory-backed emptyDir volumes and its `/dev/shm`. Blocks.
pub(crate) fn in_memory(places: &Places, pod: &Pod) -> Usage {
    Usage::of(
        empty_dirs(places, pod, true)
            .map(|(.., path)| path)
            .chain([places.shm()]),
    )
}

/// The limits of a pod. In memory the size of the file system is the limit.
fn limits(places: &Places, pod: &Pod) -> Vec<Limit> {
    let volumes = empty_dirs(places, pod, false).filter_map(|(name, source, path)| {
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
    let (mut running, mut init) = (0_i64, 0);
    for (kind, container) in model::containers(pod) {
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
                places.data.join("containers").join(&container.name),
                places.logs.join(&container.name),
            ],
            limit: bytes,
            message: format!(
                "Container {} exceeded its local ephemeral storage limit \"{}\". ",
                container.name, limit.0
            ),
        });
    }
    let total = running.max(init);
    all.extend((total > 0).then(|| Limit {
        paths: disk_paths(places, pod),
        limit: total,
        message: format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {}. ",
            quantity::binary(total.unsigned_abs())
        ),
    }));
    all
}

/// What is said of the first limit that is exceeded.
fn exceeded(limits: &[Limit]) -> Option<String> {
    let over = limits
        .iter()
        .find(|limit| Usage::of(&limit.paths).bytes > limit.limit.unsigned_abs());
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
    /// Measures the contents of a directory. Hard links count once; unreadable files and mounts below it not at all. Blocks.
    pub(crate) fn of_tree(dir: &Path) -> io::Result<Self> {
        let root = Entry::root(dir)?;
        let (mut usage, mut linked) = (Self::default(), HashSet::new());
        for Entry { stat, .. } in walk(&root)?.flatten() {
            if stat.st_nlink == 1 || linked.insert(stat.st_ino) {
                usage.bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
                usage.inodes += 1;
            }
        }
        Ok(usage)
    }

    /// Adds up the directories that exist. Blocks.
    pub(crate) fn of(dirs: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let each = dirs
            .into_iter()
            .filter_map(|dir| Self::of_tree(dir.as_ref()).ok());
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
        let places = Places {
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
        let limits = limits(&places, &pod);
        assert_eq!(limits.len(), 3);
        assert_eq!(exceeded(&limits), None);
        let volume = places.data.join("volumes/v/below");
        let layer = places.data.join("containers/c/0/upper");
        let log = places.logs.join("c");
        for dir in [&volume, &layer, &log] {
            fs::create_dir_all(dir).expect("directory");
        }
        assert_eq!(exceeded(&limits), None);
        let half = vec![b'x'; 40 << 10];
        fs::write(layer.join("file"), &half).expect("write");
        fs::hard_link(layer.join("file"), layer.join("link")).expect("link");
        assert_eq!(exceeded(&limits[..2]), None);
        let claim = places.data.join("volumes/claim");
        fs::create_dir(&claim).expect("directory");
        let before = on_disk(&places, &pod);
        fs::write(claim.join("file"), &half).expect("write");
        assert_eq!(on_disk(&places, &pod), before);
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
