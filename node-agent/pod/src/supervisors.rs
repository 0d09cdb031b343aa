//! Finds and stops the supervisors of a node's pods by their run directories, with or without a running
//! agent.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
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

/// The supervisor's state file in a pod's run directory.
const STATE_FILE: &str = "state.json";

/// An empty directory that keeps a pod's run directory from being empty.
const ANCHOR: &str = "anchor";

/// Creates the run directory of a pod, so that it lasts until the agent removes the pod.
///
/// A supervisor that stops or fails removes its directory if that is empty. It could otherwise do so while
/// another task is about to write the pod's state or the record of a volume in use.
pub(crate) fn create_pod_dir(pod_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(pod_dir.join(ANCHOR))
}

/// Returns the PID of a live supervisor (one whose start time matches its state file), if any pod of this
/// node is running.
///
/// # Errors
/// Those of [`pod_dirs`] and [`pid`]. Pods may be running then.
pub fn any_running(run_dir: &Path) -> io::Result<Option<u32>> {
    for dir in pod_dirs(run_dir)? {
        if let Some(pid) = pid(&dir)? {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// Returns the run directories of all pods.
///
/// # Errors
/// Fails if their parent exists and cannot be listed.
pub fn pod_dirs(run_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let parent = run_dir.join("pods");
    let names = unless_absent(&parent, skiff_sys::file::names(&parent))?;
    Ok(names.iter().flatten().map(|name| parent.join(name)).collect())
}

/// Turns the absence of `path` into `None`, and adds the path to any other error.
fn unless_absent<T>(path: &Path, read: io::Result<T>) -> io::Result<Option<T>> {
    skiff_support::absence::if_present(read)
        .map_err(|error| io::Error::new(error.kind(), format!("read {path:?}: {error}")))
}

/// Returns whether the pod with this run directory has a state file, which stays until its containers are
/// gone.
fn has_state(pod_dir: &Path) -> io::Result<bool> {
    let path = pod_dir.join(STATE_FILE);
    Ok(unless_absent(&path, fs::metadata(&path))?.is_some())
}

/// Returns whether the pod with this run directory may have processes, also after a crash of its supervisor.
pub(crate) fn may_have_processes(pod_dir: &Path) -> bool {
    !matches!(has_state(pod_dir), Ok(false))
}

/// The fields of the supervisor's state file that identify its process. The rest is private to the
/// supervisor.
#[derive(serde::Deserialize)]
struct SupervisorState {
    pid: u32,
    start_time: u64,
}

/// Returns the PID of the supervisor with this run directory, if it is alive.
///
/// # Errors
/// Fails if its state file or its process cannot be read. The supervisor may be alive then.
pub fn pid(pod_dir: &Path) -> io::Result<Option<u32>> {
    let path = pod_dir.join(STATE_FILE);
    let Some(text) = unless_absent(&path, fs::read(&path))? else {
        return Ok(None);
    };
    // A torn or corrupt file names no process. The agent does not start with one whose supervisor still
    // listens, and `stop` reaches that supervisor through its socket.
    let Ok(state) = serde_json::from_slice::<SupervisorState>(&text) else {
        return Ok(None);
    };
    match skiff_sys::process::life(state.pid) {
        Ok(life) if !life.ended && life.started == state.start_time => Ok(Some(state.pid)),
        Ok(_) => Ok(None),
        // With the option `hidepid`, access is denied if another user's process has got the PID.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Kills the supervisor with this run directory, and so its containers, and waits for its exit. Does nothing
/// if it has exited.
fn kill(dir: &Path, supervisor: u32) -> io::Result<()> {
    let number = i32::try_from(supervisor).ok().and_then(Pid::from_raw);
    let pidfd = pidfd_open(number.ok_or(ErrorKind::InvalidInput)?, PidfdFlags::empty());
    // Only a check after opening proves that the PID was not reused.
    if pid(dir)? != Some(supervisor) {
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
    if has_state(dir)?
        && supervisor::Pod::adopt(dir).is_err_and(|error| error.kind() != ErrorKind::Unsupported)
    {
        stop_remains(dir)?;
    }
    Ok(())
}

/// Like [`clean_after_crash`], and also stops a supervisor that runs.
pub(crate) fn stop_remains(dir: &Path) -> io::Result<()> {
    if has_state(dir)? {
        stop(dir)?;
    }
    Ok(())
}

/// Stops a supervisor through its socket, or by PID if the socket does not answer, and removes what it left.
pub fn stop(dir: &Path) -> io::Result<()> {
    stop_or_kill(dir, pid(dir)?)?;
    match supervisor::clean(dir) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            // The supervisor has answered and is still exiting.
            thread::sleep(Duration::from_millis(50));
            supervisor::clean(dir)
        }
        Err(error) if error.kind() == ErrorKind::InvalidData && !supervisor::is_listening(dir) => {
            warn!(%error, "the cgroups of this pod may be left behind");
            Ok(())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_run_directory_of_a_pod_outlasts_its_supervisor() {
        let run = tempfile::tempdir().unwrap();
        let dir = run.path().join("pods/uid");
        create_pod_dir(&dir).unwrap();
        stop(&dir).unwrap();
        assert_eq!(pod_dirs(run.path()).unwrap(), [dir]);
    }

    #[test]
    fn a_missing_or_torn_state_file_names_no_supervisor() {
        let run = tempfile::tempdir().unwrap();
        assert_eq!(any_running(run.path()).unwrap(), None);
        let dir = run.path().join("pods/uid");
        fs::create_dir_all(&dir).unwrap();
        fs::write(run.path().join("pods/stray"), "").unwrap();
        assert_eq!(any_running(run.path()).unwrap(), None);
        fs::write(dir.join(STATE_FILE), "{").unwrap();
        assert_eq!(any_running(run.path()).unwrap(), None);

        let own = std::process::id();
        let start_time = skiff_sys::process::life(own).unwrap().started;
        let state = serde_json::json!({"pid": own, "start_time": start_time});
        fs::write(dir.join(STATE_FILE), state.to_string()).unwrap();
        assert_eq!(any_running(run.path()).unwrap(), Some(own));
    }

    #[test]
    fn a_pod_whose_state_cannot_be_read_does_not_count_as_stopped() {
        let run = tempfile::tempdir().unwrap();
        let dir = run.path().join("pods/uid");
        fs::create_dir_all(&dir).unwrap();
        // Not even root can read a link to itself.
        symlink(STATE_FILE, dir.join(STATE_FILE)).unwrap();
        any_running(run.path()).unwrap_err();
        stop_remains(&dir).unwrap_err();
        clean_after_crash(&dir).unwrap_err();
    }

    #[test]
    fn pods_that_cannot_be_listed_do_not_count_as_absent() {
        let run = tempfile::tempdir().unwrap();
        symlink("pods", run.path().join("pods")).unwrap();
        any_running(run.path()).unwrap_err();
        crate::saved::load_all(run.path()).unwrap_err();
    }
}
