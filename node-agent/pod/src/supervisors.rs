//! Finds and stops the supervisors of a node's pods by their run directories, with or without a running agent.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use skiff_runtime::supervisor;
use tracing::warn;

/// The pid of a supervisor that is alive (same start time as it noted), if any pod of this node runs.
pub fn any_running(run_dir: &Path) -> Option<u32> {
    all(run_dir)
        .into_iter()
        .find(|(_, pid)| pid.is_some())
        .and_then(|(_, pid)| pid)
}

/// All pod directories, with the pid of their supervisor while it lives.
pub fn all(run_dir: &Path) -> Vec<(PathBuf, Option<u32>)> {
    let Ok(entries) = fs::read_dir(run_dir.join("pods")) else {
        return Vec::new();
    };
    entries
        .flatten()
        .map(|entry| (entry.path(), pid(&entry.path())))
        .collect()
}

/// Only what identifies the process; the rest of the file is the supervisor's business.
#[derive(serde::Deserialize)]
struct SupervisorState {
    pid: u32,
    start_time: u64,
}

/// The pid of the supervisor of the pod with this run directory, while it lives.
pub fn pid(pod_dir: &Path) -> Option<u32> {
    let text = fs::read(pod_dir.join("state.json")).ok()?;
    let state: SupervisorState = serde_json::from_slice(&text).ok()?;
    (skiff_sys::process::alive_since(state.pid)? == state.start_time).then_some(state.pid)
}

/// Ends a supervisor by its socket, by its pid when nobody answers there, and removes what it left.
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
