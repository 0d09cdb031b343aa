//! A server on loopback over a store in a temporary directory, with certificates made here.
#![allow(dead_code)] // Each test file uses another part of it.

use std::{
    io::Write as _,
    net::TcpListener,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use skiff_api::{ClusterFacts, Config, Join, JoinError, Server, Timeouts};
use skiff_store::Store;

pub struct Identity {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// A `Join` that signs nothing, and takes the whole request for its key.
struct MockJoin;

impl Join for MockJoin {
    fn sign_node<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<String, JoinError>> {
        Box::pin(async move { Err(JoinError::Token) })
    }

    fn renew_node<'a>(&'a self, node: &'a str, _: &'a str) -> BoxFuture<'a, Result<String, JoinError>> {
        Box::pin(async move { Ok(format!("certificate of {node}")) })
    }

    fn authorities(&self) -> String {
        String::new()
    }

    fn key(&self, csr_pem: &str) -> Result<String, JoinError> {
        Ok(csr_pem.to_owned())
    }

    fn facts(&self) -> ClusterFacts {
        let range = || "10.96.0.0/24".parse().expect("a range");
        ClusterFacts {
            cluster_cidr: range(),
            service_cidr: range(),
            cluster_domain: String::new(),
        }
    }
}

pub struct Cluster {
    pub server: Server,
    pub store: Store,
    pub ca_pem: String,
    pub port: u16,
    ca: Issuer<'static, KeyPair>,
    pub dir: tempfile::TempDir,
}

impl Cluster {
    pub async fn start() -> anyhow::Result<Self> {
        Self::start_with_services("10.96.0.0/24").await
    }

    /// Starts with this range of service addresses.
    pub async fn start_with_services(service_cidr: &str) -> anyhow::Result<Self> {
        Self::start_as(
            service_cidr,
            |dir| Store::open(skiff_store::Config::new(dir)),
            |_| {},
        )
        .await
    }

    /// Starts with a custom store configuration.
    pub async fn start_with(configure: impl FnOnce(&mut skiff_store::Config)) -> anyhow::Result<Self> {
        let open = |dir| {
            let mut config = skiff_store::Config::new(dir);
            configure(&mut config);
            Store::open(config)
        };
        Self::start_as("10.96.0.0/24", open, |_| {}).await
    }

    /// Starts over an open store.
    pub async fn start_over(store: &Store) -> anyhow::Result<Self> {
        Self::start_over_with(store, |_| {}).await
    }

    /// Starts over an open store, with a custom server configuration.
    pub async fn start_over_with(store: &Store, configure: impl FnOnce(&mut Config)) -> anyhow::Result<Self> {
        Self::start_as("10.96.0.0/24", |_| async { Ok(store.clone()) }, configure).await
    }

    /// Starts with these timeouts.
    pub async fn start_with_timeouts(timeouts: Timeouts) -> anyhow::Result<Self> {
        Self::start_configured(|config| config.timeouts = timeouts).await
    }

    /// Starts with a custom server configuration.
    pub async fn start_configured(configure: impl FnOnce(&mut Config)) -> anyhow::Result<Self> {
        let open = |dir| Store::open(skiff_store::Config::new(dir));
        Self::start_as("10.96.0.0/24", open, configure).await
    }

