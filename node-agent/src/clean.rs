//! `skiff down`: stops all pods of a node whose agent is not running, and removes what a reboot would.
//! Idempotent, and safe at any time.

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use anyhow::Context as _;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Volume};
use skiff_pod::{offline, saved, supervisors};
use skiff_pod_spec::pod;
use skiff_runtime::supervisor;
use skiff_sys::mount_point::is_mount_point;
use skiff_volume::{self as volume, entries};
use tracing::warn;

use crate::{Config, enter, node::shutdown::is_plugin};

/// The longest grace period of most pods. It is short, because a user waits, also for containers that ignore
/// their signal.
const SHORT_GRACE: Duration = Duration::from_secs(10);
/// The longest grace period of a pod that may have data to save. A host's shutdown allows about as long.
const LONG_GRACE: Duration = Duration::from_secs(90);

/// How [`clean`] stops the pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopping {
    /// The containers get their stop signals first. The logs and `emptyDir` volumes stay.
    Graceful,
    /// The containers are killed at once, as by a power cut. The logs and `emptyDir` volumes stay.
    Immediate,
    /// The pods never run again, so all their files are deleted. Only those whose volumes may outlive the
    /// node get their stop signals first.
    Final,
}

impl Stopping {
    /// Returns the longest time that a pod gets to end by itself; `None` if it is killed at once.
    fn grace_limit(self, pod: &Pod) -> Option<Duration> {
        match (self, pod::volumes(pod).any(is_persistent)) {
            (Self::Graceful, true) => Some(LONG_GRACE),
            (Self::Graceful, false) | (Self::Final, true) => Some(SHORT_GRACE),
            (Self::Immediate, _) | (Self::Final, false) => None,
        }
    }
}

/// Whether a volume's data lives outside its pod's directory.
fn is_persistent(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.host_path.is_some()
        || volume.nfs.is_some()
}

/// Stops all pods of a node whose agent is not running and removes every mount, process, cgroup and namespace
/// they left (`skiff down`). Must be called before any thread is started.
pub fn clean(config: &Config, stopping: Stopping) -> anyhow::Result<()> {
    let exists = |dir: &Path| dir.try_exists().with_context(|| format!("inspect {dir:?}"));
    if !exists(&config.run_dir)? && !exists(&config.data_dir)? {
        return Ok(());
    }
    for dir in supervisors::pod_dirs(&config.run_dir)? {
        // Only the newer version knows what its pods leave behind, and a pod whose file cannot be read may be
        // running. A corrupt file, by contrast, must not prevent the cleanup.
        if let Err(error) = supervisor::check(&dir)
            && error.kind() != io::ErrorKind::InvalidData
        {
            return Err(error.into());
        }
    }
    let paths = skiff_host_paths::HostPaths::new(&config.data_dir);
    let mounts_of_host = paths.mounts()?;
    // Directories written by users of pods can only be removed from inside their user namespace.
    let entered = enter::enter(&config.run_dir).context("enter the pods' namespaces")?;
    // CSI drivers end last, because they have to release the volumes of the others.
    let (plugins, ordinary): (Vec<_>, Vec<_>) = saved::load_readable(&config.run_dir)?
        .into_iter()
        .partition(|one| is_plugin(&one.pod));
    terminate(config, &ordinary, stopping)?;
    unpublish(config)?;
    terminate(config, &plugins, stopping)?;
    let mut first = None;
    let mut may_be_running = false;
    for dir in supervisors::pod_dirs(&config.run_dir)? {
        if let Err(error) = supervisors::stop(&dir) {
            warn!(?dir, %error, "failed to stop a pod");
            may_be_running |= !matches!(supervisors::pid(&dir), Ok(None));
            first
                .get_or_insert_with(|| anyhow::Error::new(error).context(format!("stop the pod in {dir:?}")));
        }
    }
    // A pod that may still run keeps its files, and the state by which the next attempt finds it.
    if let Some(error) = first.take_if(|_| may_be_running) {
        return Err(error);
    }
    crate::machine::stop(&config.run_dir)?;
    if first.is_none() {
        // A pod may have left peers of the host's mounts here, whose unmounting must not propagate.
        enter::detach_mounts()?;
    }
    let runtime = runtime()?;
    runtime.block_on(skiff_csi::offline::unmount_all(&config.data_dir));
    for mount in paths
        .mounts()?
        .into_iter()
        .filter(|mount| first.is_none() && !mounts_of_host.contains(mount))
    {
        // A failure is ignored here, because a purge reports a mount that stays.
        let _ = runtime.block_on(skiff_tasks::offload::on_host_path(
            "",
            &mount.clone(),
            move || volume::unmount(&mount),
        ));
    }
    // The runtime is shut down without waiting for an unmount that hangs.
    runtime.shutdown_background();
    // The network of one of several nodes ends with its namespace, and this process is in the machine's.
    if config.lan.is_none() {
        block_on(skiff_traffic::destroy_network(&config.traffic(entered)))??;
    }
    let data = &config.data_dir;
    let run = &config.run_dir;
    let mut parents = Vec::new();
    let mut links = None;
    if stopping == Stopping::Final {
        parents.push(data.join("pods"));
        // A kind node may still have a folder of the user mounted there.
        if config.lan.is_none() || !is_mount_point(&data.join("logs"))? {
            parents.push(data.join("logs"));
        }
        links = Some(data.join(skiff_host_paths::log_links::DIR));
    } else {
        // The next agent removes these files and the logs if their pods have been deleted meanwhile.
        block_on(volume::set_aside(&config.dirs(), &entries(&data.join("pods"))))??;
    }
    parents.push(run.join("pods"));
    let pods: Vec<_> = parents.iter().flat_map(|parent| entries(parent)).collect();
    block_on(volume::remove(&config.dirs(), &pods))??;
    volume::unmount(&skiff_pod_network::mount_point(&run.join("network")))?;
    volume::unmount(&skiff_pod_network::stand_in_files(&run.join("network")).0)?;
    let mut rest = [&parents[..], links.as_slice(), &entries(run)[..]].concat();
    // Files last: the lock marks the directory as skiff's for the next attempt.
    rest.sort_by_key(|path| !path.is_dir());
    rest.iter().try_for_each(skiff_sys::tree::remove)?;
    first.map_or(Ok(()), Err)
}

