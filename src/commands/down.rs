//! `skiff down`: stops everything and leaves nothing behind.

use std::{
    fs::{self, File},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use skiff_node_agent::Stopping;

use crate::{
    cli::DownArgs,
    cluster::{self, FixedSettings},
    commands::{
        install,
        purge::{Consent, Policies},
        volume,
    },
    local_nodes,
    monitor::{self, process},
    paths::{IN_DATA, IN_RUN, Paths, check_own, named, remove},
};

/// Stops the processes, then removes their pods, mounts, namespaces, cgroups and files.
pub fn run(paths: &Paths, args: &DownArgs) -> Result<()> {
    // Services without their data would start a new cluster at the next boot.
    match args.purge {
        true => stop(paths, args, Services::Remove),
        false => stop(paths, args, Services::Keep),
    }
}

/// Whether the systemd units of `skiff install` stay installed.
#[derive(PartialEq)]
pub enum Services {
    Keep,
    Remove,
}

/// Stops everything as [`run`] does, and keeps or removes the services.
pub fn stop(paths: &Paths, args: &DownArgs, services: Services) -> Result<()> {
    check_own(&paths.run, IN_RUN)?;
    check_own(&paths.data, IN_DATA)?;
    let volumes = paths.data.join("agent/volumes");
    ensure!(
        !paths.is_data_in_run_dir() || !volumes.exists(),
        "{volumes:?} would be deleted with the run directory: move it away, and back after `down`. Then use a separate --run-dir"
    );
    let nodes_lock = match local_nodes::Layout::exists(&paths.data) {
        true => Some(local_nodes::lock(paths)?),
        false => None,
    };
    let policies = Policies::ask(paths);
    let consent = Consent::obtain(paths, args, &policies)?;
    let other_nodes = local_nodes::Purge::prepare(paths, args, &policies)?;
    paths.secure_run_dir()?;
    if nodes_lock.is_some() {
        local_nodes::stop::down(paths)?;
    }
    install::stop(paths)?;
    // The monitor stops first, or it would restart the others. Each process in turn gets time to drain.
    for role in ["monitor", "agent", "server"] {
        for process in process::running(&paths.run, role) {
            process.end(monitor::STOP_TIMEOUT);
        }
    }
    monitor::retired::end_all(&paths.run, "agent");
    let _locks = lock_stopped(paths)?;
    // Before `clean`, after which a rootless process is UID 0 and would look for root's units and directories.
    if services == Services::Remove {
        install::remove(paths)?;
    }
    if args.purge
        && let Err(error) = crate::kubeconfig::remove_merged(paths)
    {
        eprintln!("skiff: warning: {error:#}");
    }
    let (skiff, start) = (paths.command(), install::start_command(paths));
    // A corrupt `cluster.json` must not prevent stopping pods; nothing here writes it.
    let fixed = FixedSettings::read(&paths.data)
        .ok()
        .flatten()
        .unwrap_or_default();
    let config = cluster::agent_config(paths, &Default::default(), &fixed);
    let stopping = if args.purge {
        Stopping::Immediate
    } else {
        Stopping::Graceful
    };
    // The process must still be single-threaded: `clean` enters the agent's namespaces, where files of other UIDs can be removed.
    skiff_node_agent::clean(&config, stopping).context("clean up after the pods")?;
    remove(&paths.run, IN_RUN)?;
    record_policies(paths, &policies);
    let others_keep_volumes = other_nodes.finish(paths, &policies)?;
    if let Some(consent) = consent {
        let keeps_volumes = purge(paths, &consent, &skiff)? || others_keep_volumes;
        let exception = if keeps_volumes {
            " except for those volumes"
        } else {
            ""
        };
        crate::output::say!("skiff is down, its data is removed{exception}");
    } else {
        crate::output::say!(
            "skiff is down; its data stays in {} (`{skiff} down --purge` removes it)",
            paths.data.display()
        );
    }
    if let Some(start) = start {
        crate::output::say!("The services start again at boot, or with `{start}`.");
    }
    Ok(())
}

/// Locks the data directory of a node whose recorded processes have exited. Fails if other processes or pods use it from another run
/// directory.
pub fn lock_stopped(paths: &Paths) -> Result<Vec<File>> {
    let locks = lock_data_dir(paths, Duration::from_secs(1))?;
    check_no_stray_pod(paths)?;
    Ok(locks)
}

/// Records the reclaim policies with a node's volumes, and only warns of a failure.
pub fn record_policies(paths: &Paths, policies: &Policies) {
    if let Err(error) = policies.record(&volume::store(paths)) {
        eprintln!("skiff: warning: failed to record a volume's reclaim policy: {error:#}");
    }
}

/// Removes the data of a stopped node, from within its pods' user namespace. Returns whether volumes are kept.
pub fn purge(paths: &Paths, consent: &Consent, skiff: &str) -> Result<bool> {
    let purged = consent.purge(&volume::store(paths), skiff);
    let keeps_volumes = purged.context("remove the node's data")?;
    let rest: Vec<_> = IN_DATA.iter().copied().filter(|name| *name != "agent").collect();
    named::remove_if_empty(&paths.data);
    remove(&paths.data, &rest)?;
    Ok(keeps_volumes)
}

/// Fails if no agent has used the run directory, and yet a process has the files of one of the node's pods mounted.
fn check_no_stray_pod(paths: &Paths) -> Result<()> {
    let names = |dir: &std::path::Path| -> Vec<String> {
        crate::paths::entries(dir)
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    };
    let pods = names(&paths.data.join("agent/pods"));
    if pods.is_empty() || paths.run.join("agent/lock").exists() {
        return Ok(());
    }
    let pods: Vec<_> = pods.iter().map(|uid| format!("/pods/{uid}/")).collect();
    for pid in names("/proc".as_ref())
        .iter()
        .filter(|name| name.parse::<u32>().is_ok())
    {
        let mounts = fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        let mounts = String::from_utf8_lossy(&mounts);
        ensure!(
            !pods.iter().any(|pod| mounts.contains(pod)),
            "process {pid} belongs to a pod of this node that is not in the run directory {}: pass the --run-dir that the node was \
             started with. If that directory is lost, end the pods' processes or reboot",
            paths.run.display()
        );
    }
    Ok(())
}

/// Locks the data directory. Fails if it is in use by a server or an agent that the run directory does not record.
fn lock_data_dir(paths: &Paths, timeout: Duration) -> Result<Vec<File>> {
    let mut held = Vec::new();
    for path in [paths.server_lock(), paths.forwarder()] {
        let Ok(file) = File::open(&path) else { continue };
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
}
