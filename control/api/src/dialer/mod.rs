//! Connections from the API server to Services and URLs, for webhooks, conversion, aggregated APIs and the
//! proxy subresources.
//!
//! A rootless server has no route to pods. `resolve` picks a ready pod of a Service, and `port_forward`
//! reaches it through the tunnel of its node. `tls` runs over that stream, and `pool` keeps connections for
//! the next request.

mod answer;
mod json;
mod lenient_eof;
mod pool;
mod port_forward;
pub(crate) mod resolve;
mod shares;
mod tls;
mod transfer;

use std::sync::{Arc, Weak};

use http::{HeaderValue, Request, Response, Uri, header};
use hyper::body::Incoming;
use serde_json::Value;
use skiff_http::connection;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

pub(crate) use answer::{AnswerError, Limit};
pub(crate) use json::RequestError;
use pool::Pool;
pub(crate) use port_forward::Refusal;
pub(crate) use resolve::Backend;
pub(crate) use shares::Holder;
use shares::Shares;
pub(crate) use tls::Trust;

use crate::{
    Members,
    front_proxy::Identity,
    members::BoxStream,
    response::Body,
    status::Status,
    storage::{Storage, meta},
    tunnels::{Tunnels, holding},
};

/// A TLS server that the API server calls: a `clientConfig`, or the target of an APIService.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    /// Namespace and name, if it is a Service.
    pub(crate) service: Option<(String, String)>,
    /// The name that its certificate must have.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The path of a webhook.
    pub(crate) path: String,
    pub(crate) trust: Trust,
    /// The client certificate to present.
    pub(crate) identity: Option<Identity>,
}

impl Remote {
    /// Reads an object with `url` or `service`, and `caBundle`.
    pub(crate) fn from_config(config: &Value) -> Self {
        let trust = Trust::from_ca_bundle(meta::text(config, "caBundle"));
        if let Some(service) = config.get("service") {
            let [namespace, name, path] =
                ["namespace", "name", "path"].map(|field| meta::text(service, field));
            return Self {
                service: Some((namespace.to_owned(), name.to_owned())),
                host: format!("{name}.{namespace}.svc"),
                port: service["port"]
                    .as_u64()
                    .and_then(|port| port.try_into().ok())
                    .unwrap_or(443),
                path: clean_path(path),
                trust,
                identity: None,
            };
        }
        // Validation has refused a malformed URL. The default has no host, so it cannot be dialed.
        let url: Uri = meta::text(config, "url").parse().unwrap_or_default();
        Self {
            service: None,
            host: url.host().unwrap_or_default().to_owned(),
            port: url.port_u16().unwrap_or(443),
            path: clean_path(url.path()),
            trust,
            identity: None,
        }
    }

    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// Resolves `.` and `..`, and drops repeated and trailing slashes. Kubernetes passes a webhook's path through
/// Go's `path.Join`.
fn clean_path(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            _ => segments.push(segment),
        }
    }
    format!("/{}", segments.join("/"))
}

/// Dials nodes, pods and hosts.
pub(crate) struct Dialer {
    pub(crate) tunnels: Tunnels,
    /// Weak, because the members hold the registry, which holds this.
    members: Option<Weak<dyn Members>>,
    pool: Pool,
    shares: Shares,
    stop: CancellationToken,
}

impl Dialer {
    pub(crate) fn new(members: Option<&Arc<dyn Members>>, stop: CancellationToken) -> Self {
        Self {
            tunnels: Tunnels::default(),
            members: members.map(Arc::downgrade),
            pool: Pool::default(),
            shares: Shares::default(),
            stop,
        }
    }

    /// Closes idle connections, until the future is dropped.
    pub(crate) async fn reap(&self) {
        self.pool.reap().await;
    }

    /// Opens a stream to a node, whichever member it is connected to.
    ///
    /// # Errors
    /// 503 when the node is connected to none.
    pub(crate) async fn node(&self, node: &str) -> Result<BoxStream, Status> {
        let local = self.tunnels.open(node).await;
        match (local, self.members.as_ref().and_then(Weak::upgrade)) {
            (Err(status), Some(members)) => members.open(node).await.ok_or(status),
            (local, _) => local,
        }
    }

    /// Opens a stream as [`Self::node`] does, within `holder`'s share.
    ///
    /// # Errors
    /// The errors of [`Self::node`], and 429 when the holder has used up its share of the node's tunnel.
    pub(crate) async fn node_for(&self, node: &str, holder: &Holder) -> Result<BoxStream, Status> {
        let permit = self.shares.take(node, holder)?;
        Ok(Box::new(holding(self.node(node).await?, permit)))
    }

