//! The agent's connection to the API server: dialled from here, used by the server.

use std::{io, sync::Arc, time::Duration};

use futures::future::{BoxFuture, poll_fn};
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use skiff_http::bulk::{FRAME_BYTES, JoinedWrites, TLS_BYTES};
use skiff_support::{backoff::Backoff, chain};
use tokio_rustls::TlsConnector;
use tokio_util::{
    compat::{FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt},
    sync::CancellationToken,
};

use crate::{Node, server};

/// The tunnel's `Upgrade` protocol name.
pub const PROTOCOL: &str = "skiff-tunnel/1";
/// Streams at once: each `kubectl logs -f` or `exec` is one.
const MAX_STREAMS: usize = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// A connection to an API server that is being opened.
pub type Dialing = BoxFuture<'static, io::Result<Box<dyn crate::Duplex>>>;

/// The server to dial, and the node's identity.
#[derive(Clone)]
pub struct Config {
    /// The `Host` of the requests, `host:port`.
    pub server: String,
    /// The name its certificate must have.
    pub server_name: ServerName<'static>,
    /// Opens a connection to an API server, which fails when that server is lost.
    pub connect: Arc<dyn Fn() -> Dialing + Send + Sync>,
    /// TLS with the node's client certificate, asked for at each connection since certificates are renewed;
    /// ALPN is set here.
    pub tls: Arc<dyn Fn() -> Arc<ClientConfig> + Send + Sync>,
    /// This node's name.
    pub node: String,
}

/// Why a tunnel ended.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    /// The server could not be reached.
    #[error("connect to {server}")]
    Connect {
        /// `host:port`.
        server: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The HTTP exchange failed.
    #[error("request the tunnel")]
    Http(#[from] hyper::Error),
    /// The server refused the upgrade.
    #[error("the server rejected the tunnel request with {0}")]
    Refused(StatusCode),
    /// The connection broke.
    #[error("the tunnel connection failed")]
    Broken(#[from] yamux::ConnectionError),
}

/// Keeps a tunnel open until `stop`: reconnects with exponential backoff, which a working tunnel resets.
#[tracing::instrument(name = "tunnel", skip_all, fields(server = config.server))]
pub async fn run(config: Config, node: Arc<dyn Node>, stop: CancellationToken) {
    let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    while let Some(ended) = stop
        .run_until_cancelled(serve(&config, &node, &mut backoff))
        .await
    {
        let pause = backoff.next_delay();
        match ended {
            Ok(()) => tracing::info!("the API server closed the tunnel"),
            Err(error) => tracing::debug!(error = chain(&error), ?pause, "no tunnel to the API server"),
        }
        stop.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
}

/// One tunnel, from dial to end.
async fn serve(config: &Config, node: &Arc<dyn Node>, backoff: &mut Backoff) -> Result<(), TunnelError> {
    let path = format!("/skiff/v1/nodes/{}/tunnel", config.node);
    let socket = JoinedWrites::new(upgrade(config, &path, PROTOCOL).await?);
    backoff.reset();
    tracing::debug!("tunnel to the API server is open");
    let mut settings = yamux::Config::default();
    settings.set_max_num_streams(MAX_STREAMS);
    settings.set_split_send_size(FRAME_BYTES);
    let mut connection = yamux::Connection::new(socket.compat(), settings, yamux::Mode::Server);
    // Polling for new streams is what moves the bytes of all of them.
    while let Some(stream) = poll_fn(|cx| connection.poll_next_inbound(cx)).await {
        tokio::spawn(server::serve(TokioIo::new(stream?.compat()), node.clone()));
    }
    Ok(())
}

/// A stream of packets to another node, which its server passes on.
///
/// # Errors
/// `Refused` when that node is not connected to any server; others when ours can't be reached.
pub async fn packets_to(config: &Config, node: &str) -> Result<impl crate::Duplex + use<>, TunnelError> {
    upgrade(
        config,
        &format!("/skiff/v1/nodes/{node}/packets"),
        server::PACKETS,
    )
    .await
}

pub(crate) async fn upgrade(
    config: &Config,
    path: &str,
    protocol: &str,
) -> Result<impl crate::Duplex + use<>, TunnelError> {
    let failed = |source| TunnelError::Connect {
        server: config.server.clone(),
        source,
    };
    let dial = async {
        let socket = (config.connect)().await?;
        let mut tls = (*(config.tls)()).clone();
        // The tunnel begins as an upgrade, which HTTP/2 does not have.
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        TlsConnector::from(Arc::new(tls))
            .connect_with(config.server_name.clone(), socket, |tls| {
                tls.set_buffer_limit(Some(TLS_BYTES))
            })
            .await
    };
    let tls = tokio::time::timeout(CONNECT_TIMEOUT, dial)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(failed)?;
    upgrade_on(tls, &config.server, path, protocol).await
}

/// Switches a new connection to the API server `server` over to `protocol`.
///
/// # Errors
/// `Refused` or `Http`; `Connect` if the arguments make no valid request.
pub async fn upgrade_on(
    tls: impl crate::Duplex,
    server: &str,
    path: &str,
    protocol: &str,
) -> Result<TokioIo<Upgraded>, TunnelError> {
    let mut sender = skiff_http::connection::open(tls).await?;
    let request = Request::get(path)
        .header(header::HOST, server)
        .header(header::USER_AGENT, skiff_protocol::kubelet::user_agent())
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, protocol)
        .body(Empty::<bytes::Bytes>::new())
        .map_err(|e| TunnelError::Connect {
            server: server.to_owned(),
            source: io::Error::new(io::ErrorKind::InvalidInput, e),
        })?;
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(TunnelError::Refused(response.status()));
    }
    Ok(TokioIo::new(hyper::upgrade::on(response).await?))
}
