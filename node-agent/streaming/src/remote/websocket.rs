//! `v5.channel.k8s.io` and its predecessors over WebSocket: the first byte of a message is its channel.
//!
//! 0 stdin, 1 stdout, 2 stderr, 3 the final Status, 4 resize; v5 adds 255: the channel named in the next byte
//! is closed. The `base64` forms send text: a digit and base64.

use std::{io, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::{SinkExt, StreamExt, future::BoxFuture, stream::SplitSink};
use http::{HeaderMap, Response, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::sync::{mpsc, oneshot};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message, Utf8Bytes,
        handshake::derive_accept_key,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};

use super::{Channel, Input, Outcome, Output, run, size, switching};
use crate::{
    ExecRequest, NodeError, Session,
    input::enqueue,
    response::{Body, bad_request},
};

/// Delay of the first message to a silent v5 client. kubectl 1.30 to 1.33, and other clients built on their
/// library, start reading before they have created their streams, and discard data for a stream that does not
/// exist yet (Kubernetes issue 131189); our processes answer faster than that. A terminal client sends first,
/// so it is not delayed.
const FIRST_MESSAGE_DELAY: Duration = Duration::from_millis(25);

/// How long a client may take to close a connection that we have closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The size of one read. tungstenite zeroes as much before every attempt, and an idle connection keeps it.
/// The reads come from the tunnel's memory, so larger ones would save no system call.
const READ_BYTES: usize = 16 << 10;

/// The most data in a message, as in Kubernetes. Some clients and proxies refuse messages above 64 KiB.
pub const MESSAGE_BYTES: usize = 32 << 10;

/// A connection after its handshake.
pub type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// A sub-protocol, by its name in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocol(pub &'static str);

impl Protocol {
    /// Whether messages are text with base64.
    fn is_base64(self) -> bool {
        self.0.contains("base64.")
    }

    /// Whether the exit result is sent as a `Status`.
    fn has_status(self) -> bool {
        self.0.starts_with("v4.") || self.0.starts_with("v5.")
    }

    /// Whether the client can close a channel.
    fn has_close(self) -> bool {
        self.0.starts_with("v5.")
    }
}

/// The supported sub-protocols.
const PROTOCOLS: &[Protocol] = &[
    Protocol("v5.channel.k8s.io"),
    Protocol("v4.channel.k8s.io"),
    Protocol("v4.base64.channel.k8s.io"),
    Protocol("v3.channel.k8s.io"),
    Protocol("v2.channel.k8s.io"),
    Protocol("channel.k8s.io"),
    Protocol("base64.channel.k8s.io"),
];

/// The sub-protocols a client offers, in its order; without any it means the oldest.
pub fn offered(headers: &HeaderMap) -> Vec<String> {
    let lines = headers
        .get_all(header::SEC_WEBSOCKET_PROTOCOL)
        .iter()
        .filter_map(|v| v.to_str().ok());
    lines
        .flat_map(|line| line.split(','))
        .map(|name| name.trim().to_owned())
        .filter(|n| !n.is_empty())
        .collect()
}

/// Chooses the first supported offer, since clients list their preference first.
pub fn choose(offers: &[String]) -> Result<Protocol, NodeError> {
    if offers.is_empty() {
        return Ok(Protocol("channel.k8s.io"));
    }
    let supported = |offer: &String| PROTOCOLS.iter().find(|protocol| protocol.0 == offer).copied();
    let chosen = offers.iter().find_map(supported);
    chosen.ok_or_else(|| bad_request(format!("none of the sub-protocols {offers:?} is known")))
}

/// The response of the handshake; `protocol` is named in it if the client offered any.
pub fn accept(headers: &HeaderMap, protocol: Option<&str>) -> Result<Response<Body>, NodeError> {
    let key = headers
        .get(header::SEC_WEBSOCKET_KEY)
        .ok_or_else(|| bad_request("Sec-WebSocket-Key is missing"))?;
    let accept = derive_accept_key(key.as_bytes());
    let mut answer = vec![(header::SEC_WEBSOCKET_ACCEPT, accept.as_str())];
    answer.extend(protocol.map(|p| (header::SEC_WEBSOCKET_PROTOCOL, p)));
    switching("websocket", &answer)
}

/// Starts a WebSocket on an upgraded connection.
pub async fn from_upgraded(io: TokioIo<Upgraded>) -> Socket {
    let config = WebSocketConfig::default().read_buffer_size(READ_BYTES);
    WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await
}

/// The answer to the handshake, and the sub-protocol it names.
pub fn handshake(headers: &HeaderMap) -> Result<(Response<Body>, Protocol), NodeError> {
    let offers = offered(headers);
    let protocol = choose(&offers)?;
    let response = accept(headers, (!offers.is_empty()).then_some(protocol.0))?;
    Ok((response, protocol))
}

/// Runs a session.
pub async fn serve(socket: Socket, protocol: Protocol, wanted: ExecRequest, session: Session) {
    let (sink, mut messages) = socket.split();
    let (sender, inputs) = mpsc::channel(16);
    let mut output = Sender { sink, protocol };
    // An empty message tells the client that the connection is up.
    let greeting = if wanted.stdout { 1 } else { 3 };
    let (spoken, first) = oneshot::channel();
    let mut reader = tokio::spawn(async move {
        let mut spoken = Some(spoken);
        while let Some(Ok(message)) = messages.next().await {
            if let Some(spoken) = spoken.take() {
                let _ = spoken.send(());
            }
            if message.is_close() {
                break;
            }
            let Some((channel, bytes)) = unwrap(protocol, message) else {
                continue;
            };
            // Input after the process has exited is discarded, but still read, so that the client can close
            // the connection cleanly.
            let input = match channel {
                0 => {
                    let _ = enqueue(&sender, &bytes, Input::Stdin).await;
                    continue;
                }
                4 => match size(&bytes) {
                    Some(input) => input,
                    None => continue,
                },
                255 if protocol.has_close() && bytes.first() == Some(&0) => Input::StdinEnd,
                _ => continue,
            };
            let _ = sender.send(input).await;
        }
    });
    if protocol.has_close() {
        let _ = tokio::time::timeout(FIRST_MESSAGE_DELAY, first).await;
    }
    // A client that has closed already may have sent input, which the session still delivers.
    let _ = output.send(greeting, &[]).await;
    run(session, inputs, output).await;
    // The client closes the connection when it has read everything. Dropping it before would reset it, and
    // data in transit would be lost.
    if tokio::time::timeout(CLOSE_TIMEOUT, &mut reader).await.is_err() {
        reader.abort();
    }
}

/// Channel and content of a message.
pub fn unwrap(protocol: Protocol, message: Message) -> Option<(u8, Bytes)> {
    let bytes: Bytes = match message {
        Message::Binary(bytes) => bytes,
        Message::Text(text) => text.into(),
        _ => return None,
    };
    let channel = *bytes.first()?;
    if protocol.is_base64() {
        // A message that is not Base64 is dropped like one of an unknown kind.
        let decoded = BASE64_STANDARD.decode(&bytes[1..]).ok()?;
        return Some((channel.checked_sub(b'0')?, decoded.into()));
    }
    Some((channel, bytes.slice(1..)))
}

/// Bytes of a channel as a message.
pub fn wrap(protocol: Protocol, channel: u8, bytes: &[u8]) -> Message {
    if protocol.is_base64() {
        return Message::text(format!("{channel}{}", BASE64_STANDARD.encode(bytes)));
    }
    Message::binary([&[channel], bytes].concat())
}

struct Sender {
    sink: SplitSink<Socket, Message>,
    protocol: Protocol,
}

impl Sender {
    async fn send(&mut self, channel: u8, bytes: &[u8]) -> io::Result<()> {
        self.sink
            .send(wrap(self.protocol, channel, bytes))
            .await
            .map_err(io::Error::other)
    }
}

impl Output for Sender {
    fn write<'a>(&'a mut self, channel: Channel, bytes: &'a [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let number = match channel {
                Channel::Stdout => 1,
                Channel::Stderr => 2,
            };
            for part in bytes.chunks(MESSAGE_BYTES) {
                let message = wrap(self.protocol, number, part);
                self.sink.feed(message).await.map_err(io::Error::other)?;
            }
            self.sink.flush().await.map_err(io::Error::other)
        })
    }

    fn probe(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.sink
                .send(Message::Pong(Bytes::new()))
                .await
                .map_err(io::Error::other)
        })
    }

    fn finish<'a>(&'a mut self, outcome: &'a Outcome) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            if self.protocol.has_status() {
                self.send(3, outcome.status.as_bytes()).await?;
            } else if let Some(text) = &outcome.message {
                self.send(3, text.as_bytes()).await?;
            }
            // Without a code, kubectl takes the end for a broken connection.
            let end = CloseFrame {
                code: CloseCode::Normal,
                reason: Utf8Bytes::default(),
            };
            self.sink
                .send(Message::Close(Some(end)))
                .await
                .map_err(io::Error::other)?;
            self.sink.close().await.map_err(io::Error::other)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_known_offer_is_taken() {
        let names = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        assert_eq!(
            choose(&names(&["v5.channel.k8s.io", "v4.channel.k8s.io"]))
                .unwrap()
                .0,
            "v5.channel.k8s.io"
        );
        assert_eq!(
            choose(&names(&["v6.channel.k8s.io", "v4.channel.k8s.io"]))
                .unwrap()
                .0,
            "v4.channel.k8s.io"
        );
        assert_eq!(choose(&names(&["unknown"])).ok(), None);
        assert_eq!(choose(&[]).unwrap().0, "channel.k8s.io");
    }

    #[test]
    fn messages_come_out_as_they_went_in_binary_and_base64() {
        for protocol in PROTOCOLS {
            let message = wrap(*protocol, 4, b"hello");
            assert_eq!(
                unwrap(*protocol, message),
                Some((4, Bytes::from_static(b"hello"))),
                "{}",
                protocol.0
            );
        }
        assert_eq!(unwrap(PROTOCOLS[0], Message::binary(Vec::new())), None);
        assert_eq!(unwrap(PROTOCOLS[2], Message::text("1!!!")), None);
    }
}
