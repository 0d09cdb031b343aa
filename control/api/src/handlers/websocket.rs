//! One-way streams over WebSocket, for clients that ask for a watch or a log that way.

use bytes::{Buf as _, Bytes};
use futures::{SinkExt as _, Stream, StreamExt as _};
use http::{HeaderValue, Request, Response, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};
use tokio_util::sync::CancellationToken;

use crate::{
    request::subprotocols,
    response::{Body, switching},
    status::Status,
    tunnels::spawn_for_stream,
};

/// Clients have nothing to send but control frames.
const MAX_INCOMING: usize = 4 << 10;

/// A WebSocket handshake that has not been answered yet.
pub(super) struct Handshake {
    upgrade: OnUpgrade,
    accept: String,
    /// The first of the client's subprotocols that the handler speaks.
    pub(super) protocol: Option<&'static str>,
}

impl Handshake {
    /// Takes the handshake out of a request, if it has one. The request is then an ordinary GET.
    pub(super) fn take<B>(
        request: &mut Request<B>,
        protocols: &[&'static str],
    ) -> Result<Option<Self>, Status> {
        let headers = request.headers_mut();
        if !headers
            .get(header::UPGRADE)
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
        {
            return Ok(None);
        }
        headers.remove(header::UPGRADE);
        headers.remove(header::ACCEPT_ENCODING);
        let key = headers.get(header::SEC_WEBSOCKET_KEY);
        let accept = derive_accept_key(
            key.ok_or_else(|| Status::bad_request("the header Sec-WebSocket-Key is missing"))?
                .as_bytes(),
        );
        let mut offered = subprotocols::split(headers).1.into_iter();
        let protocol = offered.find_map(|name| protocols.iter().copied().find(|known| *known == name));
        Ok(Some(Self {
            upgrade: hyper::upgrade::on(request),
            accept,
            protocol,
        }))
    }

    /// Answers 101, and sends the messages until they end, the client leaves or the server stops.
    pub(super) fn send(
        self,
        messages: impl Stream<Item = Message> + Send + 'static,
        stop: CancellationToken,
    ) -> Result<Response<Body>, Status> {
        let mut response = switching("websocket");
        let headers = response.headers_mut();
        headers.insert(
            header::SEC_WEBSOCKET_ACCEPT,
            HeaderValue::from_str(&self.accept).map_err(Status::internal)?,
        );
        headers.extend(
            self.protocol
                .map(|name| (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name))),
        );
        spawn_for_stream(stop.run_until_cancelled_owned(async move {
            // The upgrade fails only if the client has left.
            let Ok(upgraded) = self.upgrade.await else { return };
            let config = WebSocketConfig::default()
                .max_message_size(Some(MAX_INCOMING))
                .max_frame_size(Some(MAX_INCOMING));
            let (mut sink, mut incoming) =
                WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config))
                    .await
                    .split();
            let sending = async {
                let mut messages = std::pin::pin!(messages.map(Ok));
                sink.send_all(&mut messages).await?;
                sink.close().await
            };
            // Reading answers pings, and ends when the client closes.
            let reading = async { while let Some(Ok(_)) = incoming.next().await {} };
            tokio::select! {
                _ = sending => {}
                () = reading => {}
            }
        }));
        Ok(response)
    }
}

/// Splits a piece of a watch into one message per event: JSON lines as text, length-prefixed protobuf frames
/// as binary.
pub(super) fn watch_events(mut piece: Bytes, protobuf: bool) -> Vec<Message> {
    if !protobuf {
        return String::from_utf8_lossy(&piece)
            .split_inclusive('\n')
            .map(Message::text)
            .collect();
    }
    let mut messages = Vec::new();
    while let Ok(length) = piece.try_get_u32() {
        messages.push(Message::binary(piece.split_to(piece.len().min(length as usize))));
    }
    messages
}
