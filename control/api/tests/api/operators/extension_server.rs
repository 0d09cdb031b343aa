//! An extension API server on loopback, which accepts only clients that the given CA has signed.

use std::{convert::Infallible, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject as _};
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use crate::support::Client;

type Answer = http::Result<Response<UnsyncBoxBody<Bytes, Infallible>>>;

/// Serves as the Service `api` in `default`. The group `hangs.example.com` never answers.
pub struct ExtensionServer {
    pub port: u16,
    pub ca_bundle: String,
    _task: AbortOnDropHandle<()>,
}

impl ExtensionServer {
    pub async fn start(client_ca: &str) -> anyhow::Result<Self> {
        Self::serve(client_ca, answer).await
    }

    /// Passes requests on to `backend`, after a SubjectAccessReview at `authorizer` for those about objects.
    pub async fn in_front_of(client_ca: &str, backend: Client, authorizer: Client) -> anyhow::Result<Self> {
        Self::serve(client_ca, move |request| {
            let forwarded = forward(request, backend.clone(), authorizer.clone());
            async {
                forwarded.await.or_else(|_| {
                    Response::builder()
                        .status(500)
                        .body(Full::default().boxed_unsync())
                })
            }
        })
        .await
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn serve<F: Future<Output = Answer> + Send + 'static>(
        client_ca: &str,
        answer: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    ) -> anyhow::Result<Self> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = rcgen::CertificateParams::new(["api.default.svc".to_owned()])?.self_signed(&key)?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(client_ca.as_bytes()).flatten());
        let config = rustls::ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(
                rustls::server::WebPkiClientVerifier::builder_with_provider(
                    roots.into(),
                    skiff_socket::tls::ring_provider().into(),
                )
                .build()?,
            )
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )?;
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let task = tokio::spawn(async move {
            let mut open = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let handshake = acceptor.accept(stream);
                let answer = answer.clone();
                open.spawn(async move {
                    let Ok(tls) = handshake.await else { return };
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http
                        .serve_connection(TokioIo::new(tls), service_fn(answer))
                        .with_upgrades()
                        .await;
                });
            }
        });
        Ok(Self {
            port,
            ca_bundle: STANDARD.encode(certificate.pem()),
            _task: AbortOnDropHandle::new(task),
        })
    }
}

async fn forward(
    request: Request<Incoming>,
    backend: Client,
    authorizer: Client,
) -> anyhow::Result<Response<UnsyncBoxBody<Bytes, Infallible>>> {
    let (head, body) = request.into_parts();
    let uri = head.uri.to_string();
    let method = head.method.as_str();
    let values = |name| {
        Vec::from_iter(
            head.headers
                .get_all(name)
                .iter()
                .map(|value| value.to_str().unwrap()),
        )
    };
    if uri.contains("/things") {
        let verb = match method {
            "GET" if uri.contains("watch=true") => "watch".to_owned(),
            "GET" if uri.ends_with("/things") => "list".to_owned(),
            _ => method.to_lowercase(),
        };
        let review = json!({"spec": {"user": values("x-remote-user")[0], "groups": values("x-remote-group"),
            "resourceAttributes": {"verb": verb, "group": "example.com", "resource": "things"}}});
        let reviewed = authorizer
            .post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review)
            .await?;
        anyhow::ensure!(reviewed.json()["status"]["allowed"] == true);
    }
    let headers = Vec::from_iter(
        values("content-type")
            .into_iter()
            .map(|value| ("content-type", value)),
    );
    let response = backend
        .open(method, &uri, &headers, body.collect().await?.to_bytes())
        .await?;
    let status = response.status();
    let data = response.into_body().into_data_stream();
    let frames = data.filter_map(|data| std::future::ready(data.ok().map(|data| Ok(Frame::data(data)))));
    Ok(Response::builder()
        .status(status)
        .body(StreamBody::new(frames).boxed_unsync())?)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn answer(mut request: Request<Incoming>) -> Answer {
    let uri = request.uri().to_string();
    let response = Response::builder();
    let full = |value: Value| Full::new(Bytes::from(value.to_string())).boxed_unsync();
    let empty = || Full::new(Bytes::new()).boxed_unsync();
    if uri.contains("hangs.example.com") {
        std::future::pending::<()>().await;
    }
    match uri.rsplit('/').next().unwrap_or_default() {
        "v1" | "v2" => response.body(full(json!({"kind": "APIResourceList", "resources": [
            {"name": "things/status", "kind": "Thing", "namespaced": true, "verbs": ["get"]},
            {"name": "things", "kind": "Thing", "namespaced": true, "verbs": ["list", 7]}]}))),
        "things?watch=true" => {
            let event = Frame::data(Bytes::from("{\"type\":\"ADDED\"}\n"));
            let frames = stream::iter([Ok::<_, Infallible>(event)]).chain(stream::pending());
            response.body(StreamBody::new(frames).boxed_unsync())
        }
        "queue?labelSelector=q%3Djobs"
            if request.headers()["x-remote-user"]
                == "system:serviceaccount:kube-system:horizontal-pod-autoscaler" =>
        {
            response.body(full(json!({"items": [{"value": "30"}, {"value": "9500m"}]})))
        }
        "redirect" => response
            .status(302)
            .header("location", "/elsewhere")
            .body(empty()),
        "echo" => {
            let user = request.headers()["x-remote-user"].clone();
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                let _ = tokio::io::copy(&mut from, &mut to).await;
            });
            let response = response
                .status(101)
                .header("connection", "Upgrade")
                .header("upgrade", "echo");
            response.header("seen-user", user).body(empty())
        }
        _ => {
            let headers = request.headers().iter();
            let headers: Vec<String> = headers
                .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
                .collect();
            let body = request.into_body().collect().await.unwrap().to_bytes();
            response.body(full(
                json!({"uri": uri, "headers": headers, "body": String::from_utf8_lossy(&body)}),
            ))
        }
    }
}
