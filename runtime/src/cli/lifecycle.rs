//! The `start`, `kill` and `delete` commands.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    time::Duration,
};

use oci_spec::runtime::{LinuxNamespaceType, Spec};
use regex::Regex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use skiff_sys::process::pidfd_signal;

use super::{
    args::{Delete, Kill},
    readiness::{Readiness, Relay},
    shared_mounts::unmount,
    store::{Entry, SavedState, Store},
};
use crate::{
    cgroup::Cgroup,
    container::{self, exec, hooks},
    error::{Context, invalid, is_unreadable},
};

/// Typical upper bound for a killed process to exit.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(200);

/// Hard limit for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The gate of a created container.
pub(super) enum Gate {
    /// The container waits at the socket in its state directory.
    InStore,
    /// The container waits on this connection to its creator.
    Connected(OwnedFd),
    /// The container has already been told to start over this connection.
    Passed(OwnedFd),
}

pub(super) fn start(store: &Store, id: &str) -> io::Result<i32> {
    let (entry, saved) = store.get(id)?;
    match entry.status(&saved) {
        "created" => (),
        status => return Err(unstartable(status)),
    }
    if let Some(relay) = begin(&entry, &saved, &entry.spec()?, Gate::InStore)? {
        relay.wait(open(&saved)?)?;
    }
    Ok(0)
}

/// Builds the error for starting a container that is not in the `created` state.
fn unstartable(status: &str) -> io::Error {
    match status {
        "stopped" => invalid("cannot start a container that has stopped"),
        "running" => invalid("cannot start an already running container"),
        status => invalid(format!("cannot start a container in the {status} state")),
    }
}

/// Starts a created container. If a service manager expects readiness, returns a relay for the caller to wait
/// on.
pub(super) fn begin(entry: &Entry, saved: &SavedState, spec: &Spec, gate: Gate) -> io::Result<Option<Relay>> {
    let relay = match Readiness::wanted(entry.dir()).map(|readiness| readiness.listen(saved.pid)) {
        // Created without one.
        Some(Err(e)) if e.kind() == io::ErrorKind::NotFound => None,
        done => done.transpose()?,
    };
    let open_gate = || {
        entry.open_gate().map_err(|e| match entry.status(saved) {
            "created" => e,
            // A concurrent command has changed the container's status first.
            status => unstartable(status),
        })
    };
    match gate {
        Gate::InStore => container::start(open_gate()?, None)?,
        Gate::Connected(socket) => container::start(socket, None)?,
        Gate::Passed(socket) => container::started(socket, None)?,
    }
    let state = || {
        hooks::state(
            &saved.id,
            "running",
            Some(saved.pid),
            &saved.bundle,
            spec.annotations(),
        )
    };
    if let Some(all) = spec.hooks()
        && let Err(e) = hooks::run("poststart", all.poststart(), &state())
    {
        // As in runc, the container must not keep running after a failed hook. The signal fails if the
        // process has exited already.
        let _ = send(saved, libc::SIGKILL);
        return Err(e);
    }
    Ok(relay)
}

pub(super) fn kill(store: &Store, args: &Kill) -> io::Result<i32> {
    let signal = parse_signal(&args.signal)?;
    let (entry, saved) = store.get(&args.id)?;
    let status = entry.status(&saved);
    // Without a PID namespace of its own, processes may outlive the first one.
    let all = args.all || (signal == libc::SIGKILL && !has_own_pid_namespace(&entry.spec()?));
    if all && let Some(cgroup) = &saved.cgroup {
        if cgroup.signal(signal) == 0 && status == "stopped" && !args.all {
            return Err(super::not_running());
        }
        return Ok(0);
    }
    if status == "stopped" {
        return if args.all {
            Ok(0)
        } else {
            Err(super::not_running())
        };
    }
    send(&saved, signal)?;
    if let Some(cgroup) = &saved.cgroup {
        wake(cgroup, signal);
    }
    Ok(0)
}

pub(super) fn has_own_pid_namespace(spec: &Spec) -> bool {
    container::has_new_namespace(&container::linux(spec), LinuxNamespaceType::Pid)
}

/// Thaws the cgroup if necessary: on v1, a frozen process exits only once it is thawed.
fn wake(cgroup: &Cgroup, signal: i32) {
    if signal == libc::SIGKILL && cgroup.frozen() {
        // If the cgroup stays frozen, the signal stays pending, and `delete` reports the process.
        let _ = cgroup.thaw();
    }
}

