//! Streams the resolved Gateway API configuration to nodes. `skiff-gateway-config` describes the lines.

use std::time::Duration;

use futures::StreamExt as _;
use http::Response;

use crate::{
    app::App,
    request::{Call, RequestInfo},
    response::{self, Body},
    status::Status,
};

/// A stream ends after one to two of these, as a watch does, and its client is authorized again.
const LIFETIME: Duration = Duration::from_secs(1800);

/// Whether a request asks for the stream.
pub(crate) fn is_ours(info: &RequestInfo) -> bool {
    (&*info.group, &*info.version, &*info.resource, info.verb)
        == ("internal.skiff.dev", "v1", "gatewayconfigs", "watch")
        && info.namespace.is_empty()
        && info.name.is_empty()
}

/// Starts the stream.
pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    // A role for all resources outside the core group is not meant to include private keys.
    if call.user.node().is_none() {
        return Err(Status::new(
            403,
            "Forbidden",
            "only nodes may read the configuration of Gateways",
        ));
    }
    let feed = app
        .gateway_feed
        .get()
        .ok_or_else(|| Status::unavailable("the server is starting"))?;
    app.registry.fresh(None).await?;
    let lifetime = LIFETIME.mul_f64(1.0 + rand::random::<f64>());
    let end = tokio::time::timeout(lifetime, app.stop.clone().cancelled_owned());
    Ok(response::stream(
        feed().take_until(end),
        "application/json",
        false,
    ))
}
