//! exec and attach over SPDY/3.1 (kubectl before 1.31): one stream each for stdin, stdout, stderr, resize and
//! error, told apart by their header `streamType`.

use std::{collections::HashMap, io, time::Duration};

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, Response};
use tokio::sync::mpsc;

use super::{Channel, Input, Outcome, Output, run, size, switching};
use crate::{
    ExecRequest, NodeError, Session,
    response::{Body, bad_request},
    spdy::{self, Stream, Writer},
};

pub const VERSION: HeaderName = HeaderName::from_static("x-stream-protocol-version");
/// The supported sub-protocols, in order of preference.
const PROTOCOLS: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v3.channel.k8s.io",
    "v2.channel.k8s.io",
    "channel.k8s.io",
];
/// Clients open their streams at once.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);

/// The answer to the handshake, and the protocol it names.
pub fn handshake(headers: &HeaderMap) -> Result<(Response<Body>, &'static str), NodeError> {
    let lines = headers.get_all(&VERSION).iter().filter_map(|v| v.to_str().ok());
    let offers: Vec<&str> = lines.flat_map(|line| line.split(',')).map(str::trim).collect();
    let protocol = match &offers[..] {
        [] => Some("channel.k8s.io"),
        offers => PROTOCOLS.iter().find(|p| offers.contains(p)).copied(),
    };
    let protocol =
        protocol.ok_or_else(|| bad_request(format!("none of the stream protocols {offers:?} is known")))?;
    Ok((switching("SPDY/3.1", &[(VERSION, protocol)])?, protocol))
}

/// Runs a session.
pub async fn serve(io: impl crate::Duplex, protocol: &'static str, wanted: ExecRequest, session: Session) {
    let mut connection = spdy::Connection::start(io);
    let mut expected = vec!["error"];
    expected.extend(wanted.stdin.then_some("stdin"));
    expected.extend(wanted.stdout.then_some("stdout"));
    expected.extend(wanted.stderr.then_some("stderr"));
    let has_resize = wanted.tty && !matches!(protocol, "channel.k8s.io" | "v2.channel.k8s.io");
    expected.extend(has_resize.then_some("resize"));
    let streams = tokio::time::timeout(STREAMS_TIMEOUT, collect(&mut connection, &expected)).await;
    let Ok(Some(mut streams)) = streams else {
        tracing::debug!(?expected, "the client did not open its streams");
        session.control.close();
        return;
    };
    let (sender, inputs) = mpsc::channel(16);
    // The readers are aborted when the session ends.
    let mut readers = tokio::task::JoinSet::new();
    if let Some(mut stdin) = streams.remove("stdin") {
        let sender = sender.clone();
        readers.spawn(async move {
            while let Some(bytes) = stdin.receive().await {
                if sender.send(Input::Stdin(bytes)).await.is_err() {
                    return;
                }
            }
            let _ = sender.send(Input::StdinEnd).await;
        });
    }
    if let Some(mut resize) = streams.remove("resize") {
        let sender = sender.clone();
        readers.spawn(async move {
            while let Some(bytes) = resize.receive().await {
                if let Some(input) = size(&bytes)
                    && sender.send(input).await.is_err()
                {
                    return;
                }
            }
        });
    }
    // The queue of inputs ends with the connection, not with stdin: a client without stdin is still there.
    readers.spawn(async move {
        connection.ended().await;
        drop(sender);
    });
    let has_status = !matches!(
        protocol,
        "channel.k8s.io" | "v2.channel.k8s.io" | "v3.channel.k8s.io"
    );
    let writer = |streams: &mut HashMap<_, Stream>, name| streams.remove(name).map(|s| s.writer());
    let output = Streams {
        stdout: writer(&mut streams, "stdout"),
        stderr: writer(&mut streams, "stderr"),
        error: writer(&mut streams, "error"),
        has_status,
    };
    run(session, inputs, output).await;
}

/// Waits for the expected streams.
async fn collect(
    connection: &mut spdy::Connection,
    expected: &[&'static str],
) -> Option<HashMap<&'static str, Stream>> {
    let mut streams = HashMap::new();
    while streams.len() < expected.len() {
        let stream = connection.accept().await?;
        let kind = stream.header("streamtype").unwrap_or_default().to_owned();
        let Some(kind) = expected.iter().find(|e| **e == kind) else {
            continue;
        };
        stream.writer().reply().await.ok()?;
        streams.insert(*kind, stream);
    }
    Some(streams)
}

struct Streams {
    stdout: Option<Writer>,
    stderr: Option<Writer>,
    error: Option<Writer>,
    has_status: bool,
}

impl Output for Streams {
    fn write<'a>(&'a mut self, channel: Channel, bytes: &'a [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let writer = match channel {
                Channel::Stdout => &self.stdout,
                Channel::Stderr => &self.stderr,
            };
            match writer {
                Some(writer) => writer.send(bytes).await,
                None => Ok(()),
            }
        })
    }

    fn probe(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            match &self.error {
                Some(writer) => writer.send(&[]).await,
                None => Ok(()),
            }
        })
    }

    fn finish<'a>(&'a mut self, outcome: &'a Outcome) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            for writer in [&self.stdout, &self.stderr].into_iter().flatten() {
                writer.send_last(&[]).await?;
            }
            if let Some(error) = &self.error {
                let text = if self.has_status {
                    Some(outcome.status.clone())
                } else {
                    outcome.message.clone()
                };
                error.send_last(text.unwrap_or_default().as_bytes()).await?;
                error.close_connection().await?;
            }
            Ok(())
        })
    }
}
