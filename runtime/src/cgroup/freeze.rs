//! The cgroup freezer.

use std::{
    fs::File,
    io::{self, Read, Seek},
    time::{Duration, Instant},
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Cgroup, Version, files};
use crate::error::Context;

/// The longest wait for a freeze or thaw. A process in the middle of a disk operation freezes only after it.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);

impl Cgroup {
    /// Freezes every process in this cgroup and its descendants, and waits for completion.
    ///
    /// # Errors
    /// `Unsupported` without a freezer. `TimedOut` if a process does not freeze; the cgroup is then thawed.
    pub fn freeze(&self) -> io::Result<()> {
        let done = self.set_frozen(true, FREEZE_TIMEOUT);
        if done.is_err() {
            // The failure to freeze is the error to report.
            let _ = self.thaw();
        }
        done
    }

    /// Undoes [`Cgroup::freeze`], and waits for completion.
    pub fn thaw(&self) -> io::Result<()> {
        self.set_frozen(false, FREEZE_TIMEOUT)
    }

    /// Freezes or thaws the cgroup, and waits up to `timeout`. Processes that have frozen by then stay
    /// frozen.
    pub(super) fn set_frozen(&self, frozen: bool, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        match self.version {
            Version::V2 => self.freeze_v2(frozen, deadline),
            _ => self.freeze_v1(frozen, deadline),
        }
    }

    /// Whether the cgroup is frozen or freezing.
    pub fn frozen(&self) -> bool {
        let Some(dir) = self.directory("freezer") else {
            return false;
        };
        let file = if self.version == Version::V2 {
            "cgroup.freeze"
        } else {
            "freezer.state"
        };
        // A cgroup that is gone, or whose kernel lacks the freezer, is not frozen.
        let state = files::read(&dir.join(file)).unwrap_or_default();
        matches!(state.trim(), "1" | "FROZEN" | "FREEZING")
    }

    fn freezer(&self) -> io::Result<&std::path::Path> {
        self.directory("freezer").ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::Unsupported,
                "the freezer controller is not available",
            )
        })
    }

    fn freeze_v2(&self, frozen: bool, deadline: Instant) -> io::Result<()> {
        let dir = self.freezer()?;
        let path = dir.join("cgroup.freeze");
        std::fs::write(&path, if frozen { "1" } else { "0" }).context(|| format!("write {path:?}"))?;
        let wanted = if frozen { "frozen 1" } else { "frozen 0" };
        let path = dir.join("cgroup.events");
        let mut events = File::open(&path).context(|| format!("open {path:?}"))?;
        loop {
            let mut text = String::new();
            events.rewind()?;
            events.read_to_string(&mut text)?;
            if text.lines().any(|line| line == wanted) {
                return Ok(());
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // The kernel signals a change of this file with POLLPRI. After an interrupted wait, the loop
            // reads the state again.
            let _ = poll(&mut [PollFd::new(&events, PollFlags::PRI)], Some(&timespec(left)));
        }
    }

    fn freeze_v1(&self, frozen: bool, deadline: Instant) -> io::Result<()> {
        let path = self.freezer()?.join("freezer.state");
        let wanted = if frozen { "FROZEN" } else { "THAWED" };
        loop {
            // A process that was forked meanwhile may have been missed; writing again makes the kernel
            // rescan.
            std::fs::write(&path, wanted).context(|| format!("write {path:?}"))?;
            let state = std::fs::read_to_string(&path).context(|| format!("read {path:?}"))?;
            if state.trim() == wanted {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // v1 has no notification for the end of freezing. An interrupted sleep only shortens the pause.
            let _ = poll(&mut [], Some(&timespec(Duration::from_millis(1))));
        }
    }
}

pub(super) fn timespec(duration: Duration) -> Timespec {
    Timespec {
        tv_sec: duration.as_secs() as i64,
        tv_nsec: duration.subsec_nanos().into(),
    }
}
