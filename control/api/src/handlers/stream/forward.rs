//! Forwards one request over one tunnel stream as HTTP/1.1, and passes upgrades through unchanged.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use skiff_http::bulk;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::{
    app::App,
    dialer::{Holder, unreachable},
    members::Revocation,
    request::{Call, body::RequestBody},
    response::Body,
    status::Status,
    tunnels::spawn_for_stream,
};

/// The timeout for a node's response head.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client may take to close its connection after the node has closed its own.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Hop-by-hop headers (RFC 9110, section 7.6.1). `Upgrade` and `Connection` are restored for upgrades.
const HOP_BY_HOP: [HeaderName; 7] = [
    header::CONNECTION,
    header::UPGRADE,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
];

pub(super) fn without_hops(headers: &HeaderMap) -> HeaderMap {
    let mut out = headers.clone();
    for name in HOP_BY_HOP {
        out.remove(name);
    }
    out.remove("keep-alive");
    out
}

/// Converts another server's response into ours.
pub(super) fn pass_back(response: Response<hyper::body::Incoming>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    head.headers = without_hops(&head.headers);
    head.version = http::Version::HTTP_11;
    Response::from_parts(head, Body::Incoming(body))
}

/// Sends a request to a node under another path, and returns its response.
pub(super) async fn send(
    app: &Arc<App>,
    node: &str,
    call: Call,
    path: &str,
) -> Result<Response<Body>, Status> {
    let holder = match (&*call.info.namespace, call.user.node()) {
        ("", None) => None,
        ("", Some(_)) if path.starts_with("/transfers/") => Some(Holder::Transfers(call.user.name.clone())),
        ("", Some(peer)) => Some(Holder::Peer(peer.to_owned())),
        (namespace, _) => Some(Holder::Namespace(namespace.to_owned())),
    };
    let stream = match &holder {
        Some(holder) => app.dialer.node_for(node, holder).await?,
        None => app.dialer.node(node).await?,
    };
    let peer = format!("node \"{node}\"");
    let host = HeaderValue::from_static("node");
    exchange(app, stream, &peer, host, call.request, path).await
}

/// Sends a request over a dedicated stream, under another path and host, and returns the response.
pub(super) async fn exchange(
    app: &App,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: &str,
    host: HeaderValue,
    mut request: Request<RequestBody>,
    path: &str,
) -> Result<Response<Body>, Status> {
    let unreachable = |why: &dyn std::fmt::Display| unreachable(peer, why);
    let opened = skiff_http::connection::open_until(stream, app.stop.clone().cancelled_owned()).await;
    let mut sender = opened.map_err(|e| unreachable(&e))?;
    let upgrade = request.headers().get(header::UPGRADE).cloned();
    let mut headers = without_hops(request.headers());
    // The backend trusts this server, not the client, so the client's credentials are not forwarded.
    headers.remove(header::AUTHORIZATION);
    headers.remove(header::COOKIE);
    headers.insert(header::HOST, host);
    if let Some(upgrade) = &upgrade {
        headers.insert(header::UPGRADE, upgrade.clone());
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    let ours = upgrade.is_some().then(|| hyper::upgrade::on(&mut request));
    let revoked = Revocation::wait(request.extensions_mut().remove());
    let (head, body) = request.into_parts();
    let mut onward = Request::new(Body::Incoming(body.incoming));
    *onward.method_mut() = head.method;
    *onward.uri_mut() = path
        .parse()
        .map_err(|e| Status::bad_request(format!("invalid path: {e}")))?;
    *onward.headers_mut() = headers;
    let answered = tokio::time::timeout(RESPONSE_TIMEOUT, sender.send_request(onward)).await;
    let answered = answered.map_err(|_| Status::new(504, "Timeout", format!("{peer} timed out")))?;
    let mut response = answered.map_err(|e| unreachable(&e))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(pass_back(response));
    }
    let Some(ours) = ours else {
        return Err(unreachable(&"it switched protocols without an upgrade request"));
    };
    let theirs = hyper::upgrade::on(&mut response);
    let mut switched = Response::new(Body::empty());
    *switched.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *switched.headers_mut() = response.headers().clone();
    let stop = app.stop.clone();
    spawn_for_stream(async move {
        // The sender is kept until both sides are up: dropping it could end the connection early.
        let _sender = sender;
        let (ours, theirs) = match tokio::try_join!(ours, theirs) {
            Ok(both) => both,
            Err(error) => {
                tracing::debug!(%error, "an upgrade failed");
                return;
            }
        };
        let copy = async {
            tokio::select! {
                copied = relay(TokioIo::new(ours), TokioIo::new(theirs)) => copied,
                () = revoked => Ok(()),
            }
        };
        if let Some(Err(error)) = stop.run_until_cancelled(copy).await {
            tracing::debug!(%error, "a stream between client and node ended");
        }
    });
    Ok(switched)
}

