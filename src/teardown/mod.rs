//! Locks and removes the data of a stopped node.

mod consent;
mod policies;

use std::{fs::File, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use skiff_sys::mount_table;

pub use self::{
    consent::{Consent, PurgeArgs},
    policies::Policies,
};
use crate::{
    node::volumes,
    output::say,
    paths::{IN_DATA, Paths, if_present, named, remove},
    process,
};

/// Locks the data directory of a node whose recorded processes have exited. Fails if other processes or pods
/// use it from another run directory.
pub fn lock_stopped(paths: &Paths) -> Result<Vec<File>> {
    let locks = lock_data_dir(paths, Duration::from_secs(1))?;
    check_no_stray_pod(paths)?;
    Ok(locks)
}

/// Removes the data of a stopped node, from within its pods' user namespace. Lists the data that it keeps,
/// and returns whether there is any.
pub fn purge(paths: &Paths, consent: &Consent, policies: &Policies, skiff: &str) -> Result<bool> {
    let linked = linked_dirs(paths);
    let purged = consent.purge(&volumes::store(paths), policies, skiff);
    let keeps_volumes = purged.context("remove the node's data")?;
    let rest: Vec<_> = IN_DATA.iter().copied().filter(|name| *name != "agent").collect();
    named::remove_if_empty(&paths.data);
    remove(&paths.data, &rest)?;
    for (name, target) in &linked {
        say!("kept {}, because `{name}` was a link to it", target.display());
    }
    Ok(keeps_volumes || !linked.is_empty())
}

/// Returns the entries of the data directory that are links to directories, with their targets. A purge
/// follows no link.
fn linked_dirs(paths: &Paths) -> Vec<(&'static str, PathBuf)> {
    let target = |name: &&'static str| {
        let path = paths.data.join(name);
        if !path.is_symlink() || !path.is_dir() {
            return None;
        }
        Some((*name, path.canonicalize().ok()?))
    };
    IN_DATA.iter().filter_map(target).collect()
}

/// Fails if no agent has used the run directory, and yet a process has the files of one of the node's pods
/// mounted.
fn check_no_stray_pod(paths: &Paths) -> Result<()> {
    // If the lock file cannot be inspected, the search for processes decides.
    if paths.run.join("agent/lock").exists() {
        return Ok(());
    }
    let pods = paths.started_pods()?;
    if pods.is_empty() {
        return Ok(());
    }
    let pods: Vec<_> = pods
        .iter()
        .map(|pod| format!("/pods/{}/", pod.display()))
        .collect();
    let user = mount_table::find_process(|mount| pods.iter().any(|pod| mount.mentions(pod)))
        .context("look for processes of this node's pods")?;
    if let Some(pid) = user {
        bail!(
            "process {pid} belongs to a pod of this node that is not in the run directory {}: pass the --run-dir that the node was \
             started with. If that directory is lost, end the pods' processes or reboot",
            paths.run.display()
        );
    }
    Ok(())
}

/// Locks the data directory. Fails if it is in use by a server or an agent that the run directory does not
/// record.
fn lock_data_dir(paths: &Paths, timeout: Duration) -> Result<Vec<File>> {
    let mut held = Vec::new();
    for path in [paths.server_lock(), paths.forwarder()] {
        let Some(file) = if_present(File::open(&path)).with_context(|| format!("open {path:?}"))? else {
            continue;
        };
        let lock = process::lock(file, timeout).with_context(|| format!("lock {path:?}"))?;
        ensure!(
            lock.is_some(),
            "{} is in use by a server or agent whose run directory is not {}: pass the --run-dir that it was started with",
            paths.data.display(),
            paths.run.display()
        );
        held.extend(lock);
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_that_somebody_works_on_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        assert!(lock_data_dir(&paths, Duration::ZERO).unwrap().is_empty());
        for path in [paths.server_lock(), paths.forwarder()] {
            let held = File::create(path).unwrap();
            held.lock().unwrap();
            let error = lock_data_dir(&paths, Duration::ZERO).unwrap_err().to_string();
            assert!(error.contains("--run-dir"), "{error}");
        }
        assert_eq!(lock_data_dir(&paths, Duration::ZERO).unwrap().len(), 2);
    }

    #[test]
    fn a_purge_admits_that_it_keeps_a_store_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"), dir.path().join("run"));
        let disk = dir.path().join("disk");
        std::fs::create_dir(&disk).unwrap();
        for has_link in [false, true] {
            std::fs::create_dir(&paths.data).unwrap();
            if has_link {
                std::os::unix::fs::symlink(&disk, paths.data.join("store")).unwrap();
            }
            let keeps_data = purge(&paths, &Consent::All, &Policies::Elsewhere, "skiff").unwrap();
            assert_eq!(keeps_data, has_link);
            assert!(disk.exists() && !paths.data.exists());
        }
    }

    #[test]
    fn a_lock_that_cannot_be_opened_may_be_held() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        std::os::unix::fs::symlink(paths.server_lock(), paths.server_lock()).unwrap();
        assert!(lock_data_dir(&paths, Duration::ZERO).is_err());
    }
}