    async fn start_as<F: Future<Output = Result<Store, skiff_store::OpenError>>>(
        service_cidr: &str,
        open: impl FnOnce(PathBuf) -> F,
        configure: impl FnOnce(&mut Config),
    ) -> anyhow::Result<Self> {
        let _ = skiff_socket::tls::ring_provider().install_default();
        let dir = tempfile::tempdir()?;
        let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let ca_pem = params.self_signed(&ca_key)?.pem();
        let ca = Issuer::new(params, ca_key);

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(vec!["127.0.0.1".into(), "localhost".into()])?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let certificate = params.signed_by(&key, &ca)?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca_pem.as_bytes())?)?;
        let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(
            roots.into(),
            skiff_socket::tls::ring_provider().into(),
        )
        .allow_unauthenticated()
        .build()?;
        let tls = rustls::ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients)
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())?,
            )?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let store = open(dir.path().join("store")).await?;
        let mut config = Config {
            store: store.clone(),
            listen: vec![listener],
            tls: Arc::new(tls),
            service_account_keys: vec![
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem(),
            ],
            issuer: "https://kubernetes.default.svc.cluster.local".into(),
            service_cidr: service_cidr.parse()?,
            advertise: address,
            secrets_key: Some(dir.path().join("secrets.key")),
            join: Some(Arc::new(MockJoin)),
            members: None,
            administration: None,
            audit: None,
            oidc: None,
            disabled: Vec::new(),
            class_aliases: None,
            exposes_registry: false,
            timeouts: Timeouts::default(),
            profile: skiff_api::Profile::default(),
        };
        configure(&mut config);
        let server = Server::start(config).await?;
        Ok(Self {
            server,
            store,
            ca_pem,
            port: address.port(),
            ca,
            dir,
        })
    }

    pub fn identity(&self, name: &str, groups: &[&str]) -> anyhow::Result<Identity> {
        self.issue(CertificateParams::default(), name, groups)
    }

    /// Returns a node's certificate with the validity by which a server recognizes that of an agent.
    pub fn agent_identity(&self, node: &str) -> anyhow::Result<Identity> {
        let start = std::time::SystemTime::now() - std::time::Duration::from_secs(60);
        let validity = std::time::Duration::from_secs(skiff_auth::authn::NODE_VALIDITY.unsigned_abs());
        let mut params = CertificateParams::default();
        params.not_before = start.into();
        params.not_after = (start + validity).into();
        self.issue(params, &format!("system:node:{node}"), &["system:nodes"])
    }

    fn issue(&self, mut params: CertificateParams, name: &str, groups: &[&str]) -> anyhow::Result<Identity> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        for group in groups {
            params.distinguished_name.push(DnType::OrganizationName, *group);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.ca)?;
        Ok(Identity {
            certificate_pem: certificate.pem(),
            key_pem: key.serialize_pem(),
        })
    }

    pub fn admin(&self) -> anyhow::Result<Client> {
        self.client(Some(&self.identity("admin", &["system:masters"])?))
    }

    pub fn client(&self, identity: Option<&Identity>) -> anyhow::Result<Client> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.ca_pem.as_bytes())?)?;
        // Each request has a handshake, in which the server would choose the far slower P-384.
        let mut provider = skiff_socket::tls::ring_provider();
        provider.kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
        #[expect(clippy::disallowed_methods, reason = "the server has no P-521 certificate")]
        let builder = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let tls = match identity {
            Some(identity) => builder.with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(
                    identity.certificate_pem.as_bytes(),
                )?],
                PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?,
            )?,
            None => builder.with_no_client_auth(),
        };
        Ok(Client {
            tls: Arc::new(tls),
            port: self.port,
        })
    }

    pub fn kubeconfig(&self, identity: &Identity) -> String {
        let encode = |text: &str| STANDARD.encode(text);
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
             clusters:\n- name: test\n  cluster:\n    server: https://127.0.0.1:{}\n    certificate-authority-data: {}\n\
             users:\n- name: test\n  user:\n    client-certificate-data: {}\n    client-key-data: {}\n\
             contexts:\n- name: test\n  context:\n    cluster: test\n    user: test\n",
            self.port,
            encode(&self.ca_pem),
            encode(&identity.certificate_pem),
            encode(&identity.key_pem)
        )
    }

    pub fn write_kubeconfig(&self, path: &Path) -> anyhow::Result<()> {
        let admin = self.identity("admin", &["system:masters"])?;
        std::fs::write(path, self.kubeconfig(&admin)).context("write the kubeconfig")
    }

    /// Stops the server and releases the store.
    pub async fn stop(self) {
        self.server.shutdown().await;
        let _ = self.store.close().await;
    }
}

/// Writes bytes into a store, bypassing all checks.
pub async fn put_raw(store: &Store, key: &str, bytes: impl Into<Bytes>) -> anyhow::Result<()> {
    let value = skiff_store::Value {
        bytes: bytes.into(),
        revision_at: None,
    };
    let txn = skiff_store::Txn {
        compare: Vec::new(),
        ops: vec![skiff_store::Op::Put(key.to_owned().into(), value)],
    };
    store.commit(txn).await?;
    Ok(())
}

