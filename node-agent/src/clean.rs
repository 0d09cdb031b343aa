//! `skiff down`: ends all pods of a node whose agent is not running and removes what they left. Safe at any time and
//! any number of times.

use std::{io, path::Path};

use anyhow::Context as _;
use skiff_runtime::supervisor;
use tracing::warn;

use crate::{Config, enter, node, pod::cleanup::entries, volume};

/// See [`crate::clean`].
pub(crate) fn clean(config: &Config) -> anyhow::Result<()> {
    if !config.run_dir.exists() && !config.data_dir.exists() {
        return Ok(());
    }
    for (dir, _) in enter::supervisors(&config.run_dir) {
        // Only the newer version knows what its pods leave behind. A corrupt file, by contrast, must not prevent this.
        if let Err(error) = supervisor::check(&dir)
            && error.kind() == io::ErrorKind::Unsupported
        {
            return Err(error.into());
        }
    }
    // Directories written by users of pods can only be removed from inside their user namespace.
    let entered = enter::enter(&config.run_dir).context("enter the pods' namespaces")?;
    let mut first = None;
    for (dir, alive) in enter::supervisors(&config.run_dir) {
        if let Err(error) = stop(&dir, alive) {
            warn!(?dir, %error, "failed to stop a pod");
            first
                .get_or_insert_with(|| anyhow::Error::new(error).context(format!("stop the pod in {dir:?}")));
        }
    }
    destroy_network(config, entered)?;
    let (data, run) = (&config.data_dir, &config.run_dir);
    let parents = [data.join("pods"), data.join("logs"), run.join("pods")];
    volume::remove(parents.iter().flat_map(|parent| entries(parent)))?;
    volume::unmount(&skiff_pod_network::mount_point(&run.join("network")))?;
    let mut rest = [&parents[..], &entries(run)[..]].concat();
    // Files last: the lock marks the directory as skiff's for the next attempt.
    rest.sort_by_key(|path| !path.is_dir());
    rest.iter().try_for_each(skiff_sys::tree::remove)?;
    first.map_or(Ok(()), Err)
}

/// Ends a supervisor by its socket, by its pid when nobody answers there, and removes what it left.
pub(crate) fn stop(dir: &Path, alive: Option<u32>) -> io::Result<()> {
    if let Ok(pod) = supervisor::Pod::adopt(dir) {
        pod.stop()?;
    } else if let Some(pid) = alive {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap_or(i32::MAX));
        let pidfd = rustix::process::pidfd_open(
            rustix::process::Pid::from_raw(pid.as_raw()).ok_or(io::ErrorKind::InvalidInput)?,
            rustix::process::PidfdFlags::empty(),
        )?;
        rustix::process::pidfd_send_signal(&pidfd, rustix::process::Signal::KILL)?;
        let mut poll = [rustix::event::PollFd::new(&pidfd, rustix::event::PollFlags::IN)];
        let limit = rustix::event::Timespec {
            tv_sec: 5,
            tv_nsec: 0,
        };
        rustix::event::poll(&mut poll, Some(&limit))?;
    }
    match supervisor::clean(dir) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            // It has answered and is on its way out.
            std::thread::sleep(std::time::Duration::from_millis(50));
            supervisor::clean(dir)
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData && !supervisor::is_listening(dir) => {
            warn!(%error, "the cgroups of this pod may be left behind");
            Ok(())
        }
        other => other,
    }
}

fn destroy_network(config: &Config, entered: enter::Entered) -> anyhow::Result<()> {
    if !config.run_dir.join("network").exists() {
        return Ok(());
    }
    let Some(network) = node::earlier_network(config, entered) else {
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let network = skiff_pod_network::PodNetwork::start(network)
            .await
            .context("find the pod network")?;
        network.destroy().await.context("remove the pod network")
    })
}
