//! Accepts the tunnel of a node. [`crate::tunnels`] describes the protocol.

use std::sync::Arc;

use http::Response;
use hyper_util::rt::TokioIo;
use skiff_http::bulk::JoinedWrites;
use tokio_util::compat::TokioAsyncReadCompatExt;
use tracing::Instrument as _;

use crate::{
    app::App,
    request::{Call, RequestInfo},
    response::{Body, switching},
    status::Status,
    tunnels::{drive, settings, spawn_for_stream},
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
pub(crate) fn accept_tunnel(app: &Arc<App>, mut call: Call) -> Result<Response<Body>, Status> {
    let node = tunnel_node(&call.info)
        .ok_or_else(Status::no_such_path)?
        .to_owned();
    super::require_upgrade(call.request.headers(), PROTOCOL)?;
    let upgraded = hyper::upgrade::on(&mut call.request);
    let app = app.clone();
    let span = tracing::info_span!(parent: None, "tunnel", node);
    let serve = async move {
        let io = match upgraded.await {
            Ok(io) => JoinedWrites::new(TokioIo::new(io)),
            Err(error) => {
                tracing::debug!(%error, "the tunnel's upgrade failed");
                return;
            }
        };
        let connection = yamux::Connection::new(io.compat(), settings(), yamux::Mode::Client);
        let (id, requests) = app.dialer.tunnels.add(&node);
        tracing::info!(node, "node connected");
        tokio::select! {
            () = drive(connection, requests, &app.stop) => {}
            () = app.revoked(&call.certificate) => tracing::info!("the node's certificate is refused"),
        }
        app.dialer.tunnels.remove(&node, id);
        tracing::info!(node, "node disconnected");
    };
    spawn_for_stream(serve.instrument(span));
    Ok(switching(PROTOCOL))
}