/// Waits for a condition; fails after 30 s.
pub async fn eventually(
    what: &str,
    mut holds: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
    while !holds().await? {
        anyhow::ensure!(
            tokio::time::Instant::now() < deadline,
            "timed out waiting until {what}"
        );
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    Ok(())
}

/// A plain HTTP/1.1 client: one connection per request.
#[derive(Clone)]
pub struct Client {
    tls: Arc<rustls::ClientConfig>,
    port: u16,
}

pub struct Answer {
    pub code: u16,
    pub headers: http::HeaderMap,
    pub body: Bytes,
}

impl Answer {
    /// The text of all warnings.
    pub fn warnings(&self) -> String {
        let warnings = self.headers.get_all("warning").iter();
        warnings
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
            .collect()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {:?}", self.body))
    }
}

impl Client {
    /// Opens a TLS connection without sending a request.
    pub async fn handshake(&self) -> anyhow::Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>> {
        let tcp = tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await?;
        // Otherwise the first request waits 40 ms for the delayed acknowledgement of the handshake.
        tcp.set_nodelay(true)?;
        let name = "127.0.0.1".try_into()?;
        let connector = tokio_rustls::TlsConnector::from(self.tls.clone());
        Ok(connector.connect(name, tcp).await?)
    }

    pub async fn connect(&self) -> anyhow::Result<hyper::client::conn::http1::SendRequest<Full<Bytes>>> {
        let tls = self.handshake().await?;
        Ok(skiff_http::connection::open(tls).await?)
    }

    pub async fn open(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> anyhow::Result<http::Response<hyper::body::Incoming>> {
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("host", "127.0.0.1");
        for (key, value) in headers {
            request = request.header(*key, value.as_bytes());
        }
        let request = request.body(Full::new(body.into()))?;
        Ok(self.connect().await?.send_request(request).await?)
    }

    pub async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> anyhow::Result<Answer> {
        let response = self.open(method, path, headers, body).await?;
        let (head, body) = response.into_parts();
        Ok(Answer {
            code: head.status.as_u16(),
            headers: head.headers,
            body: body.collect().await?.to_bytes(),
        })
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Answer> {
        self.send("GET", path, &[], "").await
    }

    pub async fn post(&self, path: &str, body: &serde_json::Value) -> anyhow::Result<Answer> {
        self.send(
            "POST",
            path,
            &[("content-type", "application/json")],
            body.to_string(),
        )
        .await
    }

    pub async fn put(&self, path: &str, body: &serde_json::Value) -> anyhow::Result<Answer> {
        self.send(
            "PUT",
            path,
            &[("content-type", "application/json")],
            body.to_string(),
        )
        .await
    }

    pub async fn patch(&self, path: &str, kind: &str, body: &serde_json::Value) -> anyhow::Result<Answer> {
        let kind = format!("application/{kind}");
        self.send("PATCH", path, &[("content-type", &kind)], body.to_string())
            .await
    }

    pub async fn delete(&self, path: &str, body: &serde_json::Value) -> anyhow::Result<Answer> {
        self.send(
            "DELETE",
            path,
            &[("content-type", "application/json")],
            body.to_string(),
        )
        .await
    }
}

/// Reads the frames of a watch.
pub struct Frames {
    body: hyper::body::Incoming,
    buffer: Vec<u8>,
    /// The decoder, if the response is compressed.
    gzip: Option<flate2::write::GzDecoder<Vec<u8>>>,
}

impl Frames {
    pub async fn open(client: &Client, path: &str) -> anyhow::Result<Self> {
        Self::open_as(client, path, "application/json").await
    }

    pub async fn open_as(client: &Client, path: &str, accept: &str) -> anyhow::Result<Self> {
        Self::open_with(client, path, &[("accept", accept)]).await
    }

    pub async fn open_with(client: &Client, path: &str, headers: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::from_response(client.open("GET", path, headers, "").await?)
    }

    pub fn from_response(response: http::Response<hyper::body::Incoming>) -> anyhow::Result<Self> {
        anyhow::ensure!(response.status() == 200, "{}", response.status());
        let encoding = response.headers().get("content-encoding");
        Ok(Self {
            gzip: encoding
                .is_some_and(|encoding| encoding == "gzip")
                .then(|| flate2::write::GzDecoder::new(Vec::new())),
            body: response.into_body(),
            buffer: Vec::new(),
        })
    }

    pub fn is_in_gzip(&self) -> bool {
        self.gzip.is_some()
    }

    /// The next frame, `None` at the end; a server that sends nothing fails the test.
    pub async fn next(&mut self) -> anyhow::Result<Option<serde_json::Value>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Ok(Some(serde_json::from_slice(&line)?));
            }
            let wait = std::time::Duration::from_secs(20);
            match tokio::time::timeout(wait, self.body.frame())
                .await
                .context("no frame")?
            {
                Some(frame) => {
                    let Ok(data) = frame?.into_data() else { continue };
                    match &mut self.gzip {
                        Some(decoder) => {
                            decoder.write_all(&data)?;
                            decoder.flush()?;
                            self.buffer.append(decoder.get_mut());
                        }
                        None => self.buffer.extend_from_slice(&data),
                    }
                }
                None => {
                    // The decoder verifies the checksum.
                    self.gzip
                        .as_mut()
                        .map_or(Ok(()), flate2::write::GzDecoder::try_finish)?;
                    return Ok(None);
                }
            }
        }
    }
}
