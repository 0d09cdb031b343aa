//! skiff's own processes, identified by PID and start time so that a reused PID matches none.

use std::{
    fs::{File, TryLockError},
    os::{
        fd::OwnedFd,
        unix::{
            fs::{FileExt as _, MetadataExt as _},
            process::ExitStatusExt as _,
        },
    },
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Output},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::{Deserialize, Serialize};
use skiff_support::{
    AtomicFile,
    versioned::{Format, FormatError},
};

const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it",
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pid: i32,
    /// Clock ticks after boot (proc(5), stat field 22).
    start_time: u64,
}

impl Process {
    /// Returns the process that has this PID, if any.
    pub fn find(pid: i32) -> Option<Self> {
        let start_time = skiff_sys::process::alive_since(u32::try_from(pid).ok()?)?;
        Some(Self { pid, start_time })
    }

    /// Returns the process of a child, unless it has exited.
    pub fn from_child(child: &Child) -> Option<Self> {
        Self::find(child.id().cast_signed())
    }

    pub fn current() -> Option<Self> {
        Self::find(std::process::id() as i32)
    }

    pub fn pid(self) -> i32 {
        self.pid
    }

    /// Returns the process's start time, in clock ticks after boot.
    pub fn start_time(self) -> u64 {
        self.start_time
    }

    /// Whether `socket` is the process's `NOTIFY_SOCKET`.
    pub fn notifies(self, socket: &Path) -> bool {
        // A process that has exited, or that belongs to another user, is not our child.
        let environment = std::fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        let wanted = [b"NOTIFY_SOCKET=", socket.as_os_str().as_encoded_bytes()].concat();
        environment
            .split(|byte| *byte == 0)
            .any(|variable| variable == wanted)
    }

    /// Returns the process's arguments after the word `command`; empty if it has exited.
    pub fn options(self, command: &str) -> Vec<String> {
        let bytes = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        if !self.is_alive() {
            return Vec::new();
        }
        let words = bytes
            .strip_suffix(b"\0")
            .unwrap_or(&bytes)
            .split(|byte| *byte == 0);
        words
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .skip_while(|word| word != command)
            .skip(1)
            .collect()
    }

    /// Returns the path of the process's binary, or of the replacement if the binary was replaced.
    pub fn program(self) -> Option<PathBuf> {
        existing_binary(std::fs::read_link(format!("/proc/{}/exe", self.pid)).ok()?)
    }

    /// Whether the process runs the same binary as the caller; also true if that cannot be determined.
    pub fn has_our_program(self) -> bool {
        let theirs = inode(format!("/proc/{}/exe", self.pid));
        theirs.is_none_or(|theirs| inode("/proc/self/exe") == Some(theirs))
    }

    /// Whether the caller's binary has replaced the process's binary, usually as a new version. A copy at
    /// another path does not count, because it might be older.
    pub fn is_outdated(self) -> bool {
        let is_ours = |path| inode(path) == inode("/proc/self/exe");
        !self.has_our_program() && self.program().is_some_and(is_ours)
    }

    pub fn is_alive(self) -> bool {
        Self::find(self.pid) == Some(self)
    }

    /// Whether the process has been killed but has not exited yet, which takes a while on a busy machine.
    pub fn is_dying(self) -> bool {
        // A process whose files cannot be read counts as running, so it is not replaced.
        let read =
            |what: &str| std::fs::read_to_string(format!("/proc/{}/{what}", self.pid)).unwrap_or_default();
        self.is_alive() && (has_pending_kill(&read("status")) || is_exiting(&read("stat")))
    }

