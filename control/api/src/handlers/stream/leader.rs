//! Relays reads to the leader while this member's disk is full, because it cannot apply what it cannot write.
//!
//! This member's roles and revocations are as stale as its objects. So it vouches only for the client's TLS
//! handshake, and the leader authenticates and authorizes the request again.

use std::{net::IpAddr, time::Duration};

use http::{HeaderValue, Method, Request, Response, header};
use hyper::upgrade::OnUpgrade;
use rustls::pki_types::CertificateDer;

use super::{forward, require_upgrade};
use crate::{
    app::App,
    members::CLIENT_PROTOCOL,
    request::{Call, query::Query},
    response::{Body, switching},
    status::Status,
};

/// The timeout for the head of the leader's response, which may wait in the leader's queues.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The facts of a client's connection that the leader needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) address: IpAddr,
    pub(crate) certificate: Option<CertificateDer<'static>>,
}

impl Client {
    fn to_query(&self) -> String {
        match &self.certificate {
            Some(der) => format!("address={}&certificate={}", self.address, hex::encode(der)),
            None => format!("address={}", self.address),
        }
    }

    fn from_query(query: &Query) -> Option<Self> {
        let der = match query.get("certificate") {
            Some(encoded) => Some(hex::decode(encoded).ok()?),
            None => None,
        };
        Some(Self {
            address: query.get("address")?.parse().ok()?,
            certificate: der.map(CertificateDer::from),
        })
    }
}

/// A response extension that asks the listener to serve the upgraded stream as a client's connection.
#[derive(Clone)]
pub(crate) struct RelayedConnection(pub(crate) Client, pub(crate) OnUpgrade);

/// Accepts the stream of a member that relays a read.
pub(crate) fn accept(mut call: Call) -> Result<Response<Body>, Status> {
    require_upgrade(call.request.headers(), CLIENT_PROTOCOL)?;
    let client = Client::from_query(&call.query).ok_or_else(|| Status::bad_request("invalid client"))?;
    let mut response = switching(CLIENT_PROTOCOL);
    response
        .extensions_mut()
        .insert(RelayedConnection(client, hyper::upgrade::on(&mut call.request)));
    Ok(response)
}

/// Whether this is a read of objects on a member that falls behind.
pub(crate) fn should_relay(app: &App, call: &Call) -> bool {
    let store = app.registry.store();
    (call.info.is_resource || call.info.path.starts_with(skiff_protocol::image::IMAGES))
        && call.info.subresource != "proxy"
        && call.request.method() == Method::GET
        && !store.is_alone()
        && store.write_error().is_some()
        && !call.request.headers().contains_key(header::UPGRADE)
}

/// Returns the leader's response. After `None` the caller answers from its own state, if that is fresh enough
/// for the request.
pub(crate) async fn read(app: &App, call: &Call, client: &Client) -> Option<Response<Body>> {
    let permit = app.relayed_reads.take(&call.user)?;
    let stream = app.members.as_ref()?.open_leader(&client.to_query()).await?;
    let stop = app.stop.clone();
    let stopped = async move {
        let _permit = permit;
        stop.cancelled().await;
    };
    let log = |error: &hyper::Error| tracing::debug!(%error, "relaying a read to the leader failed");
    let opened = skiff_http::connection::open_until(stream, stopped).await;
    let mut sender = opened.inspect_err(log).ok()?;
    let mut headers = forward::without_hops(call.request.headers());
    headers.remove(header::CONTENT_LENGTH);
    headers
        .entry(header::HOST)
        .or_insert(HeaderValue::from_static("kubernetes"));
    let mut onward = Request::new(Body::empty());
    *onward.uri_mut() = call.request.uri().path_and_query()?.as_str().parse().ok()?;
    *onward.headers_mut() = headers;
    let answered = tokio::time::timeout(RESPONSE_TIMEOUT, sender.send_request(onward)).await;
    answered.ok()?.inspect_err(log).ok().map(forward::pass_back)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_reaches_the_leader_unchanged_or_not_at_all() {
        let parse = |query: &str| Client::from_query(&Query::parse(query));
        for query in ["address=::1", "address=127.0.0.1&certificate=30ff"] {
            assert_eq!(parse(query).unwrap().to_query(), query);
        }
        for query in ["", "address=host", "address=::1&certificate=3"] {
            assert_eq!(parse(query), None);
        }
    }
}
