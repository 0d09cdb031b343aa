//! exec and attach: a process's streams over one connection, WebSocket or SPDY.
//!
//! Both transports become a queue of [`Input`] and an [`Output`]; [`run`] connects them with the process.

pub mod spdy;
pub mod websocket;

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response, StatusCode, header};
use hyper::{body::Incoming, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::json;
use skiff_http::bulk::{Batch, BatchReader, PAYLOAD_BYTES};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
};
use tracing::Instrument as _;

use crate::{
    ExecRequest, NodeError, Session, SessionControl,
    query::Query,
    response::{Body, bad_request, empty},
};

/// The silence after which the output of an exited process is abandoned. Its children may hold that output
/// open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a process may take to read the input of a client that has left.
const INPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval of writes that detect a departed client, whose close may be queued behind input that the
/// process does not read.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Input from a client.
pub(crate) enum Input {
    /// Bytes for stdin.
    Stdin(Bytes),
    /// End of stdin.
    StdinEnd,
    /// The terminal's size, columns and rows.
    Resize(u16, u16),
}

/// An output stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channel {
    Stdout,
    Stderr,
}

/// The sink for a session's output.
pub(crate) trait Output: Send {
    /// Sends some output.
    fn write<'a>(&'a mut self, channel: Channel, bytes: &'a [u8]) -> BoxFuture<'a, io::Result<()>>;
    /// Sends the exit `Status` and closes.
    fn finish<'a>(&'a mut self, outcome: &'a Outcome) -> BoxFuture<'a, io::Result<()>>;
    /// Sends a frame that clients neither show nor answer.
    fn probe(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }
}

/// The output of a session whose client has left.
struct Discard;

impl Output for Discard {
    fn write<'a>(&'a mut self, _: Channel, _: &'a [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }

    fn finish<'a>(&'a mut self, _: &'a Outcome) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }
}

/// Parses the query's options (core/v1 PodExecOptions).
pub fn wanted(query: &Query) -> ExecRequest {
    // The kubelet's names, and those of the API.
    let is_set = |kubelet: &str, api: &str| query.is_set(kubelet) || query.is_set(api);
    let tty = query.is_set("tty");
    ExecRequest {
        command: query.all("command").map(str::to_owned).collect(),
        stdin: is_set("input", "stdin"),
        stdout: is_set("output", "stdout"),
        stderr: is_set("error", "stderr") && !tty,
        tty,
    }
}

/// The protocol after an upgrade.
pub enum Protocol {
    WebSocket(websocket::Protocol),
    /// SPDY, with the sub-protocol's name.
    Spdy(&'static str),
}

/// The protocol that a request asks to upgrade to.
pub enum Transport {
    WebSocket,
    Spdy,
}

impl Transport {
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, NodeError> {
        match headers.get(header::UPGRADE).map(|value| value.as_bytes()) {
            Some(name) if name.eq_ignore_ascii_case(b"websocket") => Ok(Self::WebSocket),
            Some(name) if name.eq_ignore_ascii_case(b"SPDY/3.1") => Ok(Self::Spdy),
            _ => Err(bad_request(
                "you must upgrade the connection: WebSocket or SPDY/3.1",
            )),
        }
    }
}

/// Returns the handshake response and the negotiated protocol.
pub fn handshake(headers: &HeaderMap) -> Result<(Response<Body>, Protocol), NodeError> {
    match Transport::from_headers(headers)? {
        Transport::WebSocket => {
            websocket::handshake(headers).map(|(response, name)| (response, Protocol::WebSocket(name)))
        }
        Transport::Spdy => spdy::handshake(headers).map(|(response, name)| (response, Protocol::Spdy(name))),
    }
}

/// Serves the connection of a request in a task, once it is upgraded.
pub fn spawn_upgraded<F: Future<Output = ()> + Send>(
    request: Request<Incoming>,
    serve: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) {
    let task = async move {
        match hyper::upgrade::on(request).await {
            Ok(io) => serve(TokioIo::new(io)).await,
            Err(error) => tracing::debug!(%error, "the connection was not upgraded"),
        }
    };
    tokio::spawn(task.in_current_span());
}

/// Runs the session on the connection once it is upgraded.
pub async fn serve(request: Request<Incoming>, protocol: Protocol, wanted: ExecRequest, session: Session) {
    let io = match hyper::upgrade::on(request).await {
        Ok(io) => TokioIo::new(io),
        Err(error) => {
            session.control.close();
            tracing::debug!(%error, "the connection was not upgraded");
            return;
        }
    };
    match protocol {
        Protocol::WebSocket(protocol) => {
            websocket::serve(websocket::from_upgraded(io).await, protocol, wanted, session).await;
        }
        Protocol::Spdy(protocol) => spdy::serve(io, protocol, wanted, session).await,
    }
}

/// Builds the 101 response of an upgrade to `protocol`, with further headers.
pub fn switching(
    protocol: &str,
    headers: &[(header::HeaderName, &str)],
) -> Result<Response<Body>, NodeError> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let upgrade = [(header::UPGRADE, protocol), (header::CONNECTION, "Upgrade")];
    for (name, value) in upgrade.iter().chain(headers) {
        let value = value
            .parse()
            .map_err(|_| bad_request("a header of the handshake is not valid"))?;
        response.headers_mut().insert(name, value);
    }
    Ok(response)
}

