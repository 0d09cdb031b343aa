//! The main process of `skiff-agent.service`, and the agent's parent.
//!
//! systemd starts the next agent only when the main process has exited, but a draining agent keeps running.
//! This process therefore exits in the agent's place. It passes notifications on, because systemd accepts
//! only those of the main process.

use std::{os::fd::AsRawFd as _, path::Path, process::Command};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use rustix::event::{PollFd, PollFlags, poll};

use super::{CHILD_STOP_TIMEOUT, FdStore, block_signals, max_stored_fds, notify, retired, spawn_child};
use crate::{
    paths::Paths,
    process::{self, Process},
    systemd::{systemctl, units},
};

const ROLE: &str = "agent";

/// Whether systemd has started this process for the agent's unit, and a child would not lose its pods'
/// limits.
pub fn is_main_process() -> bool {
    // A process that cannot read its cgroup runs the agent itself.
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    std::env::var_os("NOTIFY_SOCKET").is_some()
        && std::env::var_os(retired::VARIABLE).is_none()
        && cgroups
            .lines()
            .any(|line| Path::new(line).ends_with(units::AGENT))
        && super::scope::allows_parent()
}

/// Runs the agent with this process's arguments until it exits or retires, and returns the exit code. Calls
/// `started` when the arguments are no longer needed.
pub fn run(paths: &Paths, started: impl FnOnce()) -> Result<i32> {
    let stored = skiff_sys::process::take_listen_fds()
        .into_iter()
        .take(max_stored_fds());
    let stored: FdStore = stored.map(|(name, fd)| (fd.as_raw_fd(), (name, fd))).collect();
    let run = &paths.run;
    std::fs::create_dir_all(run.join(ROLE)).with_context(|| format!("create a directory in {run:?}"))?;
    let socket_path = run.join(ROLE).join("notify.sock");
    // If an earlier main process was killed, its agent still runs and must retire.
    for orphan in process::running(run, ROLE).filter(|agent| agent.notifies(&socket_path)) {
        retired::retire(run, ROLE, orphan);
    }
    let signals = block_signals(&[Signal::SIGTERM, Signal::SIGINT, Signal::SIGPWR, Signal::SIGCHLD])?;
    let socket = notify::listen(&socket_path)?;
    let mut command = Command::new(process::own_program());
    command.args(std::env::args_os().skip(1));
    let mut child = spawn_child(command, &socket_path, &stored, None).context("start the agent")?;
    drop(stored);
    started();
    // A failure only costs memory.
    let _ = skiff_sys::process::forget_unused_pages();
    while let Some(agent) = Process::from_child(&child) {
        if retired::has_left(run, ROLE, agent) && agent.is_alive() {
            return Ok(0);
        }
        let mut events = [
            PollFd::new(&signals, PollFlags::IN),
            PollFd::new(&socket, PollFlags::IN),
        ];
        rustix::io::retry_on_intr(|| poll(&mut events, None)).context("poll")?;
        while let Ok(message) = notify::receive(&socket) {
            if let Err(error) = notify::forward(message) {
                eprintln!("skiff agent: failed to notify systemd: {error}");
            }
        }
        while let Some(signal) = signals.read_signal()? {
            match Signal::try_from(signal.ssi_signo.cast_signed())? {
                Signal::SIGCHLD => {}
                Signal::SIGPWR => agent.signal(Signal::SIGPWR),
                signal => {
                    // The socket is closed so that the agent cannot block on sending to it.
                    drop(socket);
                    if signal == Signal::SIGTERM && will_restart() {
                        retired::retire(run, ROLE, agent);
                    } else {
                        agent.end(CHILD_STOP_TIMEOUT);
                        retired::end_all(run, ROLE);
                    }
                    return Ok(0);
                }
            }
        }
    }
    Ok(process::exit_code(child.wait().context("wait for the agent")?))
}

/// Whether another agent will follow. systemd sends the same signal for a stop and for a restart.
fn will_restart() -> bool {
    // If systemd does not answer, the agent ends as for a stop, and no process is left behind.
    systemctl(&["list-jobs", "--no-legend", "--full", units::AGENT])
        .is_ok_and(|jobs| !jobs.split_whitespace().any(|word| word == "stop"))
}
