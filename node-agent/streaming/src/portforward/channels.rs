//! Two channels per port in one WebSocket: `2n` data, `2n + 1` error, for the n-th `ports` of the query. Each
//! channel begins with its port, two bytes, least significant first.

use futures::{SinkExt, StreamExt};
use http::{Request, Response};
use hyper::body::Incoming;
use skiff_http::bulk::BatchReader;
use tokio::{io::AsyncWriteExt, sync::mpsc};
use tokio_tungstenite::tungstenite::Message;

use super::Pod;
use crate::{
    NodeError,
    input::enqueue,
    query::Query,
    remote::{
        spawn_upgraded,
        websocket::{self, Protocol, Socket},
    },
    response::{Body, bad_request},
};

/// Channels are numbered by a byte.
const MAX_PORTS: usize = 100;

/// Answers the handshake and forwards.
pub fn upgrade(request: Request<Incoming>, query: &Query, pod: Pod) -> Result<Response<Body>, NodeError> {
    let (response, protocol) = websocket::handshake(request.headers())?;
    let ports: Vec<u16> = query
        .all("ports")
        .chain(query.all("port"))
        .flat_map(|list| list.split(','))
        .map(|port| {
            port.parse()
                .map_err(|_| bad_request(format!("invalid port {port:?}")))
        })
        .collect::<Result<_, _>>()?;
    if ports.is_empty() || ports.len() > MAX_PORTS {
        return Err(bad_request(
            "the query must name the ports, at most 100: ports=80",
        ));
    }
    spawn_upgraded(request, move |io| async move {
        serve(websocket::from_upgraded(io).await, protocol, &ports, &pod).await;
    });
    Ok(response)
}

async fn serve(socket: Socket, protocol: Protocol, ports: &[u16], pod: &Pod) {
    let (mut sink, mut messages) = socket.split();
    let (sender, mut outgoing) = mpsc::channel::<Message>(16);
    let mut tasks = tokio::task::JoinSet::new();
    let mut inputs = Vec::new();
    for (number, port) in ports.iter().enumerate() {
        let (input, received) = mpsc::channel::<bytes::Bytes>(16);
        inputs.push(input);
        let channel = (2 * number) as u8;
        tasks.spawn(forward(
            pod.clone(),
            *port,
            channel,
            protocol,
            received,
            sender.clone(),
        ));
    }
    drop(sender);
    let receive = async {
        while let Some(Ok(message)) = messages.next().await {
            if let Some((channel, bytes)) = websocket::unwrap(protocol, message)
                && channel % 2 == 0
                && let Some(input) = inputs.get(usize::from(channel / 2))
            {
                // A port whose connection has ended takes no more.
                let _ = enqueue(input, &bytes, std::convert::identity).await;
            }
        }
    };
    let send = async {
        while let Some(message) = outgoing.recv().await {
            if sink.send(message).await.is_err() {
                return;
            }
        }
        // A client that has gone needs no notice.
        let _ = sink.close().await;
    };
    tokio::select! {
        () = receive => {}
        () = send => {}
    }
}

async fn forward(
    pod: Pod,
    port: u16,
    channel: u8,
    protocol: Protocol,
    mut received: mpsc::Receiver<bytes::Bytes>,
    sender: mpsc::Sender<Message>,
) {
    let send = |channel, bytes: &[u8]| sender.send(websocket::wrap(protocol, channel, bytes));
    for channel in [channel, channel + 1] {
        if send(channel, &port.to_le_bytes()).await.is_err() {
            return;
        }
    }
    let connected = match pod.dial(port).await {
        Ok(connected) => connected,
        Err(text) => {
            let _ = send(channel + 1, text.as_bytes()).await;
            return;
        }
    };
    let (from_pod, mut to_pod) = tokio::io::split(connected);
    let up = async {
        while let Some(bytes) = received.recv().await {
            if to_pod.write_all(&bytes).await.is_err() || to_pod.flush().await.is_err() {
                break;
            }
        }
        // A pod that has closed its end needs no notice.
        let _ = to_pod.shutdown().await;
        // The pod's answer may still be on its way.
        std::future::pending::<()>().await;
    };
    let down = async {
        let mut from_pod = BatchReader::new(from_pod, websocket::MESSAGE_BYTES);
        while let Ok(Some(batch)) = from_pod.next().await {
            if send(channel, &batch).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = up => {}
        () = down => {}
    }
}