    /// Opens a pidfd, which becomes readable when the process exits; `None` if it has exited.
    pub fn pidfd(self) -> Option<OwnedFd> {
        let pid = rustix::process::Pid::from_raw(self.pid)?;
        let fd = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok()?;
        // Only a check after opening proves that the pidfd refers to this process.
        self.is_alive().then_some(fd)
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(self, signal: Signal) {
        if let Some(fd) = self.pidfd()
            && let Some(signal) = rustix::process::Signal::from_named_raw(signal as i32)
        {
            // Callers that depend on the signal wait for the exit, or take the process's lock.
            let _ = rustix::process::pidfd_send_signal(fd, signal);
        }
    }

    /// Waits for the process to exit; returns false on timeout.
    pub fn wait(self, timeout: Duration) -> bool {
        // The pidfd may also be missing for lack of descriptors.
        let Some(fd) = self.pidfd() else {
            return !self.is_alive();
        };
        wait_readable(&fd, timeout)
    }

    /// Asks the process to exit, and sends SIGKILL after `timeout`.
    pub fn end(self, timeout: Duration) {
        // Both signals are sent: SIGTERM alone would begin a drain, and a background job without a handler
        // ignores SIGINT.
        self.signal(Signal::SIGINT);
        self.signal(Signal::SIGTERM);
        if !self.wait(timeout) {
            self.signal(Signal::SIGKILL);
            self.wait(Duration::from_secs(5));
        }
    }

    /// Records the process in a file.
    pub fn save(self, path: &Path) -> Result<()> {
        let text = FORMAT.encode(&self);
        // A monitor and its child may write the same record at once.
        let file = AtomicFile::new(path).unsynced().shared();
        file.write(&text)
            .or_else(|error| overwrite(path, &text).map_err(|_| error))
            .with_context(|| format!("write {path:?}"))
    }

    /// Records the calling process under a role of `skiff up`. Fails if another process has that role.
    pub fn record_current(run: &Path, role: &str) -> Result<()> {
        let path = file(run, role);
        let current = Self::current().context("inspect this process")?;
        if let Some(other) = Self::load(&path).filter(|other| *other != current) {
            anyhow::bail!("another {role} is already running (process {})", other.pid());
        }
        current.save(&path)
    }

    /// Loads the recorded process, if it is still alive.
    pub fn load(path: &Path) -> Option<Self> {
        // Records are not fsynced, so a power loss can tear one; its process is then gone. See also
        // `check_records` and `check_readable`.
        FORMAT.read::<Self>(path).ok()?.filter(|p| p.is_alive())
    }
}

/// Returns a child's exit code as a shell would.
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(128 + status.signal().unwrap_or(0))
}

/// Returns the standard output of a program that has succeeded. The message of one that has failed is the
/// error.
pub fn stdout_of(output: &Output) -> Result<String> {
    let message = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{}", message.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Whether SIGKILL is pending. Source: proc_pid_status(5), `SigPnd` and `ShdPnd`.
fn has_pending_kill(status: &str) -> bool {
    status
        .lines()
        .filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")))
        .filter_map(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .any(|mask| mask & (1 << (Signal::SIGKILL as u64 - 1)) != 0)
}

/// Whether the process is exiting: `PF_EXITING` in its flags. Source: proc_pid_stat(5), field 9.
fn is_exiting(stat: &str) -> bool {
    const PF_EXITING: u64 = 4;
    let fields = stat.rsplit_once(')').map(|(_, rest)| rest);
    let flags = fields.and_then(|rest| rest.split_whitespace().nth(6)?.parse::<u64>().ok());
    flags.is_some_and(|flags| flags & PF_EXITING != 0)
}

/// Waits until a file descriptor is readable; returns false on timeout.
pub fn wait_readable(fd: &OwnedFd, timeout: Duration) -> bool {
    let begin = Instant::now();
    let ready = rustix::io::retry_on_intr(|| {
        // A time too long for the kernel is no limit.
        let left = Timespec::try_from(timeout.saturating_sub(begin.elapsed())).ok();
        poll(&mut [PollFd::new(fd, PollFlags::IN)], left.as_ref())
    });
    ready == Ok(1)
}

/// Takes a lock that one process holds while it runs; `None` if another still holds it after `timeout`. A
/// process that was just killed holds it until it has exited.
pub fn lock(file: File, timeout: Duration) -> std::io::Result<Option<File>> {
    let end = Instant::now() + timeout;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) if Instant::now() < end => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// Returns the device and inode number that identify a file.
pub fn inode(path: impl AsRef<Path>) -> Option<(u64, u64)> {
    let found = std::fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

/// Returns the path for starting this program again, which is its replacement if it was replaced.
pub fn own_program() -> PathBuf {
    let shown = std::env::current_exe().ok();
    // The fallback avoids /proc/self, because another process may execute the path.
    shown
        .and_then(existing_binary)
        .unwrap_or_else(|| format!("/proc/{}/exe", std::process::id()).into())
}

/// Returns the existing file at the path that the kernel shows for a binary. Source: proc_pid_exe(5), on
/// unlinked binaries.
fn existing_binary(shown: PathBuf) -> Option<PathBuf> {
    let replaced = shown.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
    let candidates = [Some(shown.as_path()), replaced.map(Path::new)];
    candidates
        .into_iter()
        .flatten()
        .find(|path| path.exists())
        .map(Path::to_owned)
}

/// Returns the path of the record of a process of `skiff up`.
pub fn file(run: &Path, role: &str) -> PathBuf {
    run.join(format!("{role}.json"))
}

/// Returns the path of a foreground process's record, which is separate so that no monitor adopts the
/// process.
fn foreground_file(run: &Path, role: &str) -> PathBuf {
    run.join(format!("{role}.foreground.json"))
}

/// Returns the paths of both records of a role.
fn files(run: &Path, role: &str) -> std::array::IntoIter<PathBuf, 2> {
    [file(run, role), foreground_file(run, role)].into_iter()
}

/// Whether the monitor of this run directory started this process.
pub fn has_monitor(run: &Path) -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|path| Path::new(&path) == notify_socket(run))
}

/// Replaces the JSON in an existing file with one write and without a new block, so that a restart works on a
/// full disk.
fn overwrite(path: &Path, json: &str) -> std::io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let width = usize::try_from(file.metadata()?.len()).unwrap_or(0);
    file.write_all_at(format!("{json:width$}").as_bytes(), 0)
}

