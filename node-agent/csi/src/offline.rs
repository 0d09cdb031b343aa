//! The teardown by `skiff down`, without an agent or the API. Steps that cannot be undone stay in the
//! records, for the next agent.
//!
//! Each function takes the agent's data directory, and must run in the agent's mount namespace.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use futures::future::join_all;
use rustix::mount::{UnmountFlags, unmount};
use skiff_host_paths::HostPaths;
use skiff_tasks::offload::on_host_path;
use tracing::warn;

use crate::{
    context::SHUTDOWN_TIMEOUT,
    error::Error,
    layout::{is_mounted, prune_pod},
    record::Record,
};

/// Returns the UIDs of the pods with CSI volumes. Blocks.
pub fn pods(data_dir: &Path) -> BTreeSet<String> {
    let targets = Record::all(data_dir)
        .0
        .into_iter()
        .flat_map(|record| record.targets);
    targets.map(|target| target.pod).collect()
}

/// Has the drivers unpublish the volumes of the `stopped` pods, and unstage those without a pod. Takes at
/// most ten seconds.
pub async fn release(data_dir: &Path, stopped: &BTreeSet<String>) {
    let release = async |mut record: Record| {
        let client = record.client();
        let released = tokio::time::timeout(SHUTDOWN_TIMEOUT, async {
            for target in record
                .targets
                .clone()
                .iter()
                .filter(|target| stopped.contains(&target.pod))
            {
                record.unpublish(&client, target).await?;
            }
            record.unstage(&client).await
        });
        if let Err(error) = released.await.unwrap_or(Err(Error::Shutdown)) {
            error.log("leaving a CSI volume to the next start");
        }
    };
    join_all(Record::all(data_dir).0.into_iter().map(release)).await;
    for pod in stopped {
        prune_pod(&HostPaths::new(data_dir).kubelet(), pod);
    }
}

/// Detaches the mounts that drivers have left. Takes at most ten seconds, but a hung filesystem keeps a
/// blocking thread.
pub async fn unmount_all(data_dir: &Path) {
    let unmount = async |path: PathBuf| {
        if let Err(error) = on_host_path("", &path.clone(), move || detach(&path, 2)).await {
            warn!(%error, "failed to unmount a CSI volume");
        }
    };
    join_all(paths(data_dir).into_iter().map(unmount)).await;
}

/// Returns the staging and publish paths that hold a mount or files. Blocks.
pub fn remains(data_dir: &Path) -> Vec<PathBuf> {
    let mut paths = paths(data_dir);
    paths.retain(|path| is_mounted(path) || entries(path).next().is_some());
    paths
}

fn paths(data_dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for record in Record::all(data_dir).0 {
        let targets = record.targets.iter().map(|target| record.place(target));
        paths.extend(
            targets
                .chain(record.staging_place())
                .map(|place| place.for_agent()),
        );
    }
    paths
}

/// Lists a directory. A symlink is not followed and has no entries.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = (!dir.is_symlink()).then(|| fs::read_dir(dir).ok()).flatten();
    entries.into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Detaches the mounts at `path` and up to `depth` levels below, where some drivers stage.
fn detach(path: &Path, depth: u32) {
    while unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
    if depth > 0 && !is_mounted(path) {
        entries(path).for_each(|entry| detach(&entry, depth - 1));
    }
}
