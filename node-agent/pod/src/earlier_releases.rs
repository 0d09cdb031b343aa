//! Support for pods that an earlier release started, and that keep running across an upgrade.

use std::{io, sync::Arc, time::Duration};

use rustix::{
    io::Errno,
    process::{Pid, test_kill_process},
};
use skiff_pod_spec::PodDirs;
use skiff_runtime::supervisor;
use skiff_tasks::offload::on_path;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::{handle::Handle, instance_files, supervisors};

/// How often a killed container that still counts as running is checked for a lost exit.
const LOST_EXIT_INTERVAL: Duration = Duration::from_secs(2);

/// Waits for the exit of a container that was killed. A supervisor that has lost the exit is killed, which
/// the worker handles as any crash of a sandbox.
pub(crate) async fn await_exit(handle: &Arc<Handle>, id: &str, exited: &CancellationToken) {
    while tokio::time::timeout(LOST_EXIT_INTERVAL, exited.cancelled())
        .await
        .is_err()
    {
        let container = id.to_owned();
        let checked = handle.call(move |supervisor| {
            if !has_lost_exit(supervisor, &container)? {
                return Ok(());
            }
            warn!(container, "killing a supervisor that has lost a container's exit");
            supervisors::kill(supervisor.dir(), supervisor.pid())
        });
        if let Err(error) = checked.await {
            debug!(%error, "check for a lost exit");
            return;
        }
    }
}

/// Returns whether the supervisor has reaped a container's process and still lists it as running. Supervisors
/// of releases 0.1.0 and 0.2.0 do so if the process exits while they remove another container. They never
/// report the exit, and hang when asked to remove the container.
fn has_lost_exit(pod: &supervisor::Pod, id: &str) -> io::Result<bool> {
    let listed = || -> io::Result<Option<Pid>> {
        let container = pod.list()?.into_iter().find(|container| container.id == id);
        Ok(container.and_then(|container| Pid::from_raw(i32::try_from(container.pid).ok()?)))
    };
    let is_reaped = listed()?.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH));
    // The containers are listed again, because the process may have exited in the ordinary way meanwhile.
    Ok(is_reaped && listed()?.is_some())
}

/// Links the log of an adopted instance in the background, because releases up to 0.2.0 made no links.
pub(crate) fn link_adopted_log(dirs: &PodDirs, pod_uid: &str, name: &str, attempt: u32) {
    let lane = dirs.data.clone();
    let dirs = dirs.clone();
    let pod_uid = pod_uid.to_owned();
    let name = name.to_owned();
    let link = move || instance_files::link_log(&dirs, &pod_uid, &name, attempt);
    tokio::spawn(async move { on_path(&lane, link).await });
}
