//! Accepts the tunnel of a node. [`crate::tunnels`] describes the protocol.

use std::sync::Arc;

use http::Response;
use hyper_util::rt::TokioIo;
use tokio_util::compat::TokioAsyncReadCompatExt;

use crate::{
    app::App,
    request::{Call, RequestInfo},
    response::{Body, switching},
    status::Status,
    tunnels::{drive, settings},
};

/// The protocol's name in `Upgrade`.
const PROTOCOL: &str = "skiff-tunnel/1";

/// The node of a tunnel's path.
pub(crate) fn tunnel_node(info: &RequestInfo) -> Option<&str> {
    info.path
        .strip_prefix("/skiff/v1/nodes/")?
        .strip_suffix("/tunnel")
        .filter(|name| !name.is_empty() && !name.contains('/'))
}

/// Answers 101 and keeps the tunnel until either side ends it. The caller has authorized the request.
#[expect(
    clippy::disallowed_methods,
    reason = "the other end of the connection sees the task die"
)]
pub(crate) fn accept_tunnel(app: &Arc<App>, mut call: Call) -> Result<Response<Body>, Status> {
    let node = tunnel_node(&call.info)
        .ok_or_else(Status::no_such_path)?
        .to_owned();
    super::require_upgrade(call.request.headers(), PROTOCOL)?;
    let upgraded = hyper::upgrade::on(&mut call.request);
    let app = app.clone();
    tokio::spawn(async move {
        let io = match upgraded.await {
            Ok(io) => TokioIo::new(io),
            Err(error) => {
                tracing::debug!(node, %error, "the tunnel's upgrade failed");
                return;
            }
        };
        let connection = yamux::Connection::new(io.compat(), settings(), yamux::Mode::Client);
        let (id, requests) = app.dialer.tunnels.add(&node);
        tracing::info!(node, "node connected");
        tokio::select! {
            () = drive(connection, requests, &app.stop) => {}
            () = app.revoked(&call.certificate) => tracing::info!(node, "the node's certificate is refused"),
        }
        app.dialer.tunnels.remove(&node, id);
        tracing::info!(node, "node disconnected");
    });
    Ok(switching(PROTOCOL))
}
