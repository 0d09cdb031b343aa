//! Runs commands in containers, for probes, hooks and `kubectl exec`.

use std::{fs, io, path::PathBuf, sync::Arc};

use skiff_pod_spec::PodDirs;
use skiff_runtime::supervisor::{Exec, Exit, Streams};
use skiff_tasks::offload::on_path;
use tokio::{io::AsyncReadExt as _, sync::oneshot};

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

/// Returns the OCI process of an exec: the container's own, from the `process.json` written at its creation,
/// with another command.
pub async fn process(
    dirs: &PodDirs,
    id: &str,
    command: Vec<String>,
    tty: bool,
) -> Result<oci_spec::runtime::Process, ExecError> {
    let bad_id = || ExecError::BadContainerId(id.to_owned());
    let (container, attempt) = id.rsplit_once('-').ok_or_else(bad_id)?;
    let attempt = attempt.parse().map_err(|_| bad_id())?;
    let path = dirs.instance(container, attempt).join(PROCESS);
    let file = path.clone();
    let text = on_path(&path, move || fs::read(file))
        .await
        .map_err(|source| ExecError::ReadProcess {
            path: path.clone(),
            source,
        })?;
    let malformed = |source| ExecError::ParseProcess {
        path: path.clone(),
        source,
    };
    let mut process: serde_json::Value = serde_json::from_slice(&text).map_err(malformed)?;
    if command.is_empty() {
        return Err(ExecError::EmptyCommand);
    }
    process["args"] = command.into();
    process["terminal"] = tty.into();
    if tty
        && let Some(env) = process["env"].as_array_mut()
        && !env
            .iter()
            .any(|variable| variable.as_str().is_some_and(|text| text.starts_with("TERM=")))
    {
        env.push("TERM=xterm".into());
    }
    serde_json::from_value(process).map_err(malformed)
}

/// Runs a command in a container until it exits, and returns the exit code and the first `limit` bytes of
/// output. Dropping the future kills the command and its children. Those of a command that exits are left
/// running, because a hook may start a daemon.
pub(crate) async fn run(
    dirs: &PodDirs,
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
    // The exit code decides, so output that cannot be read is only missing from a message.
    let read = |fd: Option<std::os::fd::OwnedFd>| async move {
        let mut kept = Vec::new();
        let Some(mut fd) = fd.and_then(|fd| Fd::new(fd).ok()) else {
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
    let turn = handle.exec_turn().await;
    let handle = Arc::clone(handle);
    let started = tokio::spawn(async move {
        let (exec, streams, exit) = handle.exec(exec).await?;
        drop(turn);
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
