//! Locks and removes the data of a stopped node.

mod consent;

use std::{fs::File, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use skiff_sys::mount_table;

pub use self::consent::{Consent, Policies, PurgeArgs};
use crate::{
    node::volumes,
    paths::{IN_DATA, Paths, if_present, list, named, remove},
    process,
};

/// Locks the data directory of a node whose recorded processes have exited. Fails if other processes or pods
/// use it from another run directory.
pub fn lock_stopped(paths: &Paths) -> Result<Vec<File>> {
    let locks = lock_data_dir(paths, Duration::from_secs(1))?;
    check_no_stray_pod(paths)?;
    Ok(locks)
}

/// Records the reclaim policies with a node's volumes, and only warns of a failure.
pub fn record_policies(paths: &Paths, policies: &Policies) {
    if let Err(error) = policies.record(&volumes::store(paths)) {
        eprintln!("skiff: warning: failed to record a volume's reclaim policy: {error:#}");
    }
}

/// Removes the data of a stopped node, from within its pods' user namespace. Returns whether volumes are
/// kept.
pub fn purge(paths: &Paths, consent: &Consent, skiff: &str) -> Result<bool> {
    let purged = consent.purge(&volumes::store(paths), skiff);
    let keeps_volumes = purged.context("remove the node's data")?;
    let rest: Vec<_> = IN_DATA.iter().copied().filter(|name| *name != "agent").collect();
    named::remove_if_empty(&paths.data);
    remove(&paths.data, &rest)?;
    Ok(keeps_volumes)
}

/// Fails if no agent has used the run directory, and yet a process has the files of one of the node's pods
/// mounted.
fn check_no_stray_pod(paths: &Paths) -> Result<()> {
    // If the lock file cannot be inspected, the search for processes decides.
    if paths.run.join("agent/lock").exists() {
        return Ok(());
    }
    let pods = list(&paths.data.join("agent/pods"))?;
    if pods.is_empty() {
        return Ok(());
    }
    let pods: Vec<_> = pods
        .iter()
        .map(|pod| format!("/pods/{}/", pod.file_name().display()))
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
    fn a_lock_that_cannot_be_opened_may_be_held() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        std::os::unix::fs::symlink(paths.server_lock(), paths.server_lock()).unwrap();
        assert!(lock_data_dir(&paths, Duration::ZERO).is_err());
    }
}