/// Relays bytes between a client and a node until the node has finished and the client has closed the
/// connection, or has had [`CLOSE_TIMEOUT`] to do so.
///
/// A finished node stops reading, and the client may write at that moment (a key, the terminal size, a ping).
/// That write error must not cost the client the output still in flight, above all the exit code. Closing a
/// socket with unread bytes resets the connection, so the relay drains it and lets the client, which may be
/// slow, close first.
pub(crate) async fn relay(
    client: impl AsyncRead + AsyncWrite,
    node: impl AsyncRead + AsyncWrite,
) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_node, mut to_node) = tokio::io::split(node);
    let up = async {
        let copied = bulk::copy(&mut from_client, &mut to_node).await;
        // A failure in this direction means that one side has left. The other direction reports the outcome.
        let _ = to_node.shutdown().await;
        if copied.is_err() {
            let _ = bulk::copy(&mut from_client, tokio::io::sink()).await;
        }
    };
    let down = async {
        let copied = bulk::copy(&mut from_node, &mut to_client).await;
        let closed = to_client.shutdown().await;
        copied.and(closed)
    };
    let mut up = std::pin::pin!(up);
    let ended = {
        let mut down = std::pin::pin!(down);
        tokio::select! {
            ended = &mut down => ended,
            () = &mut up => return down.await,
        }
    };
    // If the client has left, a process that cannot write would stop reading the rest of its input.
    let discard = async {
        let _ = bulk::copy(&mut from_node, tokio::io::sink()).await;
        std::future::pending().await
    };
    tokio::select! {
        _ = tokio::time::timeout(CLOSE_TIMEOUT, up) => {}
        () = discard => {}
    }
    ended
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn a_node_that_stops_listening_is_heard_to_its_end() {
        let (mut client, near) = duplex(16);
        let (far, node) = duplex(1024);
        let relaying = tokio::spawn(relay(near, far));
        let (listening, mut speaking) = tokio::io::split(node);
        speaking.write_all(&[b'x'; 500]).await.unwrap();
        speaking.shutdown().await.unwrap();
        // Dropping both halves makes writes to the node fail.
        drop((listening, speaking));
        // The client writes more than the relay can buffer unless it keeps reading.
        let typing = client.write_all(&[b'y'; 100_000]);
        tokio::time::timeout(RESPONSE_TIMEOUT, typing)
            .await
            .unwrap()
            .unwrap();
        let mut heard = Vec::new();
        client.read_to_end(&mut heard).await.unwrap();
        assert_eq!(heard.len(), 500);
        // Unread output would be lost if the client's connection were closed now.
        tokio::time::sleep(RESPONSE_TIMEOUT).await;
        client.write_all(b"a ping").await.unwrap();
        // A client that never closes is disconnected eventually.
        let ended = tokio::time::timeout(2 * CLOSE_TIMEOUT, relaying).await;
        let _ = ended.unwrap().unwrap();
        assert!(client.write_all(b"a ping").await.is_err());
    }

    #[tokio::test(start_paused = true)]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn a_node_that_echoes_gets_all_input_of_a_client_that_has_left() {
        let (mut client, near) = duplex(100_000);
        let (far, mut node) = duplex(16);
        client.write_all(&[b'x'; 100_000]).await.unwrap();
        drop(client);
        tokio::spawn(relay(near, far));
        for _ in 0..100 {
            let mut piece = [0; 1000];
            node.read_exact(&mut piece).await.unwrap();
            let _ = node.write_all(&piece).await;
        }
    }
}
