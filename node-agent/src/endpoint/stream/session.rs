//! Wraps a process's file descriptors as async streams, and controls the process.

use std::{io, os::fd::OwnedFd, sync::Arc};

use futures::future::{BoxFuture, Shared};
use skiff_pod::{Fd, Handle, exec::Output};
use skiff_runtime::supervisor::Streams;
use skiff_socket::budget::Permit;
use skiff_streaming::{ExecRequest, NodeError, Session, SessionControl};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::{io::InspectWriter, sync::CancellationToken};

/// Opens a session with the streams that the client requested.
pub(super) fn open(
    streams: Streams,
    request: &ExecRequest,
    control: Box<dyn SessionControl>,
) -> io::Result<Session> {
    let terminal = request.tty;
    let stdin = match streams.stdin {
        Some(fd) if request.stdin => Some(fd),
        // A terminal uses one file descriptor for both directions.
        None if request.stdin && terminal => streams.stdout.as_ref().map(OwnedFd::try_clone).transpose()?,
        _ => None,
    };
    let stdin = stdin.map(Fd::new).transpose()?;
    let read = |fd: Option<OwnedFd>, wanted: bool| -> io::Result<Option<Box<dyn AsyncRead + Send + Unpin>>> {
        match fd {
            Some(fd) if wanted => Ok(Some(Box::new(Fd::new(fd)?))),
            _ => Ok(None),
        }
    };
    Ok(Session {
        stdin: stdin.map(|fd| Box::new(fd) as Box<dyn AsyncWrite + Send + Unpin>),
        stdout: read(streams.stdout, request.stdout || terminal)?,
        stderr: read(streams.stderr, request.stderr && !terminal)?,
        control,
    })
}

/// Opens the session of a command without a terminal. A stream that the client has not requested is
/// discarded, because writing to a closed pipe would end the command.
pub(super) fn open_pipes(
    mut streams: Streams,
    request: &ExecRequest,
    control: Box<dyn SessionControl>,
    output: impl Fn(OwnedFd) -> io::Result<Output>,
) -> io::Result<Session> {
    let read =
        |pipe: Option<OwnedFd>, wanted: bool| -> io::Result<Option<Box<dyn AsyncRead + Send + Unpin>>> {
            let Some(pipe) = pipe else { return Ok(None) };
            let mut output = output(pipe)?;
            if wanted {
                return Ok(Some(Box::new(output)));
            }
            output.discard();
            Ok(None)
        };
    let stdout = read(streams.stdout.take(), request.stdout)?;
    let stderr = read(streams.stderr.take(), request.stderr)?;
    let session = open(streams, request, control)?;
    Ok(Session {
        stdout,
        stderr,
        ..session
    })
}

/// Cancels `closed` when the returned input is dropped, which is how a session closes it.
pub(super) fn cancel_on_close(
    stdin: Box<dyn AsyncWrite + Send + Unpin>,
    closed: CancellationToken,
) -> Box<dyn AsyncWrite + Send + Unpin> {
    let guard = closed.drop_guard();
    Box::new(InspectWriter::new(stdin, move |_| {
        let _held = &guard;
    }))
}

/// Returns a session that only reports why its command could not start.
pub(super) fn refused(error: NodeError) -> Session {
    Session {
        stdin: None,
        stdout: None,
        stderr: None,
        control: Box::new(RefusedSession(error)),
    }
}

struct RefusedSession(NodeError);

impl SessionControl for RefusedSession {
    fn resize(&self, _columns: u16, _rows: u16) {}

    fn wait(&self) -> BoxFuture<'_, Result<i32, NodeError>> {
        Box::pin(async move { Err(self.0.clone()) })
    }

    fn close(&self) {}
}

/// Control of an exec or an attachment.
pub(super) struct Control {
    pub handle: Arc<Handle>,
    /// The ID of the container's instance.
    pub id: String,
    /// The supervisor's number for the command; `None` for an attachment.
    pub exec: Option<u64>,
    pub has_terminal: bool,
    /// The exit code. The future is shared, because a wait may be cancelled and repeated.
    pub exit: Shared<BoxFuture<'static, Result<i32, NodeError>>>,
    pub _descriptors: Permit,
}

impl SessionControl for Control {
    fn resize(&self, columns: u16, rows: u16) {
        let handle = Arc::clone(&self.handle);
        let id = self.id.clone();
        let exec = self.exec;
        tokio::spawn(async move {
            // The process may have exited, which `wait` reports.
            let _ = handle.call(move |pod| pod.resize(&id, exec, columns, rows)).await;
        });
    }

    fn wait(&self) -> BoxFuture<'_, Result<i32, NodeError>> {
        Box::pin(async move { self.exit.clone().await })
    }

    fn close(&self) {
        // Without a terminal the command keeps running, as with other runtimes; closing a terminal hangs it
        // up.
        if self.has_terminal
            && let Some(exec) = self.exec
        {
            let handle = Arc::clone(&self.handle);
            tokio::spawn(async move {
                // The command may have exited already.
                let _ = handle
                    .call(move |pod| pod.kill_exec(exec, nix::libc::SIGHUP))
                    .await;
            });
        }
    }
}
