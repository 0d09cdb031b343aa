//! Runs commands in containers, for probes, hooks and `kubectl exec`.

use std::{
    fs, io,
    os::fd::OwnedFd,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use oci_spec::runtime::Process;
use skiff_pod_spec::PodDirs;
use skiff_runtime::supervisor::{Exec, Exit, Streams};
use skiff_tasks::offload::on_path;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, ReadBuf},
    sync::oneshot,
};

use crate::{container::PROCESS, fd::Fd, handle::Handle};

/// The reason that a command could not be run in a container.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ExecError {
    #[error("bad container id {0:?}")]
    BadContainerId(String),
    #[error("{path:?}")]
    ReadProcess { path: PathBuf, source: io::Error },
    #[error("{path:?}")]
    ParseProcess {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error("you must specify at least one command for the container")]
    EmptyCommand,
    #[error(transparent)]
    Start(io::Error),
    #[error("the container has exited")]
    ContainerExited,
}

/// Returns the OCI process of an instance, from the `process.json` written at its creation.
pub(crate) async fn own_process(dirs: &PodDirs, container: &str, attempt: u32) -> Result<Process, ExecError> {
    let path = dirs.instance(container, attempt).join(PROCESS);
    let file = path.clone();
    match on_path(&path, move || fs::read(file)).await {
        Ok(text) => serde_json::from_slice(&text).map_err(|source| ExecError::ParseProcess { path, source }),
        Err(source) => Err(ExecError::ReadProcess { path, source }),
    }
}

/// Returns the OCI process of an exec: the container's own, with another command.
pub async fn process(
    dirs: &PodDirs,
    id: &str,
    command: Vec<String>,
    tty: bool,
) -> Result<Process, ExecError> {
    let bad_id = || ExecError::BadContainerId(id.to_owned());
    let (container, attempt) = id.rsplit_once('-').ok_or_else(bad_id)?;
    let attempt = attempt.parse().map_err(|_| bad_id())?;
    let mut process = own_process(dirs, container, attempt).await?;
    if command.is_empty() {
        return Err(ExecError::EmptyCommand);
    }
    process.set_args(Some(command));
    process.set_terminal(Some(tty));
    if tty
        && let Some(env) = process.env_mut()
        && !env.iter().any(|variable| variable.starts_with("TERM="))
    {
        env.push("TERM=xterm".into());
    }
    Ok(process)
}

/// The stdout or stderr pipe of a command.
///
/// If it is dropped after the command has exited, the output of the command's children is discarded from then
/// on, so that they go on running. If it is dropped earlier the pipe is closed, so that a command such as
/// `yes` ends when its client has left.
pub struct Output {
    /// The pipe, until its end has been read.
    pipe: Option<Fd>,
    handle: Arc<Handle>,
    exec: u64,
    namespace: String,
}

impl Output {
    /// Takes over a pipe from [`Handle::exec`]. `namespace` is the pod's.
    pub fn new(pipe: OwnedFd, handle: &Arc<Handle>, exec: u64, namespace: &str) -> io::Result<Self> {
        Ok(Self {
            pipe: Some(Fd::new(pipe)?),
            handle: Arc::clone(handle),
            exec,
            namespace: namespace.to_owned(),
        })
    }

    /// Discards all further output, also that of the command itself.
    pub fn discard(&mut self) {
        if let Some(pipe) = self.pipe.take() {
            self.handle.discarder.take(&self.namespace, pipe);
        }
    }
}

impl AsyncRead for Output {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pipe) = &mut self.pipe {
            let room = buffer.remaining();
            ready!(Pin::new(pipe).poll_read(cx, buffer))?;
            if room > 0 && buffer.remaining() == room {
                self.pipe = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if !self.handle.is_exec_running(self.exec) {
            self.discard();
        }
    }
}

/// Runs a command in a container until it exits, and returns the exit code and the first `limit` bytes of
/// output. Dropping the future kills the command and its children. Those of a command that exits are left
/// running, because a hook may start a daemon.
pub(crate) async fn run(
    dirs: &PodDirs,
    namespace: &str,
    handle: &Arc<Handle>,
    id: &str,
    command: Vec<String>,
    limit: usize,
) -> Result<(i32, Vec<u8>), ExecError> {
    let process = process(dirs, id, command, false).await?;
    let exec = Exec {
        container: id.to_owned(),
        process,
    };
    let (guard, streams, exit) = start(handle, exec).await?;
    drop(streams.stdin);
    let number = guard.exec;
    // The exit code decides, so output that cannot be read is only missing from a message.
    let read = |fd: Option<OwnedFd>| async move {
        let mut kept = Vec::new();
        let Some(mut fd) = fd.and_then(|fd| Output::new(fd, handle, number, namespace).ok()) else {
            return kept;
        };
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = fd.read(&mut buffer).await {
            let room = limit.saturating_sub(kept.len());
            kept.extend_from_slice(&buffer[..count.min(room)]);
        }
        kept
    };
    let output = async {
        let (mut out, err) = tokio::join!(read(streams.stdout), read(streams.stderr));
        out.extend(err);
        out.truncate(limit);
        out
    };
    let mut output = std::pin::pin!(output);
    // A child of the command may keep the pipes open, so the command's exit decides.
    let mut exit = std::pin::pin!(exit);
    let (exit, text) = tokio::select! {
        text = &mut output => (exit.await, text),
        exit = &mut exit => {
            let grace = std::time::Duration::from_millis(100);
            (exit, tokio::time::timeout(grace, &mut output).await.unwrap_or_default())
        }
    };
    guard.disarm();
    let exit = exit.map_err(|_| ExecError::ContainerExited)?;
    Ok((exit.code, text))
}

/// Starts a command. A task makes the call, so that the command is killed even if the caller gives up while
/// the supervisor starts it.
async fn start(
    handle: &Arc<Handle>,
    exec: Exec,
) -> Result<(KillOnDrop, Streams, oneshot::Receiver<Exit>), ExecError> {
    // A caller that gives up while the supervisor is busy leaves no task behind, so waiting commands cannot
    // pile up.
    let guard = handle.lock_exec_start().await;
    let handle = Arc::clone(handle);
    let started = tokio::spawn(async move {
        let (exec, streams, exit) = handle.exec(exec).await?;
        drop(guard);
        let handle = Some(handle);
        Ok((KillOnDrop { handle, exec }, streams, exit))
    });
    let started = started.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    started.map_err(ExecError::Start)
}

struct KillOnDrop {
    handle: Option<Arc<Handle>>,
    exec: u64,
}

impl KillOnDrop {
    fn disarm(mut self) {
        self.handle = None;
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(handle) = self.handle.take() {
            let exec = self.exec;
            tokio::spawn(async move {
                // The command, or its supervisor, may have exited already.
                let _ = handle
                    .call(move |pod| pod.kill_exec(exec, nix::libc::SIGKILL))
                    .await;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_process_file_of_version_1_is_read_whole() {
        let golden: serde_json::Value =
            serde_json::from_str(include_str!("../../tests/golden/v1/process.json")).unwrap();
        let process: oci_spec::runtime::Process = serde_json::from_value(golden.clone()).unwrap();
        assert_eq!(serde_json::to_value(process).unwrap(), golden);
    }
}
