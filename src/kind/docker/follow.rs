//! Keeps the records of real containers in step with their engine.
//!
//! The engine gives the address and the ports of a container that has ended to the next one that starts, and
//! an outdated record would lead to that one. So every command that starts a container first updates all
//! records.

use std::{
    ffi::OsString,
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::{
    Link, args,
    engine::RealEngine,
    network::{self, NAME},
};
use crate::{
    args::Engine, kind::warn, output::error_chain, process::wait_readable, topology::network as stored,
};

/// The name under which skiff runs [`watch`].
pub const WATCHER: &str = "skiff-container-watcher";
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);

/// Runs a command line that may start containers. `networks` are those that it names for a new one.
pub fn start_containers(link: &Link<'_>, networks: &[String]) -> Result<i32> {
    if networks.iter().any(|name| name == NAME) {
        // If the network cannot be created, the real program says what is wrong.
        let _ = network::ensure_real(link.real);
    }
    let is_shared = |name: &String| link.is_kind(name) || link.is_joined(name);
    if !networks.iter().any(is_shared) {
        // Without a cluster, the next `kind create` updates the records.
        if !link.nodes.is_empty() && !stored::containers(&link.base)?.is_empty() {
            // If the engine does not run, the real program says so.
            let _ = network::adopt(link.real, &link.base);
        }
        return link.pass_on();
    }
    refresh_before_start(link);
    if args::may_detach(link.words) {
        return run_and_adopt(link);
    }
    // The real program replaces this process, so that it gets the user's signals.
    Command::new("/proc/self/exe")
        .arg0(WATCHER)
        .args([link.real.kind.program(), &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .context("start the process that records the container")?;
    link.pass_on()
}

/// Takes the addresses and ports out of the records of the containers that have ended unnoticed.
pub fn refresh_before_start(link: &Link<'_>) {
    // If the engine does not run, the real program says so.
    let _ = network::refresh_all(link.real, &link.base);
}

/// Runs the command with the real program, and then records what it has changed.
pub fn run_and_adopt(link: &Link<'_>) -> Result<i32> {
    let code = link.real.run(link.words)?;
    adopt_after(link, code);
    Ok(code)
}

/// Updates the records after a command of the real program. One that has failed may have changed some
/// containers too, and has said why if the engine does not run.
pub fn adopt_after(link: &Link<'_>, code: i32) {
    if let Err(error) = network::adopt(link.real, &link.base)
        && code == 0
    {
        warn(&format!(
            "kind's nodes do not know of the change: {}",
            error_chain(&error)
        ));
    }
}

/// Updates the records while a command runs a container in the foreground, and once after it. The words are
/// the engine and the command's process ID. The pauses grow, because the container may run for days.
pub fn watch(words: &[OsString]) -> Result<i32> {
    let [program, pid] = words else {
        bail!("expected an engine and a process ID");
    };
    let mut engines = [Engine::Docker, Engine::Podman].into_iter();
    let engine = engines.find(|engine| program == engine.program());
    let real = RealEngine::find(engine.context("unknown engine")?);
    let pid = Pid::from_raw(pid.to_string_lossy().parse()?).context("invalid process ID")?;
    let command = pidfd_open(pid, PidfdFlags::empty())?;
    let base = crate::kind::base()?;
    let begun = Instant::now();
    loop {
        let has_ended = wait_readable(&command, SHORTEST_PAUSE.max(begun.elapsed() / 4));
        network::adopt(&real, &base)?;
        if has_ended {
            return Ok(0);
        }
    }
}
