//! OCI hooks: user-supplied programs that run at fixed points of a container's lifecycle.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::{
        fd::AsFd,
        unix::process::{CommandExt, ExitStatusExt},
    },
    path::Path,
    process::{Child, ChildStdin, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use oci_spec::runtime::Hook;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags},
};
use serde_json::{Value, json};

use crate::error::Context;

/// The runtime-spec state that hooks read on their standard input.
pub(crate) fn state(
    id: &str,
    status: &str,
    pid: Option<u32>,
    bundle: &Path,
    annotations: &Option<HashMap<String, String>>,
) -> Value {
    let mut state = json!({ "ociVersion": crate::OCI_VERSION, "id": id, "status": status, "bundle": bundle });
    if let Some(pid) = pid {
        state["pid"] = pid.into();
    }
    if let Some(annotations) = annotations
        && !annotations.is_empty()
    {
        state["annotations"] = json!(annotations);
    }
    state
}

/// Prepares hooks that run in the container. As in runc, a hook without an environment gets the container's.
pub(crate) fn inside(hooks: &Option<Vec<Hook>>, environment: &[String]) -> Option<Vec<Hook>> {
    let mut hooks = hooks.clone();
    for hook in hooks.iter_mut().flatten().filter(|hook| hook.env().is_none()) {
        hook.set_env(Some(environment.to_owned()));
    }
    hooks
}

/// Runs the hooks of one kind in order; the first that fails is the error.
pub(crate) fn run(kind: &str, hooks: &Option<Vec<Hook>>, state: &Value) -> io::Result<()> {
    failures(kind, hooks, state).next().map_or(Ok(()), Err)
}

/// Runs the hooks of one kind lazily and in order, yielding an error for each that fails.
pub(crate) fn failures<'a>(
    kind: &'a str,
    hooks: &'a Option<Vec<Hook>>,
    state: &'a Value,
) -> impl Iterator<Item = io::Error> + 'a {
    // Host hooks start in the bundle directory; the others start in the container's root.
    let inside = matches!(kind, "createContainer" | "startContainer");
    let bundle = state["bundle"].as_str().map(Path::new);
    let dir = bundle.filter(|dir| !inside && dir.is_dir());
    hooks
        .iter()
        .flatten()
        .enumerate()
        .filter_map(move |(number, hook)| {
            one(hook, dir, state)
                .context(|| format!("error running {kind} hook #{number}: {:?}", hook.path()))
                .err()
        })
}

fn one(hook: &Hook, dir: Option<&Path>, state: &Value) -> io::Result<()> {
    let mut command = Command::new(hook.path());
    if let Some(dir) = dir {
        command.current_dir(dir);
    }
    if let Some((first, rest)) = hook.args().as_ref().and_then(|args| args.split_first()) {
        command.arg0(first).args(rest);
    }
    // A host hook without `env` inherits the runtime's environment, as in runc and crun.
    if let Some(env) = hook.env() {
        command.env_clear();
        command.envs(env.iter().filter_map(|pair| pair.split_once('=')));
    }
    // The output goes to a file rather than a pipe, which a process that the hook leaves running may hold
    // open. A seccomp filter may forbid creating the file.
    let output_file = rustix::fs::memfd_create("hook", rustix::fs::MemfdFlags::CLOEXEC)
        .ok()
        .map(File::from);
    let output = |other: Stdio| match &output_file {
        Some(output_file) => output_file.try_clone().map(Stdio::from),
        None => Ok(other),
    };
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(output(Stdio::null())?)
        .stderr(output(Stdio::inherit())?)
        .spawn()?;
    let limit = hook
        .timeout()
        .map(|seconds| Duration::from_secs(seconds.max(1) as u64));
    let end = limit.map(|limit| Instant::now() + limit);
    if let Some(stdin) = child.stdin.take() {
        // A hook need not read it.
        let _ = write_with_deadline(stdin, state.to_string().as_bytes(), end);
    }
    if let (Some(seconds), Some(end)) = (hook.timeout(), end)
        && !ended_by(&child, end)?
    {
        child.kill()?;
        child.wait()?;
        return Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("still running after {seconds} s"),
        ));
    }
    let status = child.wait()?;
    if status.success() {
        return Ok(());
    }
    // The hook's failure is reported also if its output cannot be read.
    let output_tail = output_file
        .and_then(|output_file| output_tail(output_file).ok())
        .unwrap_or_default();
    Err(io::Error::other(describe_exit(status) + &output_tail))
}

/// Returns the tail of a hook's stdout and stderr.
fn output_tail(mut output_file: File) -> io::Result<String> {
    const MAX_TAIL_BYTES: u64 = 2000;
    let length = output_file.metadata()?.len();
    output_file.seek(SeekFrom::Start(length.saturating_sub(MAX_TAIL_BYTES)))?;
    let mut text = Vec::new();
    output_file.take(MAX_TAIL_BYTES).read_to_end(&mut text)?;
    let text = String::from_utf8_lossy(&text);
    Ok(match text.trim() {
        "" => String::new(),
        text => format!(", output: {text}"),
    })
}

/// Describes an exit status in runc's wording.
fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(libc::SIGSYS)) => "signal: bad system call".to_owned(),
        (None, Some(libc::SIGKILL)) => "signal: killed".to_owned(),
        _ => status.to_string(),
    }
}

/// Writes to a hook that may never read, giving up at `end`.
fn write_with_deadline(mut to: ChildStdin, mut text: &[u8], end: Option<Instant>) -> io::Result<()> {
    rustix::io::ioctl_fionbio(&to, true)?;
    while !text.is_empty() {
        match to.write(text) {
            Ok(n) => text = &text[n..],
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                if !ready(&to, PollFlags::OUT, end)? {
                    break;
                }
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => (),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

fn ended_by(child: &Child, end: Instant) -> io::Result<bool> {
    let pid = Pid::from_raw(child.id() as i32).expect("a child's pid is positive");
    let fd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
    ready(&fd, PollFlags::IN, Some(end))
}

/// Waits for a descriptor; false when `end` has come first.
fn ready(fd: &impl AsFd, flags: PollFlags, end: Option<Instant>) -> io::Result<bool> {
    let left = end.map(|end| end.saturating_duration_since(Instant::now()));
    let left = left
        .map(Timespec::try_from)
        .transpose()
        .map_err(io::Error::other)?;
    Ok(poll(&mut [PollFd::new(fd, flags)], left.as_ref())? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_that_reads_nothing_is_killed_in_time() {
        let hook = json!({"path": "/bin/sleep", "args": ["sleep", "1000"], "timeout": 1});
        let hooks = Some(vec![serde_json::from_value(hook).unwrap()]);
        // More than a pipe holds.
        let annotations = Some(HashMap::from([("long".to_owned(), "x".repeat(1 << 20))]));
        let state = state("a", "creating", None, Path::new("/"), &annotations);
        let failed = run("prestart", &hooks, &state).unwrap_err().to_string();
        assert!(failed.ends_with("still running after 1 s"), "{failed}");
        // A hook that reads gets all of it.
        let hook =
            json!({"path": "/bin/sh", "args": ["sh", "-c", "test $(wc -c) -gt 1048576"], "timeout": 20});
        run(
            "prestart",
            &Some(vec![serde_json::from_value(hook).unwrap()]),
            &state,
        )
        .unwrap();
    }
}
