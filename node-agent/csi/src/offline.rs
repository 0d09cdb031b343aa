//! The teardown by `skiff down`, without an agent or the API. Steps that cannot be undone stay in the
//! records, for the next agent.
//!
//! Each function takes the agent's data directory, and must run in the agent's mount namespace.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use futures::future::join_all;
use rustix::mount::{UnmountFlags, unmount};
use skiff_host_paths::HostPaths;
use skiff_support::absence::list;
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
            let _span = tracing::info_span!("csi_release", record.driver, record.handle).entered();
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
    let unmount = async |path: PathBuf| match on_host_path("", &path.clone(), move || detach(&path, 2)).await
    {
        Ok(Ok(())) => {}
        Ok(Err(error)) => error.log("failed to unmount a CSI volume"),
        Err(error) => warn!(%error, "failed to unmount a CSI volume"),
    };
    join_all(paths(&Record::all(data_dir).0).into_iter().map(unmount)).await;
}

/// Returns the staging and publish paths that hold a mount or files, or that cannot be inspected. Also
/// returns the records that cannot be read, because their paths are unknown. Blocks.
pub fn remains(data_dir: &Path) -> Vec<PathBuf> {
    let (records, mut remains) = Record::all(data_dir);
    for path in paths(&records) {
        match is_vacant(&path) {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => error.log("failed to inspect the path of a CSI volume"),
        }
        remains.push(path);
    }
    remains
}

/// Returns whether `path` holds neither a mount nor files.
fn is_vacant(path: &Path) -> Result<bool, Error> {
    Ok(!is_mounted(path)? && entries(path)?.is_empty())
}

fn paths(records: &[Record]) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for record in records {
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
fn entries(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    if dir.is_symlink() {
        return Ok(Vec::new());
    }
    list(dir).map_err(Error::io("list", dir))
}

/// Detaches the mounts at `path` and up to `depth` levels below, where some drivers stage. Returns the first
/// error after trying all entries.
fn detach(path: &Path, depth: u32) -> Result<(), Error> {
    // The last call fails because nothing is mounted any more. `remains` reports a mount that stays.
    while unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
    let mut outcome = Ok(());
    if depth > 0 && !is_mounted(path)? {
        for entry in entries(path)? {
            outcome = outcome.and(detach(&entry, depth - 1));
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;
    use crate::record::{self, Staging};

    #[tokio::test]
    async fn a_path_or_record_that_cannot_be_read_counts_as_remains() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path();
        let mut record = Record::new(data_dir, "d", "h");
        let stage = |record: &mut Record| record.staging = Some(Staging::Filesystem);
        record.update(stage).await.unwrap();
        assert!(remains(data_dir).is_empty());

        let staging = record.staging_place().unwrap().for_agent();
        let parent = staging.parent().unwrap();
        fs::create_dir_all(parent.parent().unwrap()).unwrap();
        symlink(parent, parent).unwrap();
        assert_eq!(remains(data_dir), [staging]);

        let file = record::path(data_dir, &record::unique_name("d", "h"));
        fs::write(&file, "{").unwrap();
        assert_eq!(remains(data_dir), [file]);

        let records = data_dir.join("csi");
        fs::rename(&records, data_dir.join("moved")).unwrap();
        symlink(&records, &records).unwrap();
        assert_eq!(remains(data_dir), [records]);
    }
}
