//! Tears down the volumes of a pod, and deletes its directories.

use std::{
    io,
    path::{Path, PathBuf},
};

use skiff_pod_spec::{
    NodeDirs, PodDirs,
    dirs::{SCRATCH, SHM, SUBPATHS},
};
use skiff_sys::tree;
use skiff_tasks::offload::{blocking, on_path};

use crate::{
    error::Error,
    exposed,
    fs::{list, unblock, unmount},
    holds,
    plugin::{self, Teardown},
    propagation,
    record::Record,
};

/// Tears down the volumes of a stopped pod, and deletes its data directory. Its logs and its state in the run
/// directory stay. Idempotent.
///
/// # Errors
/// Returns the first error, after trying all volumes. The data directory stays then, and the caller tries
/// again.
pub async fn tear_down(dirs: &PodDirs) -> Result<(), Error> {
    // This waits for a volume update that has begun, which goes on after its task was aborted.
    on_path(&dirs.data, || ()).await;
    let recorded = tear_down_recorded(&dirs.data, &dirs.run).await;
    let run = dirs.run.clone();
    let unmounted = blocking(move || unmount_all(&run)).await.map_err(Error::Remove);
    delete(&dirs.data, recorded).await.and(unmounted)?;
    // The volumes are hidden again, because one can be shown as long as the pod's data directory exists.
    exposed::hide(&dirs.data).await.map_err(Error::Remove)
}

/// Tears down the volumes in these data, run or log directories of pods, and deletes the directories.
/// Idempotent. Mounts that the agent did not make stay, with their contents.
///
/// # Errors
/// Returns the first error, after trying all directories.
pub async fn remove(node: &NodeDirs, dirs: &[PathBuf]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for dir in dirs {
        outcome = outcome.and(remove_one(node, dir).await);
    }
    outcome
}

/// Tears down the volumes in these data directories of stopped pods, and deletes all but the volumes on disk,
/// such as an `emptyDir`. The pods get those back when they run again. Idempotent.
///
/// # Errors
/// Returns the first error, after trying all directories.
pub async fn set_aside(node: &NodeDirs, dirs: &[PathBuf]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for dir in dirs {
        outcome = outcome.and(set_aside_one(node, dir).await);
    }
    outcome
}

async fn set_aside_one(node: &NodeDirs, dir: &Path) -> Result<(), Error> {
    let run_dir = node.run.join("pods").join(dir.file_name().unwrap_or_default());
    let recorded = tear_down_recorded(dir, &run_dir).await;
    let dir = dir.to_owned();
    unblock(move || {
        let unmounted = unmount_all(&dir).map_err(Error::Remove);
        recorded.and(unmounted)?;
        let mut rest = list(&dir).map_err(Error::Remove)?;
        rest.retain(|path| !path.ends_with(SCRATCH));
        rest.iter().try_for_each(tree::remove).map_err(Error::Remove)
    })
    .await
}

async fn remove_one(node: &NodeDirs, dir: &Path) -> Result<(), Error> {
    let recorded = match dir.strip_prefix(node.data.join("pods")) {
        Ok(uid) => tear_down_recorded(dir, &node.run.join("pods").join(uid)).await,
        Err(_) => Ok(()),
    };
    delete(dir, recorded).await?;
    if dir.starts_with(node.data.join("pods")) {
        exposed::hide(dir).await.map_err(Error::Remove)?;
    }
    Ok(())
}

/// Has the plugins tear down the recorded volumes of a pod. Returns the first error after trying all.
async fn tear_down_recorded(data_dir: &Path, run_dir: &Path) -> Result<(), Error> {
    let dir = data_dir.to_owned();
    // Sub-paths are unmounted first, because each keeps its volume in use.
    let (unmounted, records) = unblock(move || {
        let released = propagation::release(&propagation::holders(&dir), "");
        let unmounted = unmount_entries(&dir.join(SUBPATHS));
        (unmounted.and(released), Record::all(&dir))
    })
    .await;
    let mut outcome = unmounted
        .and(exposed::hide(data_dir).await)
        .map_err(Error::Remove);
    for (name, record) in records {
        let torn_down = match record {
            Ok(record) => {
                plugin::tear_down(&Teardown {
                    data_dir,
                    run_dir,
                    name: &name,
                    record: &record,
                })
                .await
            }
            Err(error) => Err(error),
        };
        outcome = outcome.and(torn_down);
    }
    outcome
}

