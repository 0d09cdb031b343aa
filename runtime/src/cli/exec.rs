//! The `exec` command.

use std::io;

use oci_spec::runtime::{Process, User};

use super::{
    args::{self, Args},
    config, console,
    create::clamp_to_open_fds,
    foreground::Watch,
    store::Store,
};
use crate::{
    container::{
        self, Agent, Stdio,
        create::kill_and_reap,
        exec::{self, Request},
        hooks,
        schedule::Domain,
    },
    error::{Context, invalid},
};

pub(super) fn exec(store: &Store, args: &args::Exec, all: &Args) -> io::Result<i32> {
    let preserve_fds = clamp_to_open_fds(args.preserve_fds)?;
    let (entry, saved) = store.get(&args.id)?;
    let mut namespaces = Vec::new();
    match entry.status(&saved) {
        "created" if !rustix::process::geteuid().is_root() => {
            namespaces = container::namespaces(entry.connect_gate()?)?;
        }
        "created" | "running" => (),
        "paused" if args.ignore_paused => (),
        "paused" => {
            return Err(invalid(
                "cannot exec in a paused container (use --ignore-paused to override)",
            ));
        }
        "stopped" => return Err(invalid("cannot exec in a stopped container")),
        status => return Err(invalid(format!("cannot exec in a container that is {status}"))),
    }
    let spec = entry.spec()?;
    let mut warnings = Vec::new();
    let process = process(args, spec.process().as_ref(), &mut warnings);
    super::warn(all, &warnings);
    let process = process?;
    config::process(Some(&process))?;
    config::user(&process, &container::linux(&spec))?;
    let terminal = process.terminal().unwrap_or(false);
    if terminal && args.detach && args.console_socket.is_none() {
        return Err(invalid(
            "cannot allocate tty if runc will detach without setting console socket",
        ));
    }
    if terminal && !args.detach {
        console::check_own()?;
    }
    let seccomp = entry.seccomp_filter(&spec)?;
    if !terminal && args.console_socket.is_some() {
        return Err(invalid(super::create::UNUSED_CONSOLE_SOCKET));
    }
    let state = || {
        let pid = Some(saved.pid);
        hooks::state(&saved.id, "running", pid, &saved.bundle, spec.annotations())
    };
    let mut cgroup = saved.cgroup.clone();
    for path in &args.cgroup {
        let whole = cgroup.ok_or_else(|| invalid("--cgroup: the container has no cgroup"))?;
        cgroup = Some(whole.below(path)?);
    }
    // If the state names no keyring, the process gets a new one, because it must not keep the caller's.
    let keyring = saved
        .keyring
        .clone()
        .map_or_else(|| container::keyring::unique_name(&saved.id), Ok)?;
    let watch = if args.detach { None } else { Some(Watch::new()?) };
    super::step(all, || {
        format!("joining the container of init process {}", saved.pid)
    });
    let running = exec::exec(Request {
        target: saved.pid,
        target_started: saved.start_time,
        namespaces,
        stdio: Stdio::terminal(&process, !args.detach).unwrap_or(Stdio::Inherit),
        process,
        cgroup,
        exact_cgroup: !args.cgroup.is_empty(),
        domain: Domain::from_spec(&spec),
        seccomp,
        die_with_parent: false,
        keyring: Some(keyring),
        preserve_fds,
        groups: container::Groups::from_annotations(spec.annotations()),
        agent: Agent::from_spec(&spec, state),
    })
    .context(|| "unable to start container process".into())?;
    super::notes(all, &running.notes);
    let pid = running.child.pid;
    if let Err(e) = announce(args, &running) {
        // Kill the process, because the caller would never learn of it.
        kill_and_reap(&running.child);
        return Err(e);
    }
    let Some(watch) = watch else {
        super::step(all, || format!("process {pid} is detached"));
        return Ok(0);
    };
    let code = watch.wait(&running.child, running.console, None)?;
    super::step(all, || format!("process {pid} exited with status {code}"));
    Ok(code)
}

/// Announces the new process wherever the caller requested.
fn announce(args: &args::Exec, running: &exec::ExecutedProcess) -> io::Result<()> {
    if let Some(path) = &args.pid_file {
        crate::state::write_pid_file(path, running.child.pid)?;
    }
    if let Some(socket) = &args.pidfd_socket {
        console::send_pidfd(socket, &running.child)?;
    }
    if args.detach
        && let (Some(socket), Some(console)) = (&args.console_socket, &running.console)
    {
        console::send(socket, console)?;
    }
    Ok(())
}

