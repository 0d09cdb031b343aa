//! Gives the agent its own cgroup through the user's systemd.
//!
//! Limits need a delegated cgroup that holds no other process. A login session's is not delegated, so the
//! agent is started in a scope of the user's service manager. Without one (no systemd, no cgroup v2, no bus)
//! it stays in its cgroup, and the runtime reports the consequences.

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use nix::unistd::getuid;

use crate::{
    paths,
    process::{self, Process},
    systemd::units,
};

/// The options of every scope. The default description would show the command line, including `--token`.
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
/// systemd before 253 does not support this property for scopes, and leaves them alone; without it, later
/// versions would stop every pod after the first OOM kill.
const OOM_POLICY: &str = "--property=OOMPolicy=continue";
/// systemd before 254 lacks this option, and does not need it; without it, 258 would replace `$$` and
/// `${NAME}` in the program's arguments.
const LITERAL_ARGUMENTS: &str = "--expand-environment=no";
/// Timeout for the service manager's response.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the cgroup of this user's service manager, the parent of its scopes; `None` for root, on
/// cgroup v1, and without systemd.
pub fn manager() -> Option<PathBuf> {
    let uid = getuid();
    let manager = format!("/sys/fs/cgroup/user.slice/user-{uid}.slice/user@{uid}.service");
    let manager = PathBuf::from(manager);
    (!uid.is_root() && manager.join("cgroup.controllers").exists()).then_some(manager)
}

/// Returns a command that starts a program in its own scope, or directly if scopes are unavailable. The PID
/// stays the same: systemd-run executes the program.
pub fn command(program: &Path) -> Command {
    match manager().and_then(|_| supported_options(can_create_scope)) {
        Some(more) => {
            let mut command = systemd_run(more);
            command.arg(program);
            command
        }
        None => Command::new(program),
    }
}

/// Returns the most options with which a scope can be created.
fn supported_options(can_create: impl Fn(&[&str]) -> bool) -> Option<&'static [&'static str]> {
    let choices: [&[&str]; 3] = [&[OOM_POLICY, LITERAL_ARGUMENTS], &[OOM_POLICY], &[]];
    choices.into_iter().find(|more| can_create(more))
}

/// Executes this program again in a new scope, with the same pid and arguments. Returns if that is not needed
/// or not possible.
pub fn enter() {
    if std::env::var_os(ENTERED).is_some() || manager().is_none() || has_usable_cgroup() {
        return;
    }
    let program = process::own_program();
    let mut command = command(&program);
    if command.get_program() != program {
        let error = command.args(std::env::args_os().skip(1)).env(ENTERED, "1").exec();
        eprintln!("skiff agent: cannot run systemd-run ({error}); pods get no cgroups, and so no CPU limits");
    }
}

/// Whether an agent keeps its limits if its parent is in the same cgroup: the agent needs no cgroup of its
/// own, or can get a scope.
pub fn allows_parent() -> bool {
    getuid().is_root()
        || !Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
        || manager().is_some() && can_create_scope(&[])
}

/// Returns whether this process is alone in a cgroup that it may divide.
fn has_usable_cgroup() -> bool {
    // A cgroup that cannot be read is not usable.
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let own = read(Path::new("/proc/self/cgroup"));
    let procs = Path::new("/sys/fs/cgroup")
        .join(own.trim().trim_start_matches("0::/"))
        .join("cgroup.procs");
    // systemd before 254 cannot restart a service whose cgroup has controllers enabled for pods that still
    // run.
    !own.trim().ends_with(units::AGENT)
        && read(&procs).lines().count() == 1
        && std::fs::File::options().write(true).open(&procs).is_ok()
}

fn systemd_run(more: &[&str]) -> Command {
    let mut command = Command::new("systemd-run");
    // systemd-run finds the user's bus in the runtime directory.
    if let Some(dir) = paths::runtime_dir() {
        command.env("XDG_RUNTIME_DIR", dir);
    }
    // At shutdown the scope stops after the unit that terminates the pods in it.
    let order = format!("--property=Before={}", units::PODS);
    command.args(SCOPE).arg(order).args(more).arg("--");
    command
}

/// Whether the service manager can create a scope with these extra options.
fn can_create_scope(more: &[&str]) -> bool {
    let child = systemd_run(more)
        .arg("true")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    // Without systemd-run there are no scopes.
    let Ok(mut child) = child else { return false };
    if Process::from_child(&child).is_some_and(|running| !running.wait(MANAGER_TIMEOUT)) {
        // The call fails if the program has just exited.
        let _ = child.kill();
    }
    child.wait().is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_gets_every_option_that_its_systemd_knows() {
        let since = [(OOM_POLICY, 253), ("--expand-environment=no", 254)];
        for version in 250..=260 {
            let known = since.iter().filter(|(_, first)| version >= *first);
            let known = Vec::from_iter(known.map(|(option, _)| *option));
            let chosen = supported_options(|more| more.iter().all(|option| known.contains(option)));
            assert_eq!(chosen, Some(&known[..]), "systemd {version}");
        }
        assert_eq!(supported_options(|_| false), None);
    }
}
