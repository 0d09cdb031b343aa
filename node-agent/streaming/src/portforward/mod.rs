//! Port-forward, in its three forms: SPDY/3.1 (kubectl before 1.31), SPDY inside a WebSocket (current
//! kubectl), and two WebSocket channels per port (kube-rs, older browsers).
//!
//! A connection that breaks ends its own streams only; the session goes on.

mod channels;
mod tunnelled;

use std::{collections::HashMap, sync::Arc};

use http::{Request, Response};
use hyper::body::Incoming;
use skiff_http::bulk::{BatchReader, PAYLOAD_BYTES};
use tokio::io::AsyncWriteExt;

use crate::{
    Destination, Duplex, Node, NodeError,
    query::Query,
    remote::{self, Transport, spawn_upgraded, websocket},
    response::Body,
    spdy::{Connection, Stream},
};

const PROTOCOL: &str = "portforward.k8s.io";
/// Sub-protocol of a WebSocket that carries SPDY.
const TUNNELLED: [&str; 2] = ["SPDY/3.1+portforward.k8s.io", "v2.portforward.k8s.io"];
/// The limit on error streams of one session that wait for their data streams. A client that opens more is
/// disconnected.
const MAX_UNPAIRED: usize = 1024;

/// A pod to connect to.
#[derive(Clone)]
struct Pod {
    ns: String,
    name: String,
    to: Destination,
    node: Arc<dyn Node>,
}

impl Pod {
    /// Connects to a port of the pod. An error is the text for the client's error channel.
    async fn dial(&self, port: u16) -> Result<Box<dyn Duplex>, String> {
        let Self { ns, name, .. } = self;
        let dialled = self.node.dial(ns, name, self.to, port).await;
        dialled.map_err(|failed| format!("error forwarding port {port} to pod {ns}/{name}: {failed}"))
    }
}

/// Answers the handshake and forwards until the client leaves.
pub fn upgrade(
    request: Request<Incoming>,
    query: &Query,
    ns: &str,
    pod: &str,
    node: Arc<dyn Node>,
) -> Result<Response<Body>, NodeError> {
    let pod = Pod {
        ns: ns.to_owned(),
        name: pod.to_owned(),
        // Only the API server can set `podIP`, because it passes on nothing but the ports from a client's
        // `pods/portforward` query.
        to: match query.get("podIP") {
            None => Destination::Loopback,
            Some(address) => Destination::PodIp {
                prefers_ipv6: address == "IPv6",
            },
        },
        node,
    };
    if let Transport::Spdy = Transport::from_headers(request.headers())? {
        let response = remote::switching("SPDY/3.1", &[(remote::spdy::VERSION, PROTOCOL)])?;
        spawn_upgraded(request, |io| serve(Connection::start(io), pod));
        return Ok(response);
    }
    let offers = websocket::offered(request.headers());
    if let Some(protocol) = offers.iter().find(|o| TUNNELLED.contains(&o.as_str())) {
        let response = websocket::accept(request.headers(), Some(protocol))?;
        spawn_upgraded(request, |io| async move {
            let socket = websocket::from_upgraded(io).await;
            serve(Connection::start(tunnelled::bytes(socket)), pod).await;
        });
        return Ok(response);
    }
    channels::upgrade(request, query, pod)
}

/// Pairs the streams of each request (error and data) and forwards.
async fn serve(mut connection: Connection, pod: Pod) {
    // Error streams that wait for their data stream, by request id.
    let mut errors: HashMap<String, Stream> = HashMap::new();
    while let Some(stream) = connection.accept().await {
        if stream.writer().reply().await.is_err() {
            return;
        }
        let id = stream.header("requestid").unwrap_or_default().to_owned();
        match stream.header("streamtype") {
            Some("error") if errors.len() >= MAX_UNPAIRED => return,
            Some("error") => {
                errors.insert(id, stream);
            }
            Some("data") => {
                let Some(error) = errors.remove(&id) else { continue };
                tokio::spawn(forward(stream, error, pod.clone()));
            }
            _ => {}
        }
    }
}

/// Serves one forwarded connection. A final write that fails means that the client has gone, and is ignored.
async fn forward(data: Stream, error: Stream, pod: Pod) {
    let port = data
        .header("port")
        .and_then(|p| p.parse::<u16>().ok())
        .unwrap_or_default();
    let writer = data.writer();
    let errors = error.writer();
    let connected = match pod.dial(port).await {
        Ok(connected) => connected,
        Err(text) => {
            let _ = errors.send_last(text.as_bytes()).await;
            let _ = writer.send_last(&[]).await;
            return;
        }
    };
    relay_stream(data, connected).await;
    let _ = errors.send_last(&[]).await;
}

/// Moves bytes until the pod's output ends, or the client resets the stream.
pub async fn relay_stream(mut data: Stream, connected: impl Duplex) {
    let writer = data.writer();
    let broken = data.broken();
    let (from_pod, mut to_pod) = tokio::io::split(connected);
    let up = async {
        while let Some(bytes) = data.receive().await {
            if to_pod.write_all(&bytes).await.is_err() || to_pod.flush().await.is_err() {
                return;
            }
        }
        // A pod that has closed its end needs no notice.
        let _ = to_pod.shutdown().await;
    };
    let down = async {
        let mut from_pod = BatchReader::new(from_pod, PAYLOAD_BYTES);
        // A pod that resets its connection ends this stream, not the session. Writes are not cancelled: half
        // a frame would corrupt the connection that all streams share.
        while let Some(Ok(Some(batch))) = broken.run_until_cancelled(from_pod.next()).await {
            if writer.send(&batch).await.is_err() {
                return;
            }
        }
        // A client that has gone needs no notice.
        let _ = writer.send_last(&[]).await;
    };
    // The end of the pod's output ends the stream: kubectl before 1.28 keeps its end open until then.
    let mut down = std::pin::pin!(down);
    tokio::select! {
        () = &mut down => {}
        () = up => down.await,
    }
}
