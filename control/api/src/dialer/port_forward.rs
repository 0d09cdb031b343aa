//! A connection to a port of a pod, through its node: a port-forward over a WebSocket with two channels
//! (data, error), which looks like a plain stream here.
//!
//! The parameter `podIP` makes the agent dial the pod's address instead of its loopback.

use std::sync::Arc;

use futures::{SinkExt, StreamExt};
use http::{HeaderValue, header};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{Message, client::IntoClientRequest},
};

use super::{Dialer, resolve::PodAddress};
use crate::{members::BoxStream, status::Status, tunnels::spawn_for_stream};

/// Binary messages, whose first byte is the channel.
const PROTOCOL: &str = "v4.channel.k8s.io";
const DATA: u8 = 0;
/// The bytes in flight in each direction.
const CHUNK: usize = 32 << 10;

/// The node's reason for a failed connect, once it has sent one. The stream itself only ends.
#[derive(Clone, Default)]
pub(crate) struct Refusal(Arc<Mutex<Option<String>>>);

impl Refusal {
    /// The node's reason if it has given one, which explains more than `error`.
    pub(crate) fn or(&self, error: Status) -> Status {
        self.0.lock().take().map_or(error, Status::unavailable)
    }
}

/// Opens the port-forward. If the pod refuses the connection, the stream ends later and the [`Refusal`] has
/// the reason.
///
/// # Errors
/// As [`Dialer::node_for`], and 502 when the node does not take the port-forward.
pub(super) async fn dial(
    dialer: &Dialer,
    node: &str,
    (namespace, pod): (&str, &str),
    port: u16,
    address: PodAddress,
) -> Result<(DuplexStream, Refusal), Status> {
    let failed = |why: &dyn std::fmt::Display| super::unreachable(&format!("node \"{node}\""), why);
    let stream = dialer
        .node_for(node, &super::Holder::Namespace(namespace.to_owned()))
        .await?;
    let address = match address {
        PodAddress::Ipv6 => "IPv6",
        PodAddress::Primary => "primary",
    };
    let url = format!("ws://node/portForward/{namespace}/{pod}?ports={port}&podIP={address}");
    let mut request = url.into_client_request().map_err(|e| failed(&e))?;
    request
        .headers_mut()
        .insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
    let (socket, _) = client_async(request, stream).await.map_err(|e| failed(&e))?;
    let (near, far) = tokio::io::duplex(CHUNK);
    let refusal = Refusal::default();
    let pumping = pump(socket, far, refusal.clone());
    spawn_for_stream(dialer.stop.clone().run_until_cancelled_owned(pumping));
    Ok((near, refusal))
}

/// Moves bytes until either side ends.
async fn pump(socket: WebSocketStream<BoxStream>, far: DuplexStream, refusal: Refusal) {
    let (mut sink, mut messages) = socket.split();
    let (mut read, mut write) = tokio::io::split(far);
    let up = async {
        let mut buffer = vec![0; CHUNK + 1];
        buffer[0] = DATA;
        while let Ok(length @ 1..) = read.read(&mut buffer[1..]).await {
            let message = Message::binary(buffer[..=length].to_vec());
            if sink.send(message).await.is_err() {
                // The peer has stopped reading, but its output may still be in flight.
                std::future::pending::<()>().await;
            }
        }
    };
    let down = async {
        // Each channel begins with its port.
        let mut is_open = [false; 2];
        while let Some(Ok(message)) = messages.next().await {
            let Message::Binary(bytes) = message else { continue };
            let Some((channel, bytes)) = bytes.split_first() else {
                continue;
            };
            let Some(is_open) = is_open.get_mut(usize::from(*channel)) else {
                continue;
            };
            if !*is_open {
                *is_open = true;
                continue;
            }
            if *channel != DATA {
                *refusal.0.lock() = Some(String::from_utf8_lossy(bytes).into_owned());
                return;
            }
            if write.write_all(bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = up => {}
        () = down => {}
    }
}
