//! Accepts connections and answers one request on each, so that nothing idles and a deadline bounds every
//! connection.

use std::{convert::Infallible, net::IpAddr, sync::Arc, time::Duration};

use anyhow::Context as _;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use k8s_openapi::api::authentication::v1::UserInfo;
use skiff_netns_proxy::share::SlotLimiter;
use skiff_node_client::NodeContext;
use skiff_socket::budget::{Holder, Pool};
use skiff_streaming::monitoring::{Report, UsageFormat};
use skiff_support::chain;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use super::{
    access::{self, Access, ReviewError},
    tls,
};
use crate::endpoint::stream::Streams;

const MAX_CONNECTIONS: usize = 256;
/// Keeps one client from taking all connections.
const MAX_CONNECTIONS_PER_PEER: usize = 32;
/// For the TLS handshake, and again for the request's head.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_HEAD_BYTES: usize = 32 << 10;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

struct Server {
    node: Arc<NodeContext>,
    streams: Arc<Streams>,
    access: Access,
    /// Built for the first connection, and again after each renewal of the kubeconfig, which may bring
    /// another CA.
    tls: tokio::sync::Mutex<Option<(u64, TlsAcceptor)>>,
}

/// Serves until the future is dropped.
#[tracing::instrument(name = "kubelet_endpoint", skip_all)]
pub(super) async fn run(listener: TcpListener, node: Arc<NodeContext>, streams: Arc<Streams>) {
    let server = Arc::new(Server {
        access: Access::new(node.client.clone(), node.name.clone()),
        tls: tokio::sync::Mutex::default(),
        node,
        streams,
    });
    let connections = SlotLimiter::budgeted(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_PEER, Pool::Monitoring, 1);
    loop {
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "the kubelet endpoint failed to accept a connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let client = Holder::outside(peer.ip());
        let Some(slot) = connections.take_for(client) else {
            debug!(%peer, "too many connections to the kubelet endpoint");
            continue;
        };
        let server = Arc::clone(&server);
        tokio::spawn(async move {
            if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, server.serve(socket, client)).await {
                debug!(%peer, error = format!("{error:#}"), "serve the kubelet endpoint");
            }
            drop(slot);
        });
    }
}

impl Server {
    async fn serve(&self, socket: TcpStream, client: Holder) -> anyhow::Result<()> {
        socket.set_nodelay(true)?;
        let handshake = self.acceptor().await?.accept(socket);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake)
            .await?
            .context("TLS handshake")?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let user = certificate.and_then(|der| access::certificate_user(der));
        let service = service_fn(|request: Request<Incoming>| {
            let user = user.clone();
            async move {
                let answer = self.answer(request.into_parts().0, client, user).await;
                Ok::<_, Infallible>(answer.unwrap_or_else(|error| {
                    let message = format!("cannot check access: {}", chain(&error));
                    debug!(error = message, "serve the kubelet endpoint");
                    // The details are not for a client that may be anonymous.
                    refusal(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "cannot check access: the API server is unavailable",
                    )
                }))
            }
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HANDSHAKE_TIMEOUT)
            .max_header_size(MAX_HEAD_BYTES)
            .max_buf_size(MAX_HEAD_BYTES)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        Ok(connection.await?)
    }

    async fn acceptor(&self) -> anyhow::Result<TlsAcceptor> {
        let mut cached = self.tls.lock().await;
        let renewals = *self.node.renewals.borrow();
        if let Some((_, acceptor)) = cached.as_ref().filter(|(built_at, _)| *built_at == renewals) {
            return Ok(acceptor.clone());
        }
        let config = &self.node;
        let mut names = vec![config.name.clone()];
        let mut addresses = std::collections::BTreeSet::from_iter(self.node.host_ips());
        let published = self.node.published_ip();
        addresses.extend([published, self.node.shown_ip(published)]);
        names.extend(addresses.iter().map(IpAddr::to_string));
        let kubeconfig = config.kubeconfig().to_owned();
        let built = tokio::task::spawn_blocking(move || tls::server_config(&kubeconfig, names)).await??;
        let acceptor = TlsAcceptor::from(Arc::new(built));
        *cached = Some((renewals, acceptor.clone()));
        Ok(acceptor)
    }

    async fn answer(
        &self,
        request: Parts,
        client: Holder,
        certified: Option<UserInfo>,
    ) -> Result<Response<String>, ReviewError> {
        let user = match certified {
            Some(user) => Some(user),
            None => self.access.authenticate(client, &request.headers).await?,
        };
        let Some(user) = user else {
            return Ok(refusal(StatusCode::UNAUTHORIZED, "Unauthorized"));
        };
        let Some(report) = Report::from_uri(&request.uri) else {
            let served = "this port serves only /configz, /healthz, /metrics, /metrics/cadvisor, /metrics/probes, /metrics/resource and /stats/summary";
            return Ok(refusal(StatusCode::NOT_FOUND, served));
        };
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Ok(refusal(StatusCode::METHOD_NOT_ALLOWED, "this port is read-only"));
        }
        let subresource = match report {
            Report::Health => "healthz",
            Report::Configuration => "configz",
            Report::Usage(UsageFormat::Summary | UsageFormat::CpuAndMemory) => "stats",
            Report::Metrics
            | Report::Probes
            | Report::Usage(UsageFormat::Resource | UsageFormat::Cadvisor) => "metrics",
        };
        // For `/healthz` and `/configz` the kubelet also accepts nodes/proxy, as it did before they had their
        // own subresources.
        let is_allowed = self.access.authorize(&user, subresource).await?
            || matches!(report, Report::Health | Report::Configuration)
                && self.access.authorize(&user, "proxy").await?;
        if !is_allowed {
            let name = user.username.unwrap_or_default();
            let message =
                format!("Forbidden (user={name}, verb=get, resource=nodes, subresource={subresource})");
            return Ok(refusal(StatusCode::FORBIDDEN, &message));
        }
        let answer = report.answer(&*self.streams).await;
        Ok(answer.unwrap_or_else(|error| refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.message)))
    }
}

fn refusal(status: StatusCode, message: &str) -> Response<String> {
    let mut response = Response::new(format!("{message}\n"));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}