/// Opens a pidfd of the container's first process; `NotFound` if it has exited.
fn open(saved: &SavedState) -> io::Result<OwnedFd> {
    exec::open(saved.pid, saved.start_time)
}

fn send(saved: &SavedState, signal: i32) -> io::Result<OwnedFd> {
    let fd = open(saved)?;
    pidfd_signal(fd.as_fd(), signal).context(|| format!("send signal {signal}"))?;
    Ok(fd)
}

/// Parses a signal: `TERM`, `SIGTERM` or `15`.
pub(super) fn parse_signal(text: &str) -> io::Result<i32> {
    if let Ok(number) = text.parse::<i32>()
        && (0..=64).contains(&number)
    {
        return Ok(number);
    }
    let upper = text.to_uppercase();
    let name = if upper.starts_with("SIG") {
        upper
    } else {
        format!("SIG{upper}")
    };
    if let Some(offset) = name.strip_prefix("SIGRTMIN") {
        let offset: i32 = if offset.is_empty() {
            0
        } else {
            offset.parse().map_err(|_| invalid("unknown signal"))?
        };
        return Ok(libc::SIGRTMIN() + offset);
    }
    name.parse::<nix::sys::signal::Signal>()
        .map(|s| s as i32)
        .map_err(|_| invalid(format!("unknown signal {text:?}")))
}

pub(super) fn delete(store: &Store, args: &Delete, by_systemd: bool) -> io::Result<i32> {
    if !args.regex {
        match store.get(&args.id) {
            // The container was never created, or its state is lost: remove the leftovers.
            Err(e) if args.force && e.kind() != io::ErrorKind::Unsupported && !is_unreadable(&e) => {
                recover(store, args, by_systemd)?
            }
            found => {
                let (entry, saved) = found?;
                delete_one(&entry, &saved, args)?;
            }
        }
        return Ok(0);
    }
    let pattern = id_pattern(&args.id)?;
    for (entry, saved) in store
        .all()?
        .iter()
        .filter(|(entry, _)| pattern.is_match(&entry.id))
    {
        delete_one(entry, saved, args)?;
    }
    Ok(0)
}

/// Compiles the operand of `delete --regex`, which matches any part of an id.
fn id_pattern(text: &str) -> io::Result<Regex> {
    Regex::new(text).map_err(|_| invalid(format!("{text:?} is not a regular expression")))
}

fn delete_one(entry: &Entry, saved: &SavedState, args: &Delete) -> io::Result<()> {
    let force = args.force;
    // The status of a process that cannot be inspected is `stopped`, which must not permit its removal.
    exec::check_alive(saved.pid, saved.start_time)?;
    let mut status = entry.status(saved);
    // A process that was killed or has finished may still be exiting.
    if status == "running"
        && !force
        && open(saved).map_or(Ok(true), |fd| ended_within(&fd, SETTLE_TIMEOUT))?
    {
        status = "stopped";
    }
    if matches!(status, "running" | "paused") && !force {
        return Err(invalid(format!(
            "cannot delete container {} that is not stopped: {status}",
            entry.id
        )));
    }
    if status != "stopped"
        && let Ok(fd) = send(saved, libc::SIGKILL)
    {
        if let Some(cgroup) = &saved.cgroup {
            wake(cgroup, libc::SIGKILL);
        }
        end(saved, &fd)?;
    }
    match entry.spec() {
        Ok(spec) => clear(entry, saved, Some(&spec)),
        // The configuration is torn, so the hooks are unknown.
        Err(e) if force && !is_unreadable(&e) => clear(entry, saved, None),
        Err(e) => Err(e),
    }
}

/// Waits for a killed process to end.
fn end(saved: &SavedState, pidfd: &OwnedFd) -> io::Result<()> {
    if ended_within(pidfd, SETTLE_TIMEOUT)? {
        return Ok(());
    }
    // The process may have been moved into a frozen v1 cgroup, where even killed processes stay. Move it back
    // to its own, unfrozen one.
    if let Some(cgroup) = &saved.cgroup {
        cgroup.attach(saved.pid)?;
    }
    if ended_within(pidfd, KILL_TIMEOUT)? {
        return Ok(());
    }
    let text = format!("process {} did not exit after SIGKILL", saved.pid);
    Err(io::Error::new(io::ErrorKind::TimedOut, text))
}

