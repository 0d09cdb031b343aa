//! The node's HTTP server: one connection per stream of the tunnel.

use std::{convert::Infallible, sync::Arc};

use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use skiff_protocol::names::peer::TRANSFER_PROTOCOL;
use skiff_protocol::sleep::ACTIVITY_PATH;
use tracing::Instrument as _;

use crate::{
    Duplex, Node, NodeError, logs,
    monitoring::Report,
    portforward, query,
    query::Query,
    remote,
    response::{Body, bad_request, full, json_response, plain, status},
    transfer::Caller,
};

/// The `Upgrade` protocol name of a packet stream to another node.
pub const PACKETS: &str = "skiff-packets/1";

/// The limit on a request body, which is enough to ask for the activity of 40,000 Services.
const MAX_BODY_BYTES: usize = 4 << 20;

/// Serves one connection to its end.
pub async fn serve(io: TokioIo<impl Duplex>, node: Arc<dyn Node>) {
    let service = service_fn(move |request| {
        let node = node.clone();
        async move { Ok::<_, Infallible>(answer(request, node).await.unwrap_or_else(|e| status(&e))) }
    });
    if let Err(error) = http1::Builder::new()
        .serve_connection(io, service)
        .with_upgrades()
        .await
    {
        tracing::debug!(%error, "a stream of the tunnel failed");
    }
}

#[tracing::instrument(name = "node_request", skip_all, fields(path = request.uri().path()))]
async fn answer(request: Request<Incoming>, node: Arc<dyn Node>) -> Result<Response<Body>, NodeError> {
    let path = request.uri().path().to_owned();
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let segments: Vec<String> = path.split('/').skip(1).map(query::unescape).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let is_read = request.method() == Method::GET;
    if is_read && let Some(report) = Report::from_uri(request.uri()) {
        return Ok(report.answer(&*node).await?.map(full));
    }
    match segments[..] {
        ["ingress"] if is_read => Ok(json_response(StatusCode::OK, &node.ingress().await)),
        ["services"] if is_read => Ok(json_response(StatusCode::OK, &node.services().await)),
        ["pods"] if is_read => Ok(json_response(StatusCode::OK, &node.pods().await?)),
        ["containerLogs", ns, pod, container] if is_read => {
            logs::answer(ns, pod, container, &query, node).await
        }
        [what @ ("exec" | "attach"), ns, pod, container] => {
            // The handshake comes first, because nothing may run for a client without a common protocol.
            let (response, protocol) = remote::handshake(request.headers())?;
            let wanted = remote::wanted(&query);
            let session = if what == "attach" {
                node.attach(ns, pod, container, wanted.clone()).await
            } else if wanted.command.is_empty() {
                Err(bad_request(
                    "you must specify at least one command for the container",
                ))
            } else {
                node.exec(ns, pod, container, wanted.clone()).await
            };
            match session {
                Ok(session) => {
                    tokio::spawn(remote::serve(request, protocol, wanted, session).in_current_span());
                    Ok(response)
                }
                Err(error) => Ok(plain(&error)),
            }
        }
        ["listeners"] | ["listeners", _] if is_read => {
            let report = node.listeners(segments.get(1).copied()).await?;
            Ok(json_response(StatusCode::OK, &report))
        }
        ["portForward", ns, pod] => portforward::upgrade(request, &query, ns, pod, node),
        ["packets", from] if is_read => {
            let from = from.to_owned();
            switch(request, PACKETS, |stream| async move {
                let ended = node.packets(&from, stream).await;
                tracing::debug!(?ended, "a stream of packets ended");
            })
        }
        ["transfers"] | ["transfers", _] if is_read => {
            let from = segments
                .get(1)
                .map_or(Caller::Server, |&from| Caller::Node(from.into()));
            switch(request, TRANSFER_PROTOCOL, |stream| async move {
                node.transfer(from, stream).await
            })
        }
        _ if path == ACTIVITY_PATH && request.method() == Method::POST => {
            let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect().await;
            let body = body.map_err(|error| bad_request(error.to_string()))?.to_bytes();
            let asked = serde_json::from_slice(&body).map_err(|error| bad_request(error.to_string()))?;
            Ok(json_response(StatusCode::OK, &node.activity(asked).await))
        }
        _ => Err(NodeError {
            code: 404,
            message: format!("the node does not serve {path}"),
        }),
    }
}

/// Upgrades a request to `protocol`, and serves the stream in a task.
fn switch<F: Future<Output = ()> + Send>(
    request: Request<Incoming>,
    protocol: &'static str,
    serve: impl FnOnce(Box<dyn Duplex>) -> F + Send + 'static,
) -> Result<Response<Body>, NodeError> {
    let upgrade = request.headers().get(header::UPGRADE);
    if upgrade.is_none_or(|value| value != protocol) {
        return Err(bad_request(format!("this path needs an upgrade to {protocol}")));
    }
    let response = remote::switching(protocol, &[])?;
    remote::spawn_upgraded(request, |io| serve(Box::new(io)));
    Ok(response)
}

#[cfg(test)]
mod tests;
