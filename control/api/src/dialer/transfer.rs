//! Opens the server's own transfer streams to nodes.

use http::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use skiff_http::connection::{self, SendRequest};
use skiff_protocol::names::peer::TRANSFER_PROTOCOL;

use crate::{members::BoxStream, response::Body};

/// Turns a stream of a tunnel into a transfer stream; `None` if the agent refuses.
pub(crate) async fn open_transfer(stream: BoxStream) -> hyper::Result<Option<SendRequest<Body>>> {
    let mut sender = connection::open(stream).await?;
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = http::Uri::from_static("/transfers");
    for (name, value) in [
        (header::CONNECTION, "Upgrade"),
        (header::UPGRADE, TRANSFER_PROTOCOL),
    ] {
        request
            .headers_mut()
            .insert(name, http::HeaderValue::from_static(value));
    }
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(None);
    }
    let upgraded = TokioIo::new(hyper::upgrade::on(response).await?);
    connection::open(upgraded).await.map(Some)
}