/// Whether the process behind a pidfd exits within `limit`.
fn ended_within(pidfd: &OwnedFd, limit: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(limit).map_err(io::Error::other)?;
    // A pidfd becomes readable on exit.
    let ready = poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&timeout));
    Ok(ready.context(|| "wait for the container".into())? > 0)
}

/// Cleans up after an interrupted creation or a damaged state file. The configuration is written before
/// anything else is created and names the cgroup; `shared.json` records mounts in the shared namespace. An
/// unpublished state may describe a running process.
fn recover(store: &Store, args: &Delete, by_systemd: bool) -> io::Result<()> {
    let id = &args.id;
    let entry = store.entry(id)?;
    if let Some(saved) = entry.unpublished()? {
        return delete_one(&entry, &saved, args);
    }
    if let Some(shared) = entry.shared()? {
        shared.undo()?;
    }
    let spec = match entry.spec() {
        Err(e) if is_unreadable(&e) => return Err(e),
        // If the configuration is missing or torn, no cgroup has been created.
        read => read.ok(),
    };
    if let Some(spec) = spec {
        match Cgroup::from_spec(id, &spec, &store.cgroup_name(id), by_systemd) {
            Ok(cgroup) => cgroup.remove(|| ())?,
            Err(e) if e.kind() == io::ErrorKind::Unsupported => (),
            Err(e) => return Err(e),
        }
    }
    entry.remove()
}

/// Removes a container whose process has exited, but not a newer one that reuses its id.
pub(super) fn clear(entry: &Entry, saved: &SavedState, spec: Option<&Spec>) -> io::Result<()> {
    let Some(_lock) = entry.lock(saved)? else {
        return Ok(());
    };
    if let Some(cgroup) = &saved.cgroup {
        // All processes of its PID namespace have ended with the first.
        let removed = if spec.is_some_and(has_own_pid_namespace) {
            cgroup.remove_ended()
        } else {
            cgroup.remove(|| ())
        };
        removed.context(|| "unable to remove container's cgroup".into())?;
    }
    unmount(&saved.rootfs, saved.shared_mount)?;
    entry.remove()?;
    if let Some(spec) = spec {
        poststop(&saved.id, &saved.bundle, spec);
    }
    Ok(())
}

/// Runs the poststop hooks, all of them. Source: runtime-spec, "Lifecycle": a failure is logged and changes
/// nothing.
pub(super) fn poststop(id: &str, bundle: &Path, spec: &Spec) {
    let Some(all) = spec.hooks() else { return };
    let state = hooks::state(id, "stopped", None, bundle, spec.annotations());
    for e in hooks::failures("poststop", all.poststop(), &state) {
        eprintln!("warning: {e}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_that_comes_second_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let entry = Store::new(Some(dir.path())).unwrap().make("a").unwrap();
        let pid = std::process::id();
        // The container's status was `created` when it was read, but its gate is gone.
        let saved = serde_json::json!({
            "ociVersion": "1.2.0", "id": "a", "pid": pid, "startTime": exec::start_time(pid).unwrap(), "bundle": "/", "rootfs": "/",
            "created": "", "owner": 0,
        });
        let saved = serde_json::from_value(saved).unwrap();
        let refused = begin(&entry, &saved, &Spec::default(), Gate::InStore).unwrap_err();
        assert_eq!(refused.to_string(), "cannot start an already running container");
    }

    #[test]
    fn a_pattern_matches_any_part_of_an_id_unless_anchored() {
        let pattern = id_pattern("^test-[[:digit:]]{2}(x|y)?").unwrap();
        assert!(pattern.is_match("test-12z") && !pattern.is_match("a-test-12"));
        assert!(id_pattern("st-*").unwrap().is_match("test-x"));
        let error = id_pattern("(").unwrap_err();
        assert_eq!(error.to_string(), r#""(" is not a regular expression"#);
    }

    #[test]
    fn signals_have_names_and_numbers() {
        for text in ["TERM", "SIGTERM", "sigterm", "15"] {
            assert_eq!(parse_signal(text).unwrap(), 15);
        }
        assert_eq!(parse_signal("RTMIN+3").unwrap(), libc::SIGRTMIN() + 3);
        assert!(parse_signal("NOPE").is_err());
        assert!(parse_signal("65").is_err());
    }
}
