//! The service manager: the user's, or the system's for root.

pub mod services;
pub mod units;

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::unistd::getuid;
use skiff_support::remedy;

use crate::paths::{self, Paths};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the user's service manager may take to start once lingering is on.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(60);

pub fn is_user() -> bool {
    !getuid().is_root()
}

/// Returns how a person calls `systemctl` or `journalctl` for this manager.
pub fn command_line(program: &str) -> String {
    format!("{program}{}", if is_user() { " --user" } else { "" })
}

pub fn unit_dir() -> Result<PathBuf> {
    if !is_user() {
        return Ok("/etc/systemd/system".into());
    }
    Ok(paths::xdg_dir("XDG_CONFIG_HOME", ".config")
        .context("HOME is not set")?
        .join("systemd/user"))
}

/// Returns the text of a unit file, if there is one.
pub fn read(unit: &str) -> Result<Option<String>> {
    match unit_dir() {
        Ok(dir) => read_file(&dir.join(unit)),
        // A user without a home directory has no units.
        Err(_) => Ok(None),
    }
}

fn read_file(path: &Path) -> Result<Option<String>> {
    match paths::if_present(std::fs::read(path)) {
        Ok(bytes) => Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())),
        // After `su`, `HOME` may be another user's. No unit can be installed in a folder that is not
        // searchable.
        Err(_)
            if path
                .symlink_metadata()
                .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) =>
        {
            Ok(None)
        }
        Err(error) => Err(error).with_context(|| format!("read {path:?}")),
    }
}

/// Fails if a unit cannot be read, because [`installed`] would leave it out.
pub fn check_readable() -> Result<()> {
    units::ALL.into_iter().try_for_each(|unit| read(unit).map(drop))
}

/// Returns whether `skiff install` wrote this unit for this data directory.
pub fn is_ours(text: &str, paths: &Paths) -> bool {
    let flag = units::quote(&units::flag("data-dir", &paths.data));
    text.starts_with(units::HEADER) && text.split_whitespace().any(|word| word == flag)
}

/// Returns the units that are installed for this data directory, in the order in which they start. A unit
/// that cannot be read is left out, so call [`check_readable`] before removing anything.
pub fn installed(paths: &Paths) -> Vec<&'static str> {
    let is_installed = |unit: &&str| matches!(read(unit), Ok(Some(text)) if is_ours(&text, paths));
    units::ALL.into_iter().filter(is_installed).collect()
}

fn output(program: &str, args: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    // After `sudo -u` the environment names no runtime directory, or root's.
    if let Some(dir) = paths::runtime_dir() {
        command.env("XDG_RUNTIME_DIR", dir);
    }
    let line = || format!("{program} {}", args.join(" "));
    let output = command
        .args(args)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("run {}", line()))?;
    Ok(crate::process::stdout_of(&output)
        .with_context(line)?
        .trim()
        .to_owned())
}

pub fn systemctl(args: &[&str]) -> Result<String> {
    let scope = if is_user() { "--user" } else { "--system" };
    output("systemctl", &[&[scope, "--no-ask-password"], args].concat())
}

/// Returns a unit's `ActiveState`, such as `active`, `activating` or `failed`.
pub fn state(unit: &str) -> Result<String> {
    systemctl(&["show", "--value", "--property=ActiveState", unit])
}

/// Returns how long the system waits for this user's service manager to stop, such as `1min 30s`.
pub fn user_manager_stop_timeout() -> Result<String> {
    let unit = format!("user@{}.service", getuid());
    output(
        "systemctl",
        &["--system", "show", "--value", "--property=TimeoutStopUSec", &unit],
    )
}

/// Fails unless systemd runs this machine.
pub fn require() -> Result<()> {
    ensure!(
        Path::new("/run/systemd/system").exists(),
        "this machine does not run systemd: use {}, or run {} and {} under your own service manager",
        remedy!("up"),
        remedy!("server"),
        remedy!("agent")
    );
    Ok(())
}

/// Enables lingering, so that the user's service manager runs from boot without a login.
pub fn enable_lingering() -> Result<()> {
    let login = crate::host::login();
    if !Path::new("/var/lib/systemd/linger").join(&login).exists() {
        output("loginctl", &["--no-ask-password", "enable-linger", &login]).with_context(|| {
            let login = crate::output::shell_word(&login);
            format!("the services would stop at logout: run `sudo loginctl enable-linger {login}`, then install again")
        })?;
    }
    let deadline = Instant::now() + MANAGER_TIMEOUT;
    while let Err(error) = systemctl(&["show", "--property=Version"]) {
        if Instant::now() > deadline {
            return Err(
                error.context("cannot reach your systemd user instance (is libpam-systemd installed?)")
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Waits until a unit's start job is done and it is active. Fails with its last log lines as soon as it
/// exits.
pub fn wait_until_active(unit: &str, deadline: Instant) -> Result<()> {
    let problem = loop {
        let shown = systemctl(&["show", "--property=SubState,Job", unit])?;
        let has = |wanted: &str| shown.lines().any(|line| line == wanted);
        if has("SubState=running") && has("Job=") {
            return Ok(());
        }
        if has("SubState=auto-restart") || has("SubState=failed") {
            break "has exited, and systemd keeps restarting it";
        }
        if Instant::now() > deadline {
            break "is not ready yet, and keeps trying";
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    // By identifier: a rootless agent moves from its unit into a scope.
    let name = unit.trim_end_matches(".service");
    // The failure of the unit is reported also if the journal cannot be read.
    let log = output(
        "journalctl",
        &[
            "--quiet",
            "--no-pager",
            "--output=cat",
            "--lines=5",
            "--identifier",
            name,
        ],
    );
    bail!(
        "{unit} {problem}. The end of `journalctl -t {name}`:\n{}",
        log.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_cannot_be_read_is_not_absent() {
        let dir = tempfile::tempdir().unwrap();
        let unit = dir.path().join(units::SERVER);
        assert_eq!(read_file(&unit).unwrap(), None);
        std::os::unix::fs::symlink(&unit, &unit).unwrap();
        assert!(read_file(&unit).is_err());
    }
}
