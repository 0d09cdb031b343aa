//! Finds and stops the supervisors of a node's pods by their run directories, with or without a running
//! agent.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal, test_kill_process},
};
use skiff_runtime::supervisor;
use tracing::warn;

/// The wait for a supervisor to stop. It is longer than the supervisor's own wait for an empty cgroup, so
/// that the supervisor can report that failure.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

const KILL_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};

/// Returns the PID of a live supervisor (one whose start time matches its state file), if any pod of this
/// node is running.
pub fn any_running(run_dir: &Path) -> Option<u32> {
    all(run_dir).into_iter().find_map(|(_, pid)| pid)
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

/// The fields of the supervisor's state file that identify its process. The rest is private to the
/// supervisor.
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

/// Kills the supervisor with this run directory, and so its containers, and waits for its exit. Does nothing
/// if it has exited.
pub(crate) fn kill(dir: &Path, supervisor: u32) -> io::Result<()> {
    let number = i32::try_from(supervisor).ok().and_then(Pid::from_raw);
    let pidfd = pidfd_open(number.ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty());
    // Only a check after opening proves that the PID was not reused.
    if pid(dir) != Some(supervisor) {
        return Ok(());
    }
    let pidfd = pidfd?;
    match pidfd_send_signal(&pidfd, Signal::KILL) {
        Ok(()) | Err(Errno::SRCH) => {}
        Err(error) => return Err(error.into()),
    }
    poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&KILL_TIMEOUT))?;
    Ok(())
}

/// Returns whether the supervisor has reaped a container's process and still lists it as running. Supervisors
/// of releases 0.1.0 and 0.2.0 do so if the process exits while they remove another container. They never
/// report the exit, and hang when asked to remove the container.
pub(crate) fn has_lost_exit(pod: &supervisor::Pod, id: &str) -> io::Result<bool> {
    let listed = || -> io::Result<Option<Pid>> {
        let container = pod.list()?.into_iter().find(|container| container.id == id);
        Ok(container.and_then(|container| Pid::from_raw(i32::try_from(container.pid).ok()?)))
    };
    let is_reaped = listed()?.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH));
    // The containers are listed again, because the process may have exited in the ordinary way meanwhile.
    Ok(is_reaped && listed()?.is_some())
}

/// Asks a supervisor to stop, and kills it if it cannot be reached or does not answer within
/// [`STOP_TIMEOUT`].
fn stop_or_kill(dir: &Path, alive: Option<u32>) -> io::Result<()> {
    let kill = || alive.map_or(Ok(()), |pid| kill(dir, pid));
    thread::scope(|scope| {
        let (sender, answer) = mpsc::channel();
        let ask = move || {
            // SIGKILL does not end a process in a frozen v1 cgroup.
            crate::quiesce::recover(dir);
            sender.send(supervisor::Pod::adopt(dir).map(|pod| pod.stop()))
        };
        thread::Builder::new().spawn_scoped(scope, ask)?;
        match answer.recv_timeout(STOP_TIMEOUT) {
            Ok(Ok(stopped)) => stopped,
            Ok(Err(_)) => kill(),
            // The supervisor's exit closes the socket, which ends the asking thread.
            Err(_) => {
                warn!(?dir, "killing a supervisor that does not answer");
                kill()
            }
        }
    })
}

/// Removes the cgroups of a supervisor that was killed, and the containers that outlived it. A container that
/// changes its user, as many databases do, loses its parent-death signal, and would run beside its successor
/// on the same volumes.
pub(crate) fn clean_after_crash(dir: &Path) -> io::Result<()> {
    // A dying supervisor may close its clients' sockets before its listener, so only an answer shows that it
    // runs.
    if dir.join("state.json").exists()
        && supervisor::Pod::adopt(dir).is_err_and(|error| error.kind() != io::ErrorKind::Unsupported)
    {
        stop_remains(dir)?;
    }
    Ok(())
}

/// Like [`clean_after_crash`], and also stops a supervisor that runs.
pub(crate) fn stop_remains(dir: &Path) -> io::Result<()> {
    if dir.join("state.json").exists() {
        stop(dir, pid(dir))?;
    }
    Ok(())
}

/// Stops a supervisor through its socket, or by PID if the socket does not answer, and removes what it left.
pub fn stop(dir: &Path, alive: Option<u32>) -> io::Result<()> {
    stop_or_kill(dir, alive)?;
    match supervisor::clean(dir) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            // The supervisor has answered and is still exiting.
            thread::sleep(Duration::from_millis(50));
            supervisor::clean(dir)
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData && !supervisor::is_listening(dir) => {
            warn!(%error, "the cgroups of this pod may be left behind");
            Ok(())
        }
        other => other,
    }
}
