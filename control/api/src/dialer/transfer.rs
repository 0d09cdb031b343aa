//! Opens the server's own transfer streams to nodes.

use http::{HeaderValue, Request, header};
use hyper_util::rt::TokioIo;
use skiff_http::connection::{self, SendRequest};
use skiff_protocol::names::peer::TRANSFER_PROTOCOL;

use super::{Dialer, Holder, unreachable};
use crate::{members::BoxStream, response::Body, status::Status};

impl Dialer {
    /// Opens a transfer stream to a node, within the share of `user`.
    pub(crate) async fn transfer(&self, node: &str, user: &str) -> Result<SendRequest<Body>, Status> {
        let stream = self.node_for(node, &Holder::Transfers(user.into())).await?;
        upgrade(stream)
            .await
            .map_err(|error| unreachable(&format!("node \"{node}\""), &error))
    }
}

async fn upgrade(stream: BoxStream) -> hyper::Result<SendRequest<Body>> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = http::Uri::from_static("/transfers");
    let headers = request.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(TRANSFER_PROTOCOL));
    let response = connection::open(stream).await?.send_request(request).await?;
    connection::open(TokioIo::new(hyper::upgrade::on(response).await?)).await
}
