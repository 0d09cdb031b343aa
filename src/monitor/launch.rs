//! Starts a monitor, and waits for its report.

use std::{
    io::{BufRead as _, BufReader},
    os::fd::OwnedFd,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};

use super::{READY, last_line, open_log};
use crate::{
    paths::Paths,
    process::{self, Process, SWITCH, SWITCH_MONITOR},
    settings::{CONFIG_VARIABLE, Settings},
};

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
        Self::spawn(
            paths,
            "monitor",
            "server",
            own_command(paths).arg("monitor").args(settings.arguments()),
        )
    }

    /// Starts the monitor of the switch.
    pub fn switch(paths: &Paths) -> Result<Self> {
        Self::spawn(
            paths,
            SWITCH_MONITOR,
            SWITCH,
            own_command(paths).args(["node", SWITCH_MONITOR]),
        )
    }

    fn spawn(paths: &Paths, role: &'static str, child: &'static str, command: &mut Command) -> Result<Self> {
        let log = open_log(paths, role)?;
        let monitor = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .context("start the monitor")?;
        Ok(Self {
            paths: paths.clone(),
            role,
            child,
            process: Process::of(monitor.id().cast_signed()),
            output: monitor.stdout.context("read the monitor's output")?.into(),
        })
    }

    /// Records the monitor before it does so itself, so that the next command finds it even if this one does
    /// not wait. The caller must exclude other starts.
    pub fn recorded(self) -> Result<Self> {
        if let Some(process) = self.process {
            process.save(&process::file(&self.paths.run, self.role))?;
        }
        Ok(self)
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
                bail!("the {child} did not start: {reason}");
            }
        }
        bail!("the monitor exited: {}", last_line(&paths, self.role))
    }
}