/// Records this process: for the monitor if that started it (it may have been killed before recording it),
/// else for commands that list processes. Only the sole process of its role may call this, because it
/// overwrites the record of any other.
pub fn register(run: &Path, role: &str) -> Result<()> {
    let file = if has_monitor(run) { file } else { foreground_file };
    Process::current().map_or(Ok(()), |current| current.save(&file(run, role)))
}

/// Returns the running processes of a role: that of `skiff up`, and one in the foreground.
pub fn running(run: &Path, role: &str) -> impl Iterator<Item = Process> {
    files(run, role).filter_map(|file| Process::load(&file))
}

/// Opens the records of the running processes of a role. A new process replaces its file, and with it any
/// lock on that.
pub fn open_records(run: &Path, role: &str) -> std::io::Result<Vec<File>> {
    files(run, role)
        .filter(|file| Process::load(file).is_some())
        .filter_map(|file| skiff_support::absence::if_present(File::open(file)).transpose())
        .collect()
}

pub fn is_running(run: &Path, role: &str) -> bool {
    running(run, role).next().is_some()
}

/// Invalidates the record of a process. The file stays, so that a successor can be recorded on a full disk.
pub fn unregister(run: &Path, role: &str, process: Process) -> Result<()> {
    let none = Process {
        start_time: 0,
        ..process
    };
    let mut own = files(run, role).filter(|file| Process::load(file) == Some(process));
    own.try_for_each(|file| none.save(&file))
}

pub const ROLES: [&str; 3] = ["monitor", "server", "agent"];
pub const SWITCH: &str = "switch";
/// The files of the switch's router, in the run directory.
pub const SWITCH_DIR: &str = "switch-network";
pub const SWITCH_MONITOR: &str = "switch-monitor";
/// The further roles in a cluster with several nodes on this machine.
pub const SWITCH_ROLES: [&str; 2] = [SWITCH_MONITOR, SWITCH];
pub const ALL_ROLES: [&str; 5] = ["monitor", "server", "agent", SWITCH_MONITOR, SWITCH];

/// Returns the process of `skiff up` that has this role. If that process was just killed, waits for its exit,
/// so that a replacement can start, and returns `None`.
pub fn surviving(run: &Path, role: &str) -> Option<Process> {
    let process = Process::load(&file(run, role))?;
    if !process.is_dying() {
        return Some(process);
    }
    let has_exited = process.wait(Duration::from_secs(30));
    (!has_exited).then_some(process)
}

/// Refuses a run directory with records of a newer release, whose processes would otherwise look stopped.
pub fn check_records(run: &Path) -> Result<()> {
    check_errors(run, |error| matches!(error, FormatError::Unsupported { .. }))
}

