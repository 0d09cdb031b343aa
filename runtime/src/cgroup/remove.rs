//! Emptying and removing cgroups, waiting for the processes rather than sleeping.

use std::{
    fs, io,
    path::Path,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{Pid, PidfdFlags},
};

use super::{Cgroup, Version, files, freeze::timespec};
use crate::error::Context;

/// How long a killed process may take to vanish (it may be in the middle of a slow disk operation).
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Typical upper bound for processes to freeze, thaw, or disappear after they exit.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(200);

/// The treatment of processes that are still in a cgroup at its removal.
#[derive(Clone, Copy, PartialEq)]
enum LeftoverPolicy {
    Kill,
    Leave,
}

impl Cgroup {
    /// Kills every process in this cgroup and its descendants, including frozen ones and those forked
    /// meanwhile. Returns their number.
    pub fn kill(&self) -> usize {
        let count = self.pids().len();
        if count == 0 {
            return 0;
        }
        if self.version == Version::V2
            && let Some((_, dir)) = self.directories.first()
            && fs::write(dir.join("cgroup.kill"), "1").is_ok()
        {
            return count;
        }
        // A frozen process cannot fork during the scan. Neither can one that fails to freeze, because it is
        // waiting for a disk. The kill goes ahead in any case, and a removal reports the processes that
        // remain.
        let _ = self.set_frozen(true, SETTLE_TIMEOUT);
        let count = self.signal_each(libc::SIGKILL);
        let _ = self.set_frozen(false, SETTLE_TIMEOUT);
        count
    }

    /// Signals every process in this cgroup and its descendants. Returns their number.
    pub fn signal(&self, signal: i32) -> usize {
        if signal == libc::SIGKILL {
            self.kill()
        } else {
            self.signal_each(signal)
        }
    }

    fn signal_each(&self, signal: i32) -> usize {
        let mut count = 0;
        for pid in self.pids() {
            if let Some(fd) = open(pid)
                // The PID may have been reused since the list was read, so check again with the pidfd open.
                && self.pids().contains(&pid)
                && skiff_sys::process::pidfd_signal(std::os::fd::AsFd::as_fd(&fd), signal).is_ok()
            {
                count += 1;
            }
        }
        count
    }

    /// Kills the cgroup's processes and removes it, its descendants, and any of our parent cgroups that
    /// become empty. Idempotent.
    ///
    /// Processes whose parent is the caller must be reaped by it for the cgroup to become empty; `reap` is
    /// called for that while waiting.
    pub fn remove(&self, reap: impl FnMut()) -> io::Result<()> {
        self.remove_with(LeftoverPolicy::Kill, reap)
    }

    /// Like [`Cgroup::remove`], for a container whose own processes have all exited. Remaining processes
    /// belong to another container in a nested cgroup, and are left alone.
    ///
    /// # Errors
    /// `ResourceBusy` if such processes exist.
    pub fn remove_ended(&self) -> io::Result<()> {
        self.remove_with(LeftoverPolicy::Leave, || ())
    }

    fn remove_with(&self, remaining: LeftoverPolicy, mut reap: impl FnMut()) -> io::Result<()> {
        let begin = Instant::now();
        loop {
            let mut busy = None;
            for (_, dir) in &self.directories {
                if let Err(e) = remove_tree(dir) {
                    if e.raw_os_error() != Some(libc::EBUSY) {
                        return Err(e).context(|| format!("remove cgroup {dir:?}"));
                    }
                    busy = Some((dir, e));
                }
            }
            let Some((dir, error)) = busy else { break };
            let timeout = if remaining == LeftoverPolicy::Kill || self.pids().is_empty() {
                KILL_TIMEOUT
            } else {
                SETTLE_TIMEOUT
            };
            if begin.elapsed() > timeout {
                return Err(error).context(|| {
                    format!(
                        "remove cgroup {dir:?}, which still has processes {:?}",
                        self.pids()
                    )
                });
            }
            if remaining == LeftoverPolicy::Kill {
                self.kill();
            }
            self.wait_for_one(begin + timeout);
            reap();
        }
        self.remove_empty_parents();
        if let Some(unit) = &self.unit {
            unit.stop();
        }
        Ok(())
    }

    /// Waits until one of the processes is gone.
    fn wait_for_one(&self, deadline: Instant) {
        let open: Vec<_> = self.pids().into_iter().filter_map(open).collect();
        let mut polled: Vec<_> = open.iter().map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
        // With no processes left, the kernel is still tearing the cgroup down (a dying one counts until its
        // last reference is dropped). No file descriptor signals that, so retry shortly.
        let left = if polled.is_empty() {
            Duration::from_millis(1)
        } else {
            deadline
                .saturating_duration_since(Instant::now())
                .min(Duration::from_millis(100))
        };
        // After an interrupted wait, the caller tries the removal again.
        let _ = poll(&mut polled, Some(&timespec(left)));
    }

    fn remove_empty_parents(&self) {
        let removable = self.path.components().count().saturating_sub(self.keep + 1);
        for (_, dir) in &self.directories {
            for parent in dir.ancestors().skip(1).take(removable) {
                // A parent that another container uses stays, and so do those above it.
                if fs::remove_dir(parent).is_err() {
                    break;
                }
            }
        }
    }
}

fn open(pid: u32) -> Option<std::os::fd::OwnedFd> {
    rustix::process::pidfd_open(Pid::from_raw(pid as i32)?, PidfdFlags::empty()).ok()
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    match files::remove_directory(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        // A container with a delegated cgroup may have made its own below.
        Err(e) if matches!(e.raw_os_error(), Some(libc::EBUSY | libc::ENOTEMPTY)) => (),
        done => return done,
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    match fs::remove_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}