/// Lets the containers of these pods end by themselves.
fn terminate(config: &Config, pods: &[saved::SavedPod], stopping: Stopping) -> io::Result<()> {
    let runtime = runtime()?;
    let dirs = config.dirs();
    let endings = pods
        .iter()
        .filter_map(|one| Some(offline::terminate(&dirs, one, stopping.grace_limit(&one.pod)?)));
    runtime.block_on(join_all(endings));
    // The runtime is shut down without waiting for a supervisor that hangs.
    runtime.shutdown_background();
    Ok(())
}

/// Stops the pods with CSI volumes and releases those while their drivers still run. A pod that fails here is
/// tried again with the rest.
fn unpublish(config: &Config) -> io::Result<()> {
    // Without a running pod no driver runs either, and the records may be a copy of another node's.
    if supervisors::any_running(&config.run_dir)?.is_none() {
        return Ok(());
    }
    let mut stopped = BTreeSet::new();
    for uid in skiff_csi::offline::pods(&config.data_dir) {
        let [run, data] = [&config.run_dir, &config.data_dir].map(|dir| dir.join("pods").join(&uid));
        if supervisors::stop(&run).is_ok() && block_on(volume::set_aside(&config.dirs(), &[data]))?.is_ok() {
            stopped.insert(uid);
        }
    }
    block_on(skiff_csi::offline::release(&config.data_dir, &stopped))
}

/// Runs `work` on a runtime of its own, so that the tasks that it leaves behind end before the next step.
fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(runtime()?.block_on(work))
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_with_data_to_save_gets_longest_and_is_signalled_even_by_a_purge() {
        let limits = |volume| {
            let pod = json!({"metadata": {}, "spec": {"containers": [], "volumes": [volume]}});
            let pod = serde_json::from_value(pod).unwrap();
            [Stopping::Graceful, Stopping::Final, Stopping::Immediate].map(|how| how.grace_limit(&pod))
        };
        assert_eq!(
            limits(json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}})),
            [Some(LONG_GRACE), Some(SHORT_GRACE), None]
        );
        assert_eq!(
            limits(json!({"name": "v", "emptyDir": {}})),
            [Some(SHORT_GRACE), None, None]
        );
    }
}
