//! Waiting for a process in the foreground: signals are forwarded, a terminal is relayed, its exit code
//! becomes ours.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    thread::{self, JoinHandle},
};

use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{WaitOptions, WaitStatus},
};
use skiff_sys::process::{Child, pidfd_signal};

use super::{
    console::{self, RawModeGuard},
    readiness::Relay,
};
use crate::error::Context;

/// Queues signals from its own creation on, to forward them to a process that may not exist yet.
#[derive(Debug)]
pub(super) struct Watch {
    signals: SignalFd,
}

impl Watch {
    /// Blocks all signals that a process can forward.
    pub fn new() -> io::Result<Self> {
        let mut mask = SigSet::all();
        // These signals report our own faults, so they stay unblocked.
        for own in [
            Signal::SIGSEGV,
            Signal::SIGBUS,
            Signal::SIGILL,
            Signal::SIGFPE,
            Signal::SIGABRT,
            Signal::SIGPIPE,
        ] {
            mask.remove(own);
        }
        mask.thread_block()?;
        Ok(Watch {
            signals: SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
        })
    }

    /// Waits for `child` and forwards its readiness through `relay`. Returns its exit code, or 128 plus the
    /// signal that killed it.
    pub fn wait(&self, child: &Child, console: Option<OwnedFd>, mut relay: Option<Relay>) -> io::Result<i32> {
        let raw = console.as_ref().map(|_| RawModeGuard::new());
        let mut screen = None;
        if let Some(console) = &console {
            console::copy_size(console);
            screen = Some(connect(console, child)?);
        }
        let status = self.relay(child, console.as_ref(), &mut relay)?;
        if let Some(relay) = &relay {
            relay.pass_on_rest()?;
        }
        if let Some(screen) = screen {
            // A panic of the thread has been printed, and must not hide the exit code.
            let _ = screen.join();
        }
        drop(raw);
        Ok(crate::container::exit_code(status))
    }

    fn relay(
        &self,
        child: &Child,
        console: Option<&OwnedFd>,
        readiness: &mut Option<Relay>,
    ) -> io::Result<WaitStatus> {
        // The child may have exited before the watch was set up.
        if let Some(status) = reap(child) {
            return Ok(status);
        }
        loop {
            let mut polled = vec![PollFd::new(&self.signals, PollFlags::IN)];
            if let Some(relay) = &*readiness {
                polled.push(PollFd::from_borrowed_fd(relay.as_fd(), PollFlags::IN));
            }
            rustix::io::retry_on_intr(|| poll(&mut polled, None)).context(|| "poll".into())?;
            let ready: Vec<bool> = polled.iter().map(|p| !p.revents().is_empty()).collect();
            if ready.get(1) == Some(&true)
                && let Some(relay) = &*readiness
                && relay.pass_on()?
            {
                *readiness = None;
            }
            if ready[0]
                && let Some(status) = self.signals(child, console)?
            {
                return Ok(status);
            }
        }
    }

    fn signals(&self, child: &Child, console: Option<&OwnedFd>) -> io::Result<Option<WaitStatus>> {
        while let Ok(Some(info)) = self.signals.read_signal() {
            match info.ssi_signo as i32 {
                libc::SIGCHLD => {
                    if let Some(status) = reap(child) {
                        return Ok(Some(status));
                    }
                }
                libc::SIGWINCH if let Some(console) = console => console::copy_size(console),
                // The kernel sends these signals for our own terminal, so they are not forwarded.
                libc::SIGTTIN | libc::SIGTTOU | libc::SIGTSTP | libc::SIGURG => (),
                signal => {
                    // The signal fails if the process has exited, which SIGCHLD reports.
                    let _ = pidfd_signal(child.pidfd.as_fd(), signal);
                }
            }
        }
        Ok(None)
    }
}

/// Reaps exited children up to `child`, and returns its status. No other child is waited for after that.
fn reap(child: &Child) -> Option<WaitStatus> {
    // The wait fails if no child is left.
    while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
        if pid.as_raw_nonzero().get() as u32 == child.pid {
            return Some(status);
        }
    }
    None
}

/// Copies stdin to the terminal, and the terminal's output to stdout. Each direction has a thread, because
/// either may block, possibly on the other. Returns the output thread, which ends once `child` has exited and
/// the terminal is drained.
fn connect(console: &OwnedFd, child: &Child) -> io::Result<JoinHandle<()>> {
    let keys = console.try_clone()?;
    let screen = console.try_clone()?;
    let child = child.pidfd.try_clone()?;
    thread::Builder::new().spawn(move || while copy(io::stdin(), &keys) {})?;
    thread::Builder::new().spawn(move || {
        loop {
            let mut polled = [&screen, &child].map(|fd| PollFd::new(fd, PollFlags::IN));
            match poll(&mut polled, None) {
                Err(rustix::io::Errno::INTR) => (),
                Ok(_) if !polled[0].revents().is_empty() && copy(&screen, io::stdout()) => (),
                _ => return,
            }
        }
    })
}

/// Copies one chunk, blocking until there is one. Returns false once either side is closed.
fn copy(from: impl AsFd, to: impl AsFd) -> bool {
    let wait = |fd, flags| poll(&mut [PollFd::from_borrowed_fd(fd, flags)], None);
    let mut buffer = [0; 8192];
    let n = loop {
        match rustix::io::read(&from, &mut buffer) {
            Err(rustix::io::Errno::INTR) => (),
            // Another process may have made the descriptor non-blocking.
            Err(rustix::io::Errno::AGAIN) => {
                // After a failed wait, the next attempt shows whether the descriptor still works.
                let _ = wait(from.as_fd(), PollFlags::IN);
            }
            // An error means a terminal whose other end is closed.
            Ok(0) | Err(_) => return false,
            Ok(n) => break n,
        }
    };
    let mut left = &buffer[..n];
    while !left.is_empty() {
        match rustix::io::write(&to, left) {
            Ok(n) => left = &left[n..],
            Err(rustix::io::Errno::INTR) => (),
            Err(rustix::io::Errno::AGAIN) => {
                // After a failed wait, the next attempt shows whether the descriptor still works.
                let _ = wait(to.as_fd(), PollFlags::OUT);
            }
            Err(_) => return false,
        }
    }
    true
}
