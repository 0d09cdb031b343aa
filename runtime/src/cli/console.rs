//! Passes terminals to a console socket, and controls our own terminal.

use std::{io, os::fd::OwnedFd, path::Path};

use rustix::{
    fs::{Mode, OFlags},
    termios::{self, OptionalActions, Termios},
};
use skiff_sys::process::Child;

use crate::error::Context;

/// Sends a terminal's master to the listener at `socket`, with a name as runc does.
pub(super) fn send(socket: &Path, console: &OwnedFd) -> io::Result<()> {
    crate::container::send_descriptor(socket, b"/dev/ptmx", console)
        .context(|| format!("send the terminal to the console socket {socket:?}"))
}

/// Sends a process's pidfd to the listener at `socket`, with a name as runc does.
pub(super) fn send_pidfd(socket: &Path, child: &Child) -> io::Result<()> {
    crate::container::send_descriptor(socket, b"pidfd", &child.pidfd)
        .context(|| format!("send the process to the pidfd socket {socket:?}"))
}

/// Checks that we have a terminal. A foreground process with a terminal would otherwise get no input. As in
/// runc, any standard stream or the controlling terminal will do.
pub(super) fn check_own() -> io::Result<()> {
    if skiff_sys::file::standard_streams()
        .into_iter()
        .any(termios::isatty)
    {
        return Ok(());
    }
    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    let opened = rustix::fs::open("/dev/tty", flags, Mode::empty());
    opened.map(drop).context(|| "open /dev/tty".into())
}

/// Keeps our own terminal in raw input mode, and restores it on drop.
#[derive(Debug)]
pub(super) struct RawModeGuard {
    before: Option<Termios>,
}

impl RawModeGuard {
    /// Switches the terminal on stdin to raw mode. Does nothing if stdin is not a terminal.
    pub fn new() -> Self {
        let stdin = io::stdin();
        let Ok(before) = termios::tcgetattr(&stdin) else {
            return RawModeGuard { before: None };
        };
        let mut raw = before.clone();
        raw.make_raw();
        // The container's terminal leaves newline translation to ours.
        raw.output_modes = before.output_modes;
        // If the terminal stays as it is, input still arrives, line by line.
        let _ = termios::tcsetattr(&stdin, OptionalActions::Flush, &raw);
        RawModeGuard { before: Some(before) }
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            // A terminal that has hung up needs no restoring.
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Flush, before);
        }
    }
}

/// Copies our terminal's size to `console`.
pub(super) fn copy_size(console: &OwnedFd) {
    // If either side is no terminal any more, the size stays.
    if let Ok(size) = termios::tcgetwinsize(io::stdin()) {
        let _ = termios::tcsetwinsize(console, size);
    }
}