    /// Opens a TLS stream outside the pool, for an upgrade.
    pub(crate) async fn open(
        &self,
        storage: &Storage,
        remote: &Remote,
    ) -> Result<(BoxStream, Refusal), Status> {
        let backend = resolve::remote(storage, remote)?;
        self.connect_remote(&backend, remote).await
    }

    async fn connect_remote(
        &self,
        backend: &Backend,
        remote: &Remote,
    ) -> Result<(BoxStream, Refusal), Status> {
        let tls = Some((remote.host.as_str(), &remote.trust));
        self.connect(backend, tls, remote.identity.as_ref()).await
    }

    /// Opens a stream to a backend, with TLS if `tls` has the expected name and whom to trust. A pod that
    /// refuses the connection may show only later: the stream ends, and the [`Refusal`] has the reason.
    pub(crate) async fn connect(
        &self,
        backend: &Backend,
        tls: Option<(&str, &Trust)>,
        identity: Option<&Identity>,
    ) -> Result<(BoxStream, Refusal), Status> {
        let (stream, refusal): (BoxStream, _) = match backend {
            Backend::Pod {
                namespace,
                name,
                node,
                port,
                address,
            } => {
                let (stream, refusal) =
                    port_forward::dial(self, node, (namespace, name), *port, *address).await?;
                (Box::new(stream), refusal)
            }
            Backend::Host { host, port } => {
                let stream = TcpStream::connect((host.trim_matches(['[', ']']), *port)).await;
                let stream = stream.map_err(|error| unreachable(&backend.to_string(), &error))?;
                // Without this option the connection is only slower.
                let _ = stream.set_nodelay(true);
                (Box::new(stream), Refusal::default())
            }
        };
        let Some((name, trust)) = tls else {
            return Ok((stream, refusal));
        };
        match trust.handshake(name, identity, stream).await {
            Ok(stream) => Ok((Box::new(stream), refusal)),
            Err(error) => Err(refusal.or(unreachable(
                &backend.to_string(),
                &format_args!("TLS handshake: {error}"),
            ))),
        }
    }

    /// Sends a request, whose URI is only a path and query, over a pooled connection.
    pub(crate) async fn send(
        &self,
        storage: &Storage,
        remote: &Remote,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, Status> {
        let backend = resolve::remote(storage, remote)?;
        let failed = |error: &dyn std::fmt::Display| unreachable(&backend.to_string(), error);
        // Some servers build their own URL from this header, so it leaves out the default port as a browser
        // does.
        let authority = remote.authority();
        let host = if remote.service.is_none() && remote.port == 443 {
            &remote.host
        } else {
            &authority
        };
        let host = HeaderValue::from_str(host).map_err(|error| failed(&error))?;
        request.headers_mut().insert(header::HOST, host);
        let key = (
            backend.clone(),
            remote.host.clone(),
            remote.trust.clone(),
            remote.identity.clone(),
        );
        while let Some(mut sender) = self.pool.take(&key) {
            match sender.try_send_request(request).await {
                Ok(response) => {
                    self.pool.keep(key, sender);
                    return Ok(response);
                }
                // The request comes back if the connection had closed before any of it was sent.
                Err(mut error) => {
                    request = error.take_message().ok_or_else(|| failed(&error.into_error()))?
                }
            }
        }
        let (stream, refusal) = self.connect_remote(&backend, remote).await?;
        let opened = connection::open_until(stream, self.stop.clone().cancelled_owned()).await;
        let mut sender = opened.map_err(|error| failed(&error))?;
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| refusal.or(failed(&error)))?;
        self.pool.keep(key, sender);
        Ok(response)
    }
}

/// 502 for a peer that cannot be reached.
pub(crate) fn unreachable(peer: &str, why: &dyn std::fmt::Display) -> Status {
    Status::new(502, "InternalError", format!("error dialing {peer}: {why}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_path_of_a_webhook_is_cleaned_in_a_url_and_in_a_service() {
        for (given, sent) in [
            ("", "/"),
            ("//", "/"),
            ("//validate", "/validate"),
            ("/validate/", "/validate"),
            ("/a/./b//../c", "/a/c"),
            ("/../a", "/a"),
            ("/a..b/...", "/a..b/..."),
        ] {
            let by_url = json!({"url": format!("https://127.0.0.1:9443{given}")});
            let by_service = json!({"service": {"path": given}});
            assert_eq!(
                [by_url, by_service].map(|config| Remote::from_config(&config).path),
                [sent; 2]
            );
        }
    }
}