/// Returns the process to run: from a file, or the container's own with new arguments. Options override
/// either.
fn process(args: &args::Exec, own: Option<&Process>, warnings: &mut Vec<String>) -> io::Result<Process> {
    let mut process = match &args.process {
        Some(path) => {
            let mut process = config::read_process(path, warnings)?;
            if let Some(own) = own {
                inherit(&mut process, own);
            }
            if args.tty {
                process.set_terminal(Some(true));
            }
            process
        }
        None if args.command.is_empty() => return Err(invalid("process args cannot be empty")),
        None => {
            let mut process = own.cloned().unwrap_or_default();
            process.set_terminal(Some(args.tty));
            process.set_console_size(None);
            process
        }
    };
    if !args.command.is_empty() {
        process.set_args(Some(args.command.clone()));
    }
    if let Some(cwd) = &args.cwd {
        process.set_cwd(cwd.clone());
    }
    let env = process.env_mut().get_or_insert_default();
    for pair in &args.env {
        // `--env` replaces an earlier value of the variable.
        let name = pair.split_once('=').map_or(pair.as_str(), |(name, _)| name);
        env.retain(|old| old.split_once('=').is_none_or(|(old, _)| old != name));
        env.push(pair.clone());
    }
    if let Some(user) = &args.user {
        process.set_user(parse_user(user, process.user())?);
    }
    if !args.additional_gids.is_empty() {
        let gids = process.user_mut().additional_gids_mut().get_or_insert_default();
        gids.extend(&args.additional_gids);
    }
    if let Some(profile) = &args.apparmor {
        process.set_apparmor_profile(Some(profile.clone()));
    }
    if let Some(label) = &args.process_label {
        process.set_selinux_label(Some(label.clone()));
    }
    if args.no_new_privs {
        process.set_no_new_privileges(Some(true));
    }
    if !args.cap.is_empty() {
        let mut capabilities = match process.capabilities() {
            Some(capabilities) => serde_json::to_value(capabilities)?,
            None => serde_json::json!({}),
        };
        let mut sets = vec!["bounding", "effective", "permitted"];
        // An ambient capability must be inheritable, and --cap does not make it so.
        if capabilities["inheritable"]
            .as_array()
            .is_some_and(|names| !names.is_empty())
        {
            sets.push("ambient");
        }
        for set in sets {
            // A set that the process lacks is null.
            let mut names: Vec<String> =
                serde_json::from_value(capabilities[set].clone()).unwrap_or_default();
            names.extend(args.cap.iter().cloned());
            capabilities[set] = names.into();
        }
        config::drop_unknown(&mut capabilities, warnings);
        process.set_capabilities(serde_json::from_value(capabilities).context(|| "read --cap".into())?);
    }
    Ok(process)
}

/// Fills unset fields of a process from the container's first process, as runc does.
fn inherit(process: &mut Process, own: &Process) {
    if process.capabilities().is_none() {
        process.set_capabilities(own.capabilities().clone());
    }
    if process.oom_score_adj().is_none() {
        process.set_oom_score_adj(own.oom_score_adj());
    }
    if process.user().umask().is_none() {
        process.user_mut().set_umask(own.user().umask());
    }
    if process.rlimits().as_ref().is_none_or(Vec::is_empty) {
        process.set_rlimits(own.rlimits().clone());
    }
    if process.scheduler().is_none() {
        process.set_scheduler(own.scheduler().clone());
    }
    if process.io_priority().is_none() {
        process.set_io_priority(*own.io_priority());
    }
    if process.exec_cpu_affinity().is_none() {
        process.set_exec_cpu_affinity(own.exec_cpu_affinity().clone());
    }
    if process.apparmor_profile().is_none() {
        process.set_apparmor_profile(own.apparmor_profile().clone());
    }
    if process.selinux_label().is_none() {
        process.set_selinux_label(own.selinux_label().clone());
    }
}

fn parse_user(text: &str, own: &User) -> io::Result<User> {
    let (uid, gid) = text
        .split_once(':')
        .map_or((text, None), |(uid, gid)| (uid, Some(gid)));
    let number = |text: &str| {
        text.parse::<u32>()
            .map_err(|_| invalid(format!("user {text:?} is not a number")))
    };
    let mut user = own.clone();
    user.set_uid(number(uid)?);
    if let Some(gid) = gid {
        user.set_gid(number(gid)?);
    }
    Ok(user)
}
