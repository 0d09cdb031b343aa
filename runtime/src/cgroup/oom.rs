//! Notifications of OOM kills in a cgroup.

use std::{
    fs, io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
};

use rustix::event::{EventfdFlags, PollFlags, eventfd};

use super::{Cgroup, Version};
use crate::error::Context;

/// A pollable file descriptor, and the OOM kill count so far.
#[derive(Debug)]
pub(crate) struct OomWatch<'a> {
    cgroup: &'a Cgroup,
    /// On v1, an eventfd that the kernel writes to; on v2, the events file, which signals changes with
    /// POLLPRI.
    fd: OwnedFd,
    /// v1: must stay open.
    _control: Option<fs::File>,
    seen: u64,
}

impl Cgroup {
    /// Watches for OOM kills.
    ///
    /// # Errors
    /// `NotFound` without the memory controller.
    pub fn watch_oom(&self) -> io::Result<OomWatch<'_>> {
        let dir = self.directory("memory").ok_or(io::ErrorKind::NotFound)?;
        let open = |file: &str| {
            let path = dir.join(file);
            fs::File::open(&path).context(|| format!("open {path:?}"))
        };
        let (fd, control) = if self.version == Version::V2 {
            (open("memory.events")?.into(), None)
        } else {
            let control = open("memory.oom_control")?;
            let events = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            let path = dir.join("cgroup.event_control");
            let text = format!("{} {}", events.as_raw_fd(), control.as_raw_fd());
            fs::write(&path, text).context(|| format!("write {path:?}"))?;
            (events, Some(control))
        };
        Ok(OomWatch {
            cgroup: self,
            fd,
            _control: control,
            seen: self.oom_kills(),
        })
    }
}

impl OomWatch<'_> {
    /// Returns the file descriptor and the events to poll for.
    pub fn polled(&self) -> (BorrowedFd<'_>, PollFlags) {
        let flags = match self.cgroup.version {
            Version::V2 => PollFlags::PRI,
            _ => PollFlags::IN,
        };
        (self.fd.as_fd(), flags)
    }

    /// Returns whether there were OOM kills since the last call. Call it when the file descriptor is ready.
    pub fn has_new_kills(&mut self) -> bool {
        // Reading clears the readiness.
        let mut buffer = [0; 4096];
        // A failed read means that no event is pending, or that the cgroup is gone. The counter decides.
        let event_bytes = rustix::io::read(&self.fd, &mut buffer).unwrap_or(0);
        if self.cgroup.version == Version::V2 {
            let _ = rustix::fs::seek(&self.fd, rustix::fs::SeekFrom::Start(0));
        }
        let now = self.cgroup.oom_kills();
        // On v1 the event also fires when nothing is killed (the OOM killer is disabled), and when the cgroup
        // is removed, which leaves nothing to read.
        let has_new_kills = now > self.seen
            || (self.cgroup.version != Version::V2
                && event_bytes > 0
                && self.cgroup.directory("memory").is_some_and(|dir| dir.exists()));
        self.seen = now;
        has_new_kills
    }
}
