//! A webhook on loopback, with a self-signed certificate.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

/// The `response` to a `request` that came to a path. Null: it never answers.
type Handler = fn(&str, &Value) -> Value;

type Reply = Result<http::Response<Full<Bytes>>, Infallible>;

/// An HTTPS server that runs until it is dropped.
pub struct TlsServer {
    pub port: u16,
    pub ca_pem: String,
    connections: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

impl TlsServer {
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    pub async fn start<F: Future<Output = Reply> + Send + 'static>(
        serve: impl Fn(http::Request<Incoming>) -> F + Clone + Send + 'static,
    ) -> anyhow::Result<Self> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = rcgen::CertificateParams::new(["127.0.0.1", "hook.default.svc"].map(str::to_owned))?;
        // As `openssl req -x509` makes it.
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key)?;
        let config = rustls::ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                rustls_pki_types::PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )?;
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let connections = Arc::<AtomicUsize>::default();
        let count = connections.clone();
        let task = tokio::spawn(async move {
            let mut open = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                let tls = acceptor.accept(stream);
                let service = service_fn(serve.clone());
                open.spawn(async move {
                    let Ok(tls) = tls.await else { return };
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(tls), service)
                        .await;
                });
            }
        });
        Ok(Self {
            port,
            ca_pem: certificate.pem(),
            connections,
            _task: AbortOnDropHandle::new(task),
        })
    }

    pub fn client_config(&self, path: &str) -> Value {
        let Self { port, ca_pem, .. } = self;
        json!({"url": format!("https://127.0.0.1:{port}/{path}"), "caBundle": STANDARD.encode(ca_pem)})
    }
}

pub struct WebhookServer {
    server: TlsServer,
    /// The path and `request` of every review so far.
    seen: Arc<Mutex<Vec<(String, Value)>>>,
    pub connections: Arc<AtomicUsize>,
}

impl WebhookServer {
    pub async fn start(handler: Handler) -> anyhow::Result<Self> {
        let seen = Arc::<Mutex<Vec<_>>>::default();
        let log = seen.clone();
        let server = TlsServer::start(move |request| answer(handler, log.clone(), request)).await?;
        Ok(Self {
            connections: server.connections.clone(),
            server,
            seen,
        })
    }

    pub fn client_config(&self, path: &str) -> Value {
        self.server.client_config(path)
    }

    /// Returns a `clientConfig` that names the Service `hook` in `default`.
    pub fn service_config(&self, path: &str) -> Value {
        let TlsServer { port, ca_pem, .. } = &self.server;
        let service =
            json!({"namespace": "default", "name": "hook", "port": port, "path": format!("/{path}")});
        json!({"service": service, "caBundle": STANDARD.encode(ca_pem)})
    }

    /// Takes the reviews that have come so far.
    pub fn take(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.seen.lock())
    }
}

async fn answer(
    handler: Handler,
    log: Arc<Mutex<Vec<(String, Value)>>>,
    request: http::Request<Incoming>,
) -> Reply {
    let path = request.uri().path()[1..].to_owned();
    let mut review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
    let request = review["request"].take();
    let mut response = handler(&path, &request);
    if response.is_null() {
        std::future::pending::<()>().await;
    }
    response["uid"] = request["uid"].clone();
    review["response"] = response;
    log.lock().push((path, request));
    Ok(http::Response::new(Full::from(review.to_string())))
}

/// A response that allows the request with a JSON patch.
pub fn patched(patch: Value) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}
