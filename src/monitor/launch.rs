//! Starts a monitor, and waits for its report.
//!
//! The command that starts a monitor may be killed at any moment, and the next command must find what it has
//! left. A monitor therefore does nothing until that command has recorded it, and its log is locked until it
//! has reported.

use std::{
    io::{self, BufRead as _, BufReader},
    os::fd::OwnedFd,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};

use super::{READY, STOP_TIMEOUT, last_line, open_log};
use crate::{
    paths::Paths,
    process::{self, Process, SWITCH, SWITCH_MONITOR},
    settings::{CONFIG_VARIABLE, Settings},
};

/// Tells a monitor that its standard input ends once it is recorded.
const AWAITS_RECORD: &str = "SKIFF_AWAITS_RECORD";

/// Waits in a new monitor until its starter has recorded it. Fails if the starter was killed before that.
pub(super) fn await_record(paths: &Paths, role: &str) -> Result<()> {
    if std::env::var_os(AWAITS_RECORD).is_none() {
        return Ok(());
    }
    io::copy(&mut io::stdin(), &mut io::sink()).context("wait for the starting command")?;
    ensure!(
        Process::load(&process::file(&paths.run, role)) == Process::current(),
        "the command that started this {role} was interrupted"
    );
    Ok(())
}

/// Unlocks the log of the calling monitor, which is its standard error.
pub(super) fn end_start() {
    // Standard error may be a file that takes no locks, if a person has started the monitor.
    let _ = rustix::fs::flock(io::stderr(), rustix::fs::FlockOperation::Unlock);
}

/// Whether a node's monitor has reported, if it runs.
pub fn has_reported(paths: &Paths) -> bool {
    open_log(paths, "monitor").is_ok_and(|log| log.try_lock().is_ok())
}

/// Waits until the monitor that an earlier command has started for a node has reported. That command may have
/// been killed while it waited itself.
pub fn wait_for_running(paths: &Paths, timeout: Duration) -> Result<()> {
    let unlocked = process::lock(open_log(paths, "monitor")?, timeout).context("lock the monitor's log")?;
    ensure!(
        unlocked.is_some(),
        "the server is not ready in time; its log ends with: {}",
        last_line(paths, "server")
    );
    ensure!(
        process::surviving(&paths.run, "monitor").is_some(),
        "the server did not start: {}",
        last_line(paths, "server")
    );
    Ok(())
}

/// Returns a command that runs this program with these directories.
pub fn own_command(paths: &Paths) -> Command {
    let mut command = Command::new(process::own_program());
    command
        .arg("--data-dir")
        .arg(&paths.data)
        .arg("--run-dir")
        .arg(&paths.run)
        // The options include those of the configuration file. Server and agent inherit this.
        .env(CONFIG_VARIABLE, "/dev/null")
        .current_dir("/");
    command
}

/// A monitor that has not reported yet. The monitor keeps running if this is dropped.
pub struct Launch {
    paths: Paths,
    role: &'static str,
    /// The role of the child whose readiness the monitor reports.
    child: &'static str,
    process: Option<Process>,
    output: OwnedFd,
}

impl Launch {
    /// Starts the monitor of a server and an agent.
    pub fn node(paths: &Paths, settings: &Settings) -> Result<Self> {
        let mut command = own_command(paths);
        command.arg("monitor").args(settings.arguments());
        Self::spawn(paths, "monitor", "server", command)
    }

    /// Starts the monitor of the switch.
    pub fn switch(paths: &Paths) -> Result<Self> {
        let mut command = own_command(paths);
        command.args(["node", SWITCH_MONITOR]);
        Self::spawn(paths, SWITCH_MONITOR, SWITCH, command)
    }

    fn spawn(paths: &Paths, role: &'static str, child: &'static str, mut command: Command) -> Result<Self> {
        let log = open_log(paths, role)?;
        log.lock_shared().context("lock the monitor's log")?;
        let mut monitor = command
            .env(AWAITS_RECORD, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .context("start the monitor")?;
        let process = Process::from_child(&monitor);
        if let Some(process) = process {
            process.save(&process::file(&paths.run, role))?;
        }
        drop(monitor.stdin.take());
        Ok(Self {
            paths: paths.clone(),
            role,
            child,
            process,
            output: monitor.stdout.context("read the monitor's output")?.into(),
        })
    }

    /// Whether the monitor reports or exits within `timeout`.
    pub fn has_reported(&self, timeout: Duration) -> bool {
        process::wait_readable(&self.output, timeout)
    }

    /// Waits until the child is ready.
    pub fn wait(self, timeout: Option<Duration>) -> Result<()> {
        let paths = self.paths;
        let child = self.child;
        ensure!(
            timeout.is_none_or(|timeout| process::wait_readable(&self.output, timeout)),
            "the {child} is not ready in time; its log ends with: {}",
            last_line(&paths, child)
        );
        for line in BufReader::new(std::fs::File::from(self.output)).lines() {
            let line = line?;
            if line == READY {
                return Ok(());
            }
            if let Some(reason) = line.strip_prefix("failed ") {
                // The command that the reason advises may be refused while the monitor runs.
                if let Some(monitor) = self.process {
                    monitor.wait(STOP_TIMEOUT);
                }
                bail!("the {child} did not start: {reason}");
            }
        }
        bail!("the monitor exited: {}", last_line(&paths, self.role))
    }
}