/// Fails if a record cannot be read, because its process would look stopped.
pub fn check_readable(run: &Path) -> Result<()> {
    check_errors(run, |error| matches!(error, FormatError::Read { .. }))
}

fn check_errors(run: &Path, is_fatal: fn(&FormatError) -> bool) -> Result<()> {
    let paths = ALL_ROLES.iter().flat_map(|role| files(run, role));
    let mut errors = paths.filter_map(|path| FORMAT.read::<Process>(&path).err());
    errors.find(is_fatal).map_or(Ok(()), |error| Err(error.into()))
}

/// Whether a file is the record of a process, running or not.
pub fn is_record(path: &Path) -> bool {
    matches!(FORMAT.read::<Process>(path), Ok(Some(_)))
}

/// Returns the path of the socket on which the monitor receives its children's notifications.
pub fn notify_socket(run: &Path) -> PathBuf {
    run.join("notify.sock")
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[test]
    fn a_process_that_has_to_die_is_told_from_one_that_lives() {
        let status =
            |private: &str, shared: &str| format!("Name:\tx\nSigPnd:\t{private}\nShdPnd:\t{shared}\n");
        let none = "0000000000000000";
        let kill = "0000000000000100";
        let term = "0000000000004000";
        assert!(has_pending_kill(&status(kill, none)));
        assert!(has_pending_kill(&status(none, kill)));
        assert!(!has_pending_kill(&status(term, none)));
        assert!(is_exiting("7 (a) b) R 1 7 7 0 -1 4194564 1 0"));
        assert!(!is_exiting("7 (a) b) R 1 7 7 0 -1 4194560 1 0"));
        assert!(!Process::current().unwrap().is_dying());
    }

    #[test]
    fn a_record_of_release_0_1_0_is_read_and_a_newer_one_refused() {
        let golden = Path::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/golden/v1/process.json"
        ));
        let fields: serde_json::Value = serde_json::from_slice(&std::fs::read(golden).unwrap()).unwrap();
        let process: Process = FORMAT.read(golden).unwrap().unwrap();
        assert_eq!(serde_json::to_value(process).unwrap(), fields);

        let run = tempfile::tempdir().unwrap();
        std::fs::write(file(run.path(), "agent"), "").unwrap();
        check_records(run.path()).unwrap();
        std::fs::write(file(run.path(), "agent"), r#"{"version":2}"#).unwrap();
        let refusal = check_records(run.path()).unwrap_err().to_string();
        assert!(refusal.contains("agent.json\" has format version 2"), "{refusal}");
    }

    #[test]
    fn a_replaced_program_is_started_again_from_where_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("skiff");
        let shown = dir.path().join("skiff (deleted)");
        assert_eq!(existing_binary(shown.clone()), None);
        std::fs::write(&program, "").unwrap();
        assert_eq!(existing_binary(shown), Some(program.clone()));
        assert_eq!(existing_binary(program.clone()), Some(program));
    }

    #[test]
    fn a_process_is_alive_until_it_ends_and_its_pid_alone_says_nothing() {
        let piped = || std::process::Stdio::piped();
        let mut cat = std::process::Command::new("cat");
        let mut child = cat.arg("-").stdin(piped()).stdout(piped()).spawn().unwrap();
        // The child's arguments become readable a moment after its start, at the latest when it responds.
        child.stdin.as_mut().unwrap().write_all(b"!").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let process = Process::find(child.id() as i32).unwrap();
        assert!(process.is_alive() && !process.has_our_program());
        assert_eq!(process.options("cat"), ["-"]);
        assert!(
            !Process {
                start_time: process.start_time + 1,
                ..process
            }
            .is_alive()
        );
        assert!(!process.wait(Duration::ZERO));
        process.end(Duration::from_secs(10));
        child.wait().unwrap();
        assert!(!process.is_alive());
        assert!(process.wait(Duration::ZERO));
    }

    #[test]
    fn an_unreadable_record_is_told_from_a_torn_one() {
        let run = tempfile::tempdir().unwrap();
        std::fs::write(file(run.path(), "agent"), "").unwrap();
        check_readable(run.path()).unwrap();
        let record = file(run.path(), "monitor");
        std::os::unix::fs::symlink(&record, &record).unwrap();
        assert!(check_readable(run.path()).is_err());
    }
}