/// Connects a process with a client until the process ends or the client goes.
pub(crate) async fn run(session: Session, mut inputs: mpsc::Receiver<Input>, mut output: impl Output) {
    let Session {
        stdin,
        stdout,
        stderr,
        control,
    } = session;
    let [mut stdout, mut stderr] = [stdout, stderr].map(|pipe| Some(BatchReader::new(pipe?, PAYLOAD_BYTES)));
    let is_writing = AtomicBool::new(false);
    let from_client = async {
        let mut stdin = stdin;
        let mut has_sent = false;
        while let Some(input) = inputs.recv().await {
            match input {
                Input::Stdin(bytes) => {
                    has_sent = true;
                    is_writing.store(true, Relaxed);
                    // A process that stops reading may still write, so the session continues.
                    if let Some(pipe) = &mut stdin
                        && (pipe.write_all(&bytes).await.is_err() || pipe.flush().await.is_err())
                    {
                        stdin = None;
                    }
                    is_writing.store(false, Relaxed);
                }
                Input::StdinEnd => close(stdin.take()).await,
                Input::Resize(columns, rows) => control.resize(columns, rows),
            }
        }
        // The client is gone.
        close(stdin.take()).await;
        has_sent
    };
    let to_client = async {
        let Ok(exit) = copy_out(
            &mut stdout,
            &mut stderr,
            control.wait(),
            || is_writing.load(Relaxed),
            &mut output,
        )
        .await
        else {
            // The client is gone, but its input may still be queued. The process must not block on its output
            // meanwhile.
            discard(&mut stdout, &mut stderr, &*control).await;
            return;
        };
        if let Err(error) = output.finish(&outcome(&exit)).await {
            tracing::debug!(%error, "the client left before the end");
        }
    };
    let may_have_unread_input = tokio::select! {
        () = to_client => false,
        has_sent = from_client => has_sent,
    };
    control.close();
    drop(output);
    if may_have_unread_input {
        // Closing the process's output now would end it with SIGPIPE.
        discard(&mut stdout, &mut stderr, &*control).await;
    }
}

/// Discards the output of a process until it exits, for at most [`INPUT_TIMEOUT`].
async fn discard(stdout: &mut Source, stderr: &mut Source, control: &dyn SessionControl) {
    let _ = tokio::time::timeout(
        INPUT_TIMEOUT,
        copy_out(stdout, stderr, control.wait(), || false, &mut Discard),
    )
    .await;
}

async fn close(stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>) {
    if let Some(mut pipe) = stdin {
        // Dropping the pipe closes it in any case.
        let _ = pipe.shutdown().await;
    }
}

type Source = Option<BatchReader<Box<dyn AsyncRead + Send + Unpin>>>;

/// Copies both outputs until both have ended, or the process has exited and no more output comes; returns the
/// exit result. The client may be slow: only reads are ever cancelled.
async fn copy_out<T>(
    stdout: &mut Source,
    stderr: &mut Source,
    exit: impl Future<Output = T>,
    is_input_blocked: impl Fn() -> bool,
    output: &mut impl Output,
) -> io::Result<T> {
    let mut exit = std::pin::pin!(exit);
    let mut ended = None;
    while stdout.is_some() || stderr.is_some() {
        let (channel, batch) = tokio::select! {
            // Errors first: `kubectl cp` leaves when stdout has the end of an archive, and would not show why
            // it is empty.
            biased;
            exit = &mut exit, if ended.is_none() => {
                ended = Some(exit);
                continue;
            }
            batch = read(stderr) => (Channel::Stderr, batch),
            batch = read(stdout) => (Channel::Stdout, batch),
            () = tokio::time::sleep(DRAIN_TIMEOUT), if ended.is_some() => break,
            () = tokio::time::sleep(PROBE_INTERVAL) => {
                if is_input_blocked() {
                    output.probe().await?;
                }
                continue;
            }
        };
        match (channel, batch) {
            (Channel::Stdout, None) => *stdout = None,
            (Channel::Stderr, None) => *stderr = None,
            (_, Some(batch)) => output.write(channel, &batch).await?,
        }
    }
    Ok(match ended {
        Some(exit) => exit,
        None => exit.await,
    })
}

/// Returns the next output, or `None` at its end. A source that has ended before never resolves.
async fn read(source: &mut Source) -> Option<Batch> {
    match source {
        // A terminal reports its end as an error (EIO).
        Some(source) => source.next().await.ok().flatten(),
        None => std::future::pending().await,
    }
}

/// The end of a process, as clients expect it on the error channel.
pub(crate) struct Outcome {
    /// A `Status` in JSON. Its members are in Kubernetes' order, because some clients compare the text.
    status: String,
    /// The message of a failure, for protocols that know no `Status`.
    message: Option<String>,
}

fn outcome(exit: &Result<i32, NodeError>) -> Outcome {
    let failure = |message: String, rest: String| Outcome {
        status: format!(
            r#"{{"metadata":{{}},"status":"Failure","message":{},{rest}}}"#,
            json!(message)
        ),
        message: Some(message),
    };
    match exit {
        Ok(0) => Outcome {
            status: r#"{"metadata":{},"status":"Success"}"#.into(),
            message: None,
        },
        Ok(code) => failure(
            format!("command terminated with non-zero exit code: exit status {code}"),
            format!(
                r#""reason":"NonZeroExitCode","details":{{"causes":[{{"reason":"ExitCode","message":"{code}"}}]}}"#
            ),
        ),
        Err(error) => failure(
            error.message.clone(),
            format!(r#""reason":"InternalError","code":{}"#, error.code),
        ),
    }
}

/// The size in a resize message: `{"Width":80,"Height":24}`.
pub(crate) fn size(bytes: &[u8]) -> Option<Input> {
    // Not a `Value`, which recurses without a limit into strings under its reserved keys.
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Size {
        width: u16,
        height: u16,
    }
    // A malformed size is ignored, and the terminal keeps its own.
    let size: Size = serde_json::from_slice(bytes).ok()?;
    Some(Input::Resize(size.width, size.height))
}

#[cfg(test)]
mod tests;
