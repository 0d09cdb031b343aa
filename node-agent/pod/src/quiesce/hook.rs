//! The commands with which a pod stops and resumes its own writes. Only the pod can name them: on a claim,
//! they would let everyone who may edit claims run commands in pods.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use rustix::process::{Pid, Signal, kill_process_group};
use skiff_pod_spec::{PodDirs, pod};
use skiff_runtime::supervisor::{self, ContainerState, Event, Exec};

use super::error::{Cause, Tick};
use crate::exec;

pub(super) const PRE: &str = "skiff.dev/quiesce-pre";
pub(super) const POST: &str = "skiff.dev/quiesce-post";
pub(super) const CONTAINER: &str = "skiff.dev/quiesce-container";

pub(super) const POST_TIMEOUT: Duration = Duration::from_secs(30);
const POST_RETRY_DELAYS_MS: [u64; 3] = [100, 1000, 3000];
const POST_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_OUTPUT_BYTES: usize = 1024;

/// The quiesce hooks that a pod's annotations name.
#[derive(Debug)]
pub(super) struct Hooks {
    container: String,
    pre: Vec<String>,
    post: Vec<String>,
}

impl Hooks {
    pub fn from_pod(pod: &Pod) -> Result<Self, Cause> {
        let invalid = |key: &str, expected: &str| Cause::Annotation {
            key: key.into(),
            expected: expected.into(),
        };
        let command = |key| {
            let words = pod
                .annotations()
                .get(key)
                .and_then(|text| serde_json::from_str::<Vec<String>>(text).ok());
            let expected = r#"a command as a JSON array, such as ["sh", "-c", "..."]"#;
            words
                .filter(|words| !words.is_empty())
                .ok_or_else(|| invalid(key, expected))
        };
        let first = pod.spec.as_ref().and_then(|spec| spec.containers.first());
        let container = (pod.annotations().get(CONTAINER))
            .or(first.map(|first| &first.name))
            .filter(|name| pod::containers(pod).iter().any(|(_, one)| one.name == **name))
            .ok_or_else(|| invalid(CONTAINER, "the name of one of its containers"))?;
        Ok(Self {
            container: container.clone(),
            pre: command(PRE)?,
            post: command(POST)?,
        })
    }

    /// Returns the pre and the post hook for the container's running instance.
    pub async fn resolve(self, dirs: &PodDirs, running: &[ContainerState]) -> Result<[Box<Exec>; 2], Cause> {
        let is_named = |id: &&String| {
            id.rsplit_once('-')
                .is_some_and(|(name, _)| name == self.container)
        };
        let id = running.iter().map(|state| &state.id).find(is_named);
        let container = id.ok_or(Cause::NotRunning(self.container))?.clone();
        let tty = false;
        let process = exec::process(dirs, &container, self.pre, tty)
            .await
            .map_err(io::Error::other)?;
        let pre = Box::new(Exec { container, process });
        let mut post = pre.clone();
        post.process.set_args(Some(self.post));
        Ok([pre, post])
    }
}

/// Returns whether the instance that a hook is for still runs in the pod with this run directory.
pub(super) fn can_run(dir: &Path, hook: &Exec) -> Result<bool, Cause> {
    let is_it = |state: &ContainerState| state.id == hook.container && state.exit.is_none();
    Ok(supervisor::is_listening(dir) && supervisor::Pod::adopt(dir)?.list()?.iter().any(is_it))
}

/// Runs the post hook, unless its container has ended. A failure may leave the application locked, so it is
/// retried.
pub(super) fn run_post(dir: &Path, hook: &Exec) -> Result<(), Cause> {
    let start = Instant::now();
    let tick = || {
        thread::sleep(POST_POLL_INTERVAL);
        if start.elapsed() >= POST_TIMEOUT {
            return Err(Cause::HookTimeout(POST.into()));
        }
        Ok(())
    };
    let mut delays = POST_RETRY_DELAYS_MS.into_iter().map(Duration::from_millis);
    loop {
        let result = match can_run(dir, hook) {
            Ok(true) => run(dir, POST, hook, &tick),
            other => other.map(drop),
        };
        match delays.next() {
            Some(delay) if result.is_err() && start.elapsed() + delay < POST_TIMEOUT => thread::sleep(delay),
            _ => return result,
        }
    }
}

/// Runs the hook of the annotation `key`, and kills it if `tick` fails.
pub(super) fn run(dir: &Path, key: &str, hook: &Exec, tick: Tick<'_>) -> Result<(), Cause> {
    let pod = supervisor::Pod::adopt(dir)?;
    let (id, pid, streams) = pod.exec(hook).map_err(|error| Cause::HookStart {
        key: key.into(),
        reason: error.to_string(),
    })?;
    drop(streams.stdin);
    let pipes = [streams.stdout, streams.stderr].into_iter().flatten();
    let pipes: Vec<_> = pipes.map(File::from).collect();
    let mut output = Vec::new();
    let mut wait = || loop {
        let event = pod.next_event()?;
        for pipe in &pipes {
            let available = rustix::io::ioctl_fionread(pipe).map_err(io::Error::from)?;
            pipe.take(available).read_to_end(&mut output)?;
            output.truncate(MAX_OUTPUT_BYTES);
        }
        match event {
            Some(Event::ExecExited { exec, exit }) if exec == id => return Ok::<_, Cause>(exit.code),
            Some(_) => {}
            None => tick()?,
        }
    };
    let waited = wait();
    if waited.is_err() {
        // The hook's children are killed too, because they could take a lock after the post hook has released
        // it.
        if pod.kill_exec(id, libc::SIGKILL).is_ok()
            && let Some(group) = Pid::from_raw(pid.cast_signed())
        {
            // The group may have exited, and the error of the wait is reported either way.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
    let code = waited?;
    if code != 0 {
        let output = String::from_utf8_lossy(&output).into_owned();
        return Err(Cause::HookFailed {
            key: key.into(),
            code,
            output,
        });
    }
    if key == PRE {
        // The pre hook may have left a process that holds a lock. SIGPIPE must not end that process, so the
        // pipes stay open until the watchdog exits.
        std::mem::forget(pipes);
    }
    Ok(())
}
