//! Finds and stops the supervisors of a node's pods by their run directories, with or without a running agent.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use skiff_runtime::supervisor;
use tracing::warn;

/// Returns the PID of a live supervisor (one whose start time matches its state file), if any pod of this node is running.
pub fn any_running(run_dir: &Path) -> Option<u32> {
    all(run_dir)
        .into_iter()
        .find(|(_, pid)| pid.is_some())
        .and_then(|(_, pid)| pid)
}

/// Returns all pod directories, each with the PID of its supervisor if that is alive.
pub fn all(run_dir: &Path) -> Vec<(PathBuf, Option<u32>)> {
    let Ok(entries) = fs::read_dir(run_dir.join("pods")) else {
        return Vec::new();
    };
    entries
        .flatten()
        .map(|entry| (entry.path(), pid(&entry.path())))
        .collect()
}

/// The fields of the supervisor's state file that identify its process. The rest is private to the supervisor.
#[derive(serde::Deserialize)]
struct SupervisorState {
    pid: u32,
    start_time: u64,
}

/// Returns the PID of the supervisor with this run directory, if it is alive.
pub fn pid(pod_dir: &Path) -> Option<u32> {
    let text = fs::read(pod_dir.join("state.json")).ok()?;
    let state: SupervisorState = serde_json::from_slice(&text).ok()?;
    (skiff_sys::process::alive_since(state.pid)? == state.start_time).then_some(state.pid)
}

/// Stops a supervisor through its socket, or by PID if the socket does not answer, and removes what it left.
pub fn stop(dir: &Path, alive: Option<u32>) -> io::Result<()> {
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
            // It has answered and is still exiting.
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
