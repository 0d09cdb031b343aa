//! Agents and switches that have retired, and drain their connections. See `node-agent/src/restart`.
//!
//! The monitor starts a successor at once. For an upgrade, `skiff up` starts a new monitor, which retires the
//! agent once the new server is ready. A monitor that is asked to stop ends the draining agents too.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use skiff_node_agent::RestartConfig;

use super::{CHILD_STOP_TIMEOUT, notify};
use crate::process::{self, Process};

/// The environment variable by which a parent promises to start a successor when its child retires. Any
/// other parent would wait for the child's exit.
pub const VARIABLE: &str = "SKIFF_HANDOVER";
const PREFIX: &str = "draining-";
const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
/// The most retired processes of one role. This bounds the memory and descriptors of a series of restarts.
const MAX_PROCESSES: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the directory for a role's records.
fn dir(run: &Path, role: &str) -> PathBuf {
    run.join(if role == process::SWITCH {
        process::SWITCH_DIR
    } else {
        role
    })
}

fn records(run: &Path, role: &str) -> impl Iterator<Item = PathBuf> {
    // A retired process whose record is missed still exits when its drain times out.
    crate::paths::entries(&dir(run, role))
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .map(|entry| entry.path())
}

/// Returns the retired processes of a role, the oldest first.
pub fn all(run: &Path, role: &str) -> Vec<Process> {
    let mut all = Vec::from_iter(records(run, role).filter_map(|record| Process::load(&record)));
    all.sort_by_key(|process| process.start_time());
    all
}

/// Returns the restart settings of the calling process, given its `--drain-timeout`.
pub fn config(run: &Path, role: &str, drain_timeout: Option<Duration>) -> RestartConfig {
    RestartConfig {
        drain_timeout: match std::env::var_os(VARIABLE) {
            Some(_) => drain_timeout.unwrap_or(DEFAULT_DRAIN_TIMEOUT),
            None => Duration::ZERO,
        },
        predecessor: all(run, role).last().map(|process| process.pid().cast_unsigned()),
    }
}

/// Records that the calling process has retired, and wakes its parent. Ends the oldest ones if there are too
/// many.
pub fn record_current(run: &Path, role: &str) -> Result<()> {
    for oldest in all(run, role).iter().rev().skip(MAX_PROCESSES - 1) {
        tracing::warn!(
            pid = oldest.pid(),
            "too many processes are draining; ending the oldest"
        );
        oldest.signal(Signal::SIGKILL);
    }
    for stale in records(run, role).filter(|record| Process::load(record).is_none()) {
        crate::paths::remove_stale(&stale);
    }
    let current = Process::current().context("inspect this process")?;
    current.save(&dir(run, role).join(format!("{PREFIX}{}.json", current.pid())))?;
    process::unregister(run, role, current)?;
    // The error is ignored, because no monitor listens during an upgrade.
    let _ = notify::send("STOPPING=1");
    Ok(())
}

/// Whether a process has exited or retired.
pub fn has_left(run: &Path, role: &str, process: Process) -> bool {
    let has_role = || process::running(run, role).any(|holder| holder == process);
    !process.is_alive() || all(run, role).contains(&process) && !has_role()
}

/// Makes a process give up its role, and waits until it has. A server exits.
pub fn retire(run: &Path, role: &str, process: Process) {
    process.signal(Signal::SIGTERM);
    let deadline = Instant::now() + CHILD_STOP_TIMEOUT;
    while !has_left(run, role, process) {
        if Instant::now() > deadline {
            process.end(Duration::ZERO);
            return;
        }
        process.wait(POLL_INTERVAL);
    }
}

/// Ends the retired processes of a role, with their connections.
pub fn end_all(run: &Path, role: &str) {
    for process in all(run, role) {
        process.end(Duration::ZERO);
    }
}
