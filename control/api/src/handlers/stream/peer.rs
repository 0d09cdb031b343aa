//! `/skiff/v1/nodes/{name}/packets` and `…/transfers` with an upgrade: relays a stream between two nodes that
//! cannot reach each other. Packets are encrypted from node to node.

use std::sync::Arc;

use http::Response;

use super::forward;
use crate::{app::App, request::Call, request::RequestInfo, response::Body, status::Status};

/// The kinds of streams. On these paths a node trusts the server to name the sender, so no proxy may lead to
/// them.
pub(super) const KINDS: [&str; 2] = ["packets", "transfers"];

/// Returns the destination node and the kind, if this is the path of such a stream.
pub(crate) fn peer_stream(info: &RequestInfo) -> Option<(&str, &str)> {
    let parts = info.path.strip_prefix("/skiff/v1/nodes/")?.split_once('/');
    parts.filter(|(name, kind)| !name.is_empty() && KINDS.contains(kind))
}

/// Forwards the stream to the destination node, with the sender's name. The caller has checked that the
/// sender is a node.
pub(crate) async fn answer(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    let (to, kind) = peer_stream(&call.info).ok_or_else(Status::no_such_path)?;
    let from = call.user.node().ok_or_else(Status::no_such_path)?;
    let to = to.to_owned();
    let path = format!("/{kind}/{from}");
    forward::send(app, &to, call, &path).await
}
