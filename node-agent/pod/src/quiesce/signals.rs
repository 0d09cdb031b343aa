//! Stops the descendants of a supervisor. A supervisor starts every container and exec and is a subreaper, so
//! its descendants are the pod's processes in any PID namespace.
//!
//! A process is signalled only once its parent has stopped, and is continued before it. So a shell never sees
//! its job stop, and a parent is never stuck in vfork(2) behind a stopped child.
//!
//! A stopped process gets a second `SIGSTOP`, which stays pending and is called its *seal*. `SIGCONT`
//! discards pending stop signals (POSIX, "Signal Generation and Delivery"), so a process that still has its
//! seal has not run, even if it is stopped again.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::error::{Cause, Tick};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Process {
    pid: u32,
    start_time: u64,
}

impl Process {
    fn find(pid: u32) -> io::Result<Self> {
        let start_time = skiff_sys::process::life(pid)?.started;
        Ok(Self { pid, start_time })
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(self, signal: Signal) -> Result<(), Cause> {
        let send = || {
            let pid = Pid::from_raw(self.pid.cast_signed()).ok_or(io::ErrorKind::InvalidInput)?;
            let pidfd = pidfd_open(pid, PidfdFlags::empty());
            // Only a check after opening proves that the PID was not reused.
            if Self::find(self.pid)? == self {
                pidfd_send_signal(pidfd?, signal)?;
            }
            Ok(())
        };
        let sent = unless_gone(send()).map(drop);
        sent.map_err(|error| Cause::Io(format!("signal process {}: {error}", self.pid)))
    }
}

/// The processes below a supervisor, down to the first ones that run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TreeSnapshot {
    sealed: BTreeSet<Process>,
    /// The processes without a seal, each with whether a signal has stopped all its threads.
    unsealed: Vec<(Process, bool)>,
    zombies: BTreeSet<Process>,
    /// Whether a process ended during the walk, so that its children may have been missed.
    is_torn: bool,
}

/// Stops the descendants of a supervisor, and returns once all threads are stopped. `record` is first called
/// with each process that will have to be continued.
pub(super) fn stop(
    supervisor: u32,
    mut record: impl FnMut(Process) -> Result<(), Cause>,
    tick: Tick<'_>,
) -> Result<TreeSnapshot, Cause> {
    if !Path::new("/proc/thread-self/children").exists() {
        return Err(Cause::NoChildLists);
    }
    let mut recorded = BTreeSet::new();
    let mut previous = None;
    loop {
        let snapshot = TreeSnapshot::take(supervisor)?;
        // Lists of children are exact only while nothing changes, so two walks must agree.
        if snapshot.unsealed.is_empty() && !snapshot.is_torn && previous.as_ref() == Some(&snapshot) {
            return Ok(snapshot);
        }
        // Seals are sent last, because a seal could otherwise stop, unrecorded, a process that another has
        // just continued.
        let are_stopped = snapshot.unsealed.iter().all(|(_, is_stopped)| *is_stopped);
        for &(process, is_stopped) in snapshot.unsealed.iter().filter(|one| one.1 == are_stopped) {
            // A process that the pod has stopped itself is not recorded, so that it stays stopped.
            if !is_stopped && recorded.insert(process) {
                record(process)?;
            }
            process.signal(Signal::STOP)?;
        }
        previous = Some(snapshot);
        tick()?;
    }
}

impl TreeSnapshot {
    /// Returns whether no process has run, ended or appeared since this snapshot.
    pub fn is_current(&self, supervisor: u32) -> Result<bool, Cause> {
        let now = Self::take(supervisor)?;
        Ok(now.unsealed.is_empty() && now.sealed == self.sealed && now.zombies.is_subset(&self.zombies))
    }

    fn take(supervisor: u32) -> Result<Self, Cause> {
        let mut snapshot = Self::default();
        let mut queue = unless_gone(children(supervisor))?.ok_or(Cause::Changing)?;
        while let Some((parent, pid)) = queue.pop() {
            match unless_gone(snapshot.add(parent, pid))? {
                Some(children) => queue.extend(children),
                None => snapshot.is_torn = true,
            }
        }
        Ok(snapshot)
    }

    /// Counts a process, and returns its children if it is stopped.
    fn add(&mut self, parent: u32, pid: u32) -> io::Result<Vec<(u32, u32)>> {
        let process = Process::find(pid)?;
        let mut states = Vec::new();
        for thread in threads(pid)? {
            // A thread that has just ended shows that the process runs.
            let status = unless_gone(read(thread.join("status")))?;
            states.push(
                status
                    .and_then(|status| field(&status, "State:").chars().next())
                    .unwrap_or('R'),
            );
        }
        states.retain(|state| !matches!(state, 'Z' | 'X'));
        let status = read(format!("/proc/{pid}/status").into())?;
        if field(&status, "PPid:").parse() != Ok(parent) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if states.is_empty() {
            self.zombies.insert(process);
            return Ok(Vec::new());
        }
        let pending = u128::from_str_radix(field(&status, "ShdPnd:"), 16).map_err(io::Error::other)?;
        // `t` is a stop under ptrace, which the tracer can end without SIGCONT.
        let is_still = states.iter().all(|state| matches!(state, 'T' | 't'));
        if is_still && pending & (1 << (libc::SIGSTOP - 1)) != 0 {
            self.sealed.insert(process);
        } else {
            self.unsealed
                .push((process, states.iter().all(|state| *state == 'T')));
        }
        if is_still { children(pid) } else { Ok(Vec::new()) }
    }
}

fn threads(pid: u32) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(format!("/proc/{pid}/task"))?
        .map(|entry| Ok(entry?.path()))
        .collect()
}

/// Returns pairs of `parent` and a child.
fn children(parent: u32) -> io::Result<Vec<(u32, u32)>> {
    let mut found = Vec::new();
    for thread in threads(parent)? {
        for child in read(thread.join("children"))?.split_whitespace() {
            found.push((parent, child.parse().map_err(io::Error::other)?));
        }
    }
    Ok(found)
}

/// Reads a file of `/proc` lossily, because a process's name need not be UTF-8.
fn read(file: PathBuf) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(file)?).into_owned())
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .unwrap_or_default()
        .trim()
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ESRCH) =>
        {
            Ok(None)
        }
        other => other.map(Some),
    }
}
