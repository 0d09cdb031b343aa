//! Streams the resolved Gateway API configuration to nodes. `skiff_protocol::gateway` describes the lines.

use futures::StreamExt as _;
use http::Response;

use crate::{
    app::App,
    request::{Call, RequestInfo},
    response::{self, Body},
    status::Status,
};

/// Whether a request asks for the stream of Gateway configuration.
pub(crate) fn is_ours(info: &RequestInfo) -> bool {
    (&*info.group, &*info.version, &*info.resource, info.verb)
        == ("internal.skiff.dev", "v1", "gatewayconfigs", "watch")
        && info.namespace.is_empty()
        && info.name.is_empty()
}

/// Streams the Gateway configuration to a node.
pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    // A role for all resources outside the core group is not meant to include private keys.
    if call.user.node().is_none() {
        return Err(Status::denied(
            "only nodes may read the configuration of Gateways",
        ));
    }
    let feed = app
        .gateway_feed
        .get()
        .ok_or_else(|| Status::unavailable("the server is starting"))?;
    app.registry.fresh(None).await?;
    let end = tokio::time::timeout(response::stream_lifetime(), app.stop.clone().cancelled_owned());
    Ok(response::json_lines(feed().take_until(end)))
}