/// Unmounts what is left in a directory of a pod. Deletes the directory if that and the teardown of the
/// `recorded` volumes succeeded.
async fn delete(dir: &Path, recorded: Result<(), Error>) -> Result<(), Error> {
    let dir = dir.to_owned();
    unblock(move || {
        let unmounted = unmount_all(&dir).map_err(Error::Remove);
        recorded.and(unmounted)?;
        skiff_host_paths::log_links::remove(&dir, &dir);
        tree::remove(&dir).map_err(Error::Remove)
    })
    .await
}

/// Undoes all that has no record in a pod's data or run directory: sub-paths, `/dev/shm`, projected volumes,
/// and volumes whose record could not be written. Returns the first error after trying all. Blocks.
pub(crate) fn unmount_all(dir: &Path) -> io::Result<()> {
    unmount_entries(&dir.join(SUBPATHS))
        .and(unmount(&dir.join(SHM)))
        .and(unmount_entries(&dir.join(SCRATCH)))
        .and(holds::release_all(dir))
}

/// Unmounts the entries of a directory. Returns the first error after trying all. Blocks.
fn unmount_entries(dir: &Path) -> io::Result<()> {
    let results: Vec<_> = list(dir)?.iter().map(|path| unmount(path)).collect();
    results.into_iter().collect()
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use nix::mount::{MsFlags, mount};
    use rustix::{
        mount::mount_bind,
        thread::{CapabilitySet, CapabilitySets},
    };

    use super::*;

    /// Gives the calling thread a private mount namespace, or reports the test as skipped.
    pub fn enter_mount_namespace() -> bool {
        if !nix::unistd::geteuid().is_root() {
            skiff_test_skip::unmet("mounting needs root");
            return false;
        }
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        true
    }

    /// Runs `work` without `CAP_SYS_ADMIN`, so that every unmount fails.
    pub fn unable_to_unmount<T>(work: impl FnOnce() -> T) -> T {
        let before = rustix::thread::capabilities(None).unwrap();
        let effective = before.effective - CapabilitySet::SYS_ADMIN;
        rustix::thread::set_capabilities(None, CapabilitySets { effective, ..before }).unwrap();
        let result = work();
        rustix::thread::set_capabilities(None, before).unwrap();
        result
    }

    /// Runs [`super::remove`] for the node in `root`. Its blocking threads inherit the caller's mount
    /// namespace and capabilities.
    pub fn remove_in(root: &Path, dirs: &[PathBuf]) -> Result<(), Error> {
        let node = NodeDirs {
            data: root.join("data"),
            run: root.join("run"),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        runtime.unwrap().block_on(super::remove(&node, dirs))
    }

    /// Like [`remove_in`], for directories without records.
    pub fn remove(dirs: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
        let dirs: Vec<_> = dirs.into_iter().map(|dir| dir.as_ref().to_owned()).collect();
        remove_in(Path::new("/nonexistent"), &dirs).map_err(|error| match error {
            Error::Remove(error) => error,
            other => panic!("{other}"),
        })
    }

    /// A directory with `host/file`, where `host` is bound at `target`.
    fn bound_at(target: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let host = dir.path().join("host");
        let target = dir.path().join(target);
        fs::create_dir(&host).unwrap();
        fs::write(host.join("file"), "data").unwrap();
        fs::create_dir_all(&target).unwrap();
        mount_bind(host, target).unwrap();
        dir
    }

    #[test]
    fn stacked_mounts_are_all_detached_before_the_delete() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = bound_at("pod/subpaths/main-0");
        let at = |name: &str| dir.path().join(name);
        mount_bind(at("host"), at("pod/subpaths/main-0")).unwrap();
        remove([at("pod")]).unwrap();
        assert!(!at("pod").exists() && at("host/file").exists());
    }

    #[test]
    fn a_failed_unmount_is_reported_and_loses_no_data() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = bound_at("pod/subpaths/main-0");
        let at = |name: &str| dir.path().join(name);
        let error = unable_to_unmount(|| remove([at("pod")])).unwrap_err();
        let expected = format!("unmount {:?}", at("pod/subpaths/main-0"));
        assert!(error.to_string().contains(&expected), "{error}");
        assert!(at("host/file").exists());
        remove([at("pod")]).unwrap();
        assert!(!at("pod").exists() && at("host/file").exists());
    }

    #[test]
    fn a_foreign_mount_stays_and_does_not_hold_up_other_pods() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = bound_at("pod/volumes/scratch/below");
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("other")).unwrap();
        let error = remove([at("pod"), at("other")]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy, "{error}");
        assert!(at("pod/volumes/scratch/below/file").exists() && !at("other").exists());
        unmount(&at("pod/volumes/scratch/below")).unwrap();
    }

    #[test]
    fn a_record_releases_the_hold_that_it_names_and_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        for hold in ["run/pods/a/holds/pv", "run/pods/b/holds/pv"] {
            fs::create_dir_all(at(hold)).unwrap();
        }
        let pod = at("data/pods/a");
        Record::new("claim", Some("pv")).save(&pod, "data").unwrap();
        Record::new("claim", Some("../../b"))
            .save(&pod, "corrupt")
            .unwrap();

        remove_in(root.path(), std::slice::from_ref(&pod)).unwrap();

        assert!(!pod.exists() && !at("run/pods/a/holds/pv").exists());
        assert!(at("run/pods/b/holds/pv").exists());
    }

    #[tokio::test]
    async fn a_pod_that_is_set_aside_keeps_only_its_volumes_on_disk() {
        let root = tempfile::tempdir().unwrap();
        let node = NodeDirs {
            data: root.path().join("data"),
            run: root.path().join("run"),
        };
        let pods = [node.data.join("pods/a")];
        for dir in ["volumes/cache", "containers/main/0/upper"] {
            fs::create_dir_all(pods[0].join(dir)).unwrap();
            fs::write(pods[0].join(dir).join("file"), "data").unwrap();
        }
        Record::new("emptyDir", None).save(&pods[0], "cache").unwrap();

        set_aside(&node, &pods).await.unwrap();

        assert_eq!(list(&pods[0]).unwrap(), [pods[0].join(SCRATCH)]);
        assert!(pods[0].join("volumes/cache/file").exists());
        super::remove(&node, &pods).await.unwrap();
        assert!(!pods[0].exists());
    }

    #[test]
    fn a_volume_that_cannot_be_torn_down_keeps_its_pod_directory_and_no_other() {
        for record in [r#"{"version":1,"plugin":"future"}"#, r#"{"version":2}"#] {
            let root = tempfile::tempdir().unwrap();
            let pods = ["data/pods/a", "data/pods/b"].map(|name| root.path().join(name));
            for pod in &pods {
                Record::new("emptyDir", None).save(pod, "scratch").unwrap();
            }
            fs::write(pods[0].join("records/new.json"), record).unwrap();
            let hold = root.path().join("run/pods/a/holds/pv");
            fs::create_dir_all(&hold).unwrap();
            Record::new("claim", Some("pv")).save(&pods[0], "other").unwrap();

            let error = remove_in(root.path(), &pods).unwrap_err();

            assert!(
                matches!(error, Error::UnknownPlugin { .. } | Error::NewerRecord(_)),
                "{error}"
            );
            assert!(error.to_string().contains("records/new.json"), "{error}");
            assert!(pods[0].join("records/new.json").exists() && !pods[1].exists());
            assert!(!hold.exists(), "the pod's other volumes are torn down");
        }
    }
}
