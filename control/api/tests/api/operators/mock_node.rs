//! A node that answers requests through its tunnel with JSON documents.

use std::{convert::Infallible, future::poll_fn};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio_util::compat::{FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use super::create;
use crate::{in_process::answers, support::Cluster};

/// Registers a node. `report` returns the document for a path, or `None` for a 404.
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
pub async fn start(
    cluster: &Cluster,
    name: &str,
    report: impl Fn(&str) -> Option<Value> + Clone + Send + 'static,
) -> anyhow::Result<()> {
    let identity = cluster.identity(&format!("system:node:{name}"), &["system:nodes"])?;
    let node = cluster.client(Some(&identity))?;
    create(&node, "/api/v1/nodes", json!({"metadata": {"name": name}})).await?;
    let headers = [("connection", "Upgrade"), ("upgrade", "skiff-tunnel/1")];
    let path = format!("/skiff/v1/nodes/{name}/tunnel");
    let io = TokioIo::new(hyper::upgrade::on(node.open("GET", &path, &headers, "").await?).await?);
    let mut tunnel = yamux::Connection::new(io.compat(), yamux::Config::default(), yamux::Mode::Server);
    let answer = move |request: Request<Incoming>| {
        let document = match request.uri().path() {
            "/healthz" => Some(json!("ok")),
            path => report(path),
        };
        let response = Response::builder().status(if document.is_some() { 200 } else { 404 });
        let body = Full::new(Bytes::from(document.unwrap_or_default().to_string()));
        std::future::ready(Ok::<_, Infallible>(response.body(body).unwrap()))
    };
    tokio::spawn(async move {
        while let Some(Ok(stream)) = poll_fn(|cx| tunnel.poll_next_inbound(cx)).await {
            let http = hyper::server::conn::http1::Builder::new();
            tokio::spawn(http.serve_connection(TokioIo::new(stream.compat()), service_fn(answer.clone())));
        }
    });
    answers(
        &cluster.admin()?,
        &format!("/api/v1/nodes/{name}/proxy/healthz"),
        200,
    )
    .await
}
