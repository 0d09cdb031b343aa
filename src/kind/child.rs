//! Runs a function in a child process, because entering a namespace cannot be undone.

use std::{fs::File, os::fd::BorrowedFd};

use anyhow::{Context as _, Result};
use nix::{
    sys::wait::{WaitStatus, waitpid},
    unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout},
};
use skiff_sys::process::{self, Forked};

use crate::output::error_chain;

pub struct Child(Pid);

impl Child {
    /// Waits for the child, and returns its exit code as a shell would.
    pub fn wait(self) -> Result<i32> {
        loop {
            match waitpid(self.0, None).context("wait for a child process")? {
                WaitStatus::Exited(_, code) => return Ok(code),
                WaitStatus::Signaled(_, signal, _) => return Ok(128 + signal as i32),
                _ => {}
            }
        }
    }
}

/// Starts a child that has only the standard streams and `keep`. It exits with the code that `work` returns,
/// or prints the error and exits with 1. The caller must have a single thread, and `work` must own no
/// descriptor outside `keep`.
pub fn fork(keep: &[BorrowedFd<'_>], work: impl FnOnce() -> Result<i32>) -> Result<Child> {
    if let Forked::Parent(child) = process::fork().context("start a child process")? {
        return Ok(Child(Pid::from_raw(child.pid.cast_signed())));
    }
    let closed = process::close_from(3, keep).context("close the parent's descriptors");
    process::exit(closed.and_then(|()| work()).unwrap_or_else(|error| {
        eprintln!("Error: {}", error_chain(&error));
        1
    }))
}

pub fn null() -> Result<File> {
    let opened = File::options().read(true).write(true).open("/dev/null");
    opened.context("open /dev/null")
}

/// Replaces the standard streams of this process.
pub fn redirect([input, output, errors]: [BorrowedFd<'_>; 3]) -> Result<()> {
    dup2_stdin(input)?;
    dup2_stdout(output)?;
    Ok(dup2_stderr(errors)?)
}
