//! A cgroup of the agent's own, from the user's systemd.
//!
//! Limits need a cgroup that is delegated to us and holds nobody else. A login session's is not delegated, so the agent is
//! started in a scope of the user's service manager. Without one (no systemd, no cgroup v2, no bus) it stays where it is, and the
//! runtime says what that costs.

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use nix::unistd::getuid;

use crate::{
    commands::install::units,
    monitor::process::{self, Process},
    paths,
};

/// What every scope is made with.
/// The default description would show the command line, and with it `--token`.
const SCOPE: [&str; 6] = [
    "--user",
    "--scope",
    "--quiet",
    "--collect",
    "--description=skiff node",
    "--property=Delegate=yes",
];
/// Set in an agent that [`enter`] has moved.
const ENTERED: &str = "SKIFF_AGENT_SCOPE";
/// systemd before 253 does not know it for scopes, and leaves them alone; later ones would end every pod with the first that took
/// too much memory.
const PATIENT: [&str; 2] = ["-p", "OOMPolicy=continue"];
/// How long the service manager may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The cgroup of this user's service manager, below which scopes are made; `None` for root, on cgroup v1, and without systemd.
pub fn manager() -> Option<PathBuf> {
    let uid = getuid();
    let manager = format!("/sys/fs/cgroup/user.slice/user-{uid}.slice/user@{uid}.service");
    let manager = PathBuf::from(manager);
    (!uid.is_root() && manager.join("cgroup.controllers").exists()).then_some(manager)
}

/// The command that starts a program in a scope of its own, or plainly where that can't be had. The process stays the same:
/// systemd-run becomes the program.
pub fn command(program: &Path) -> Command {
    let own = || {
        manager()?;
        [&PATIENT[..], &[]].into_iter().find(|more| works(more))
    };
    match own() {
        Some(more) => {
            let mut command = systemd_run(more);
            command.arg(program);
            command
        }
        None => Command::new(program),
    }
}

/// Executes this program again in a new scope, with the same pid and arguments. Returns if that is not needed or not possible.
pub fn enter() {
    if std::env::var_os(ENTERED).is_some() || manager().is_none() || has_usable_cgroup() {
        return;
    }
    let program = process::own_program();
    let mut command = command(&program);
    if command.get_program() != program {
        let error = command.args(std::env::args_os().skip(1)).env(ENTERED, "1").exec();
        eprintln!("skiff agent: cannot run systemd-run ({error}); pods get no limits");
    }
}

/// Returns whether this process is alone in a cgroup that it may divide.
fn has_usable_cgroup() -> bool {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let own = read(Path::new("/proc/self/cgroup"));
    let procs = Path::new("/sys/fs/cgroup")
        .join(own.trim().trim_start_matches("0::/"))
        .join("cgroup.procs");
    // systemd before 254 cannot restart a service whose cgroup has controllers enabled for pods that still run.
    !own.trim().ends_with(units::AGENT)
        && read(&procs).lines().count() == 1
        && std::fs::File::options().write(true).open(&procs).is_ok()
}

fn systemd_run(more: &[&str]) -> Command {
    let mut command = Command::new("systemd-run");
    // The way to the user's bus.
    if let Some(dir) = paths::runtime_dir() {
        command.env("XDG_RUNTIME_DIR", dir);
    }
    // At shutdown the scope stops after the unit that terminates the pods in it.
    let order = format!("--property=Before={}", units::PODS);
    command.args(SCOPE).arg(order).args(more).arg("--");
    command
}

/// Whether the service manager makes such a scope.
fn works(more: &[&str]) -> bool {
    let child = systemd_run(more)
        .arg("true")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let Ok(mut child) = child else { return false };
    let running = i32::try_from(child.id()).ok().and_then(Process::of);
    let ended = running
        .and_then(Process::pidfd)
        .is_none_or(|fd| process::wait_readable(&fd, PATIENCE));
    if !ended {
        let _ = child.kill();
    }
    child.wait().is_ok_and(|status| status.success())
}
