//! `/skiff/v1/nodes/{name}/packets` with an upgrade: relays packets through the tunnels of two nodes that cannot reach
//! each other by UDP. The packets are encrypted from node to node.

use std::sync::Arc;

use http::Response;

use super::forward;
use crate::{app::App, request::Call, request::RequestInfo, response::Body, status::Status};

/// Returns the destination node, if this is a packets path.
pub(crate) fn packets_node(info: &RequestInfo) -> Option<&str> {
    info.path
        .strip_prefix("/skiff/v1/nodes/")?
        .strip_suffix("/packets")
        .filter(|name| !name.is_empty() && !name.contains('/'))
}

/// Forwards the stream to the destination node, with the sender's name. The caller has checked that the sender is a node.
pub(crate) async fn answer(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    let to = packets_node(&call.info)
        .ok_or_else(Status::no_such_path)?
        .to_owned();
    let from = call.user.node().ok_or_else(Status::no_such_path)?;
    let path = format!("/packets/{from}");
    forward::send(app, &to, call, &path).await
}
