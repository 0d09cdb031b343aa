//! Fails one file operation of an unmodified program. The main path is [`inject`].
//!
//! A thread loads a seccomp filter and starts the program, which inherits it. Another thread answers the
//! filter's notifications (seccomp_unotify(2)). It numbers the operations of the program's threads and
//! children in one sequence, and leaves out the monitors of `skiff up` with their children, which outlive the
//! command. Only root may load a filter without `no_new_privs`, under which `newuidmap` would not work; the
//! program itself may run as any user.

mod calls;

use std::{
    fs,
    os::fd::{AsFd as _, OwnedFd},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
};

use anyhow::{Context as _, Result};
use nix::libc;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use skiff_sys::notify::{self, Call};

pub use self::calls::{Effect, Operation};

/// The way in which an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL ends the command before the operation. So it does the child that asked for the operation,
    /// unless that has a session of its own.
    Kill,
    /// The operation returns ENOSPC. If it needs no space, the next one that does is failed.
    NoSpace,
}

/// The file operations of a command.
#[derive(Debug, Default)]
pub struct Trace {
    /// The operations in their order, including the one that failed.
    pub operations: Vec<Operation>,
    /// The operation that failed, if the command got that far.
    pub failed: Option<Operation>,
}

/// The state of the thread that answers.
struct Supervisor {
    dirs: Vec<PathBuf>,
    fault: Option<(Fault, usize)>,
    trace: Trace,
}

/// Calls `start`, which runs one command to its end, and records the command's operations below `dirs`.
/// `fault` names the one to fail, counted from 1.
///
/// # Errors
/// [`UnmetNeed`](crate::UnmetNeed) for an ordinary user, and the error of `start`.
pub fn inject<T: Send>(
    dirs: &[PathBuf],
    fault: Option<(Fault, usize)>,
    start: impl FnOnce() -> Result<T> + Send,
) -> Result<(T, Trace)> {
    crate::need_root()?;
    let supervisor = Arc::new(Mutex::new(Some(Supervisor {
        dirs: dirs.to_vec(),
        fault,
        trace: Trace::default(),
    })));
    let (sender, listeners) = mpsc::channel();
    let shared = supervisor.clone();
    // This thread is not joined, because it must answer for as long as a process has the filter.
    thread::spawn(move || listeners.iter().for_each(|listener| serve(&listener, &shared)));
    let filtered = move || {
        let listener =
            skiff_sys::seccomp::load_filter(&calls::filter(), libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
        sender.send(listener?.context("the filter has no listener")?)?;
        start()
    };
    let result = thread::scope(|scope| scope.spawn(filtered).join());
    let ended = supervisor.lock().unwrap_or_else(PoisonError::into_inner).take();
    let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    Ok((result, ended.context("the trace is gone")?.trace))
}

/// Answers calls until no process has the filter. Without a supervisor, they all go ahead.
fn serve(listener: &OwnedFd, supervisor: &Mutex<Option<Supervisor>>) {
    // This only saves time.
    let _ = notify::wake_synchronously(listener.as_fd());
    loop {
        let mut ready = [PollFd::new(listener, PollFlags::IN)];
        match poll(&mut ready, None) {
            Err(Errno::INTR) => continue,
            Ok(_) if ready[0].revents().contains(PollFlags::IN) => {}
            _ => return,
        }
        // Receiving and answering fail if a signal has ended the call meanwhile.
        let Ok(call) = Call::receive(listener.as_fd()) else {
            continue;
        };
        let mut supervisor = supervisor.lock().unwrap_or_else(PoisonError::into_inner);
        let errno = supervisor.as_mut().and_then(|supervisor| supervisor.judge(&call));
        let _ = call.answer(errno);
    }
}

impl Supervisor {
    /// Records a call, and returns its error if it is the one to fail.
    fn judge(&mut self, call: &Call<'_>) -> Option<i32> {
        let operation = calls::describe(call)?;
        if !self.dirs.iter().any(|dir| operation.path.starts_with(dir)) {
            return None;
        }
        let lineage = lineage(call.thread)?;
        call.check_waiting().ok()?;
        self.trace.operations.push(operation.clone());
        let (fault, number) = self.fault?;
        if self.trace.operations.len() < number || (fault == Fault::NoSpace && !operation.needs_space()) {
            return None;
        }
        self.fault = None;
        self.trace.failed = Some(operation);
        if fault == Fault::NoSpace {
            return Some(libc::ENOSPC);
        }
        // The command goes first, so that it cannot react to the death of its child.
        let session = lineage.last()?.session;
        for process in lineage.iter().rev().filter(|process| process.session == session) {
            let _ = kill_process(process.pid, Signal::KILL);
        }
        // The error keeps the kernel from carrying out the call of a process that is dying.
        (lineage.first()?.session == session).then_some(libc::EINTR)
    }
}

struct Ancestor {
    pid: Pid,
    session: i32,
}

/// Returns the process of a thread and its ancestors, up to the command. Returns `None` for a thread of this
/// test, of a monitor or its children, or of an orphan.
fn lineage(thread: i32) -> Option<Vec<Ancestor>> {
    let mut lineage = Vec::new();
    let mut next = thread;
    loop {
        let status = fs::read_to_string(format!("/proc/{next}/status")).ok()?;
        let field = |name: &str| -> Option<i32> {
            let values = status.lines().find_map(|line| line.strip_prefix(name))?;
            values.split_whitespace().next()?.parse().ok()
        };
        let pid = field("Tgid:")?;
        if pid.cast_unsigned() == std::process::id() {
            return (!lineage.is_empty()).then_some(lineage);
        }
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let mut words = command.split(|byte| *byte == 0);
        if words.any(|word| word == b"monitor" || word == b"switch-monitor") {
            return None;
        }
        lineage.push(Ancestor {
            pid: Pid::from_raw(pid)?,
            session: field("NSsid:")?,
        });
        next = field("PPid:")?;
    }
}
