//! Connections to the server, as Go's clients make them.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, client::conn::http1};
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::ring::cipher_suite,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::client::TlsStream;

/// The timeout for the headers of a response. An overloaded server takes over a minute.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The server's address and the client's credentials.
#[derive(Clone)]
pub struct Api {
    address: String,
    pub token: String,
    tls: Arc<ClientConfig>,
}

impl Api {
    pub fn new(url: &str, token: &str) -> anyhow::Result<Self> {
        let mut provider = skiff_socket::tls::ring_provider();
        // This is the order that Go clients, and so most Kubernetes clients, use on CPUs with AES
        // instructions.
        provider.cipher_suites = vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ];
        #[expect(
            clippy::disallowed_methods,
            reason = "the benchmark chooses its cipher suites"
        )]
        let tls = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate))
            .with_no_client_auth();
        Ok(Self {
            address: url.trim_start_matches("https://").to_owned(),
            token: token.to_owned(),
            tls: Arc::new(tls),
        })
    }

    pub async fn tls(&self) -> anyhow::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from("localhost")?;
        let connector = tokio_rustls::TlsConnector::from(self.tls.clone());
        Ok(connector.connect(name, stream).await?)
    }

    pub async fn connect(&self) -> anyhow::Result<Connection> {
        let sender = skiff_http::connection::open(self.tls().await?).await?;
        let token = self.token.clone();
        Ok(Connection { sender, token })
    }
}

/// A connection for sequential requests.
pub struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    token: String,
}

impl Connection {
    /// Sends a request. `kind` is the media type of the body or, without one, the accepted type.
    async fn send(
        &mut self,
        method: &str,
        path: &str,
        kind: &str,
        encoding: &str,
        body: String,
    ) -> anyhow::Result<Response<Incoming>> {
        let header = if method == "GET" { "accept" } else { "content-type" };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost")
            .header("authorization", format!("Bearer {}", self.token))
            .header(header, kind)
            .header("accept-encoding", encoding)
            .body(Full::new(Bytes::from(body)))?;
        self.sender.ready().await?;
        let response = timeout(RESPONSE_TIMEOUT, self.sender.send_request(request))
            .await
            .with_context(|| format!("{method} {path}"))??;
        let status = response.status();
        ensure!(status.is_success() || status == 409, "{method} {path}: {status}");
        Ok(response)
    }

    /// Sends a request and returns the whole answer.
    pub async fn call(
        &mut self,
        method: &str,
        path: &str,
        kind: &str,
        body: String,
    ) -> anyhow::Result<Bytes> {
        let response = self.send(method, path, kind, "identity", body).await?;
        Ok(response.into_body().collect().await?.to_bytes())
    }

    /// Starts a watch.
    pub async fn watch(
        &mut self,
        path: &str,
        kind: &str,
        encoding: &str,
    ) -> anyhow::Result<Response<Incoming>> {
        self.send("GET", path, kind, encoding, String::new()).await
    }
}

/// Accepts any certificate: the server is the benchmark's own, on loopback.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        skiff_socket::tls::ring_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
