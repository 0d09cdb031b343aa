//! The TLS configuration of a server whose certificates were issued by someone else.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::pki::MinTls;

/// Certificates and keys in PEM.
pub struct Tls {
    /// The serving certificate, followed by its chain.
    pub certificate: String,
    /// The key of the serving certificate.
    pub key: String,
    /// The CAs of client certificates; `None`: no client certificate is accepted.
    pub client_ca: Option<String>,
    /// The minimum TLS version for clients.
    pub min_version: MinTls,
}

/// A certificate or key is unusable.
#[derive(Debug, thiserror::Error)]
#[error("load the {what}")]
pub struct TlsError {
    what: &'static str,
    source: Cause,
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

fn loading<E: Into<Cause>>(what: &'static str) -> impl FnOnce(E) -> TlsError {
    move |source| TlsError {
        what,
        source: source.into(),
    }
}

impl Tls {
    pub(super) fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let clients = match &self.client_ca {
            Some(pem) => Arc::new(Clients::new(pem).map_err(loading("client CA"))?),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let chain = certificates(&self.certificate).map_err(loading("serving certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(loading("serving key"))?;
        ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
            .with_protocol_versions(self.min_version.versions())
            .and_then(|builder| {
                builder
                    .with_client_cert_verifier(clients)
                    .with_single_cert(chain, key)
            })
            .map_err(loading("serving certificate"))
    }
}

/// Returns only the certificates of a PEM text, which may also hold their key, so that they can be published.
pub(super) fn public_part(text: &str) -> String {
    // A text that cannot be parsed publishes no CA. `Tls::server_config` reports an unusable one.
    let mut blocks = pem::parse_many(text).unwrap_or_default();
    blocks.retain(|block| block.tag() == "CERTIFICATE");
    pem::encode_many_config(
        &blocks,
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    )
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, Cause> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?;
    if all.is_empty() {
        return Err("it contains no PEM certificate".into());
    }
    Ok(all)
}

/// Verifies clients as Go does, which also accepts the certificate of a CA itself. The API server checks its
/// dates in each request.
#[derive(Debug)]
struct Clients {
    authorities: Vec<CertificateDer<'static>>,
    issued: Arc<dyn ClientCertVerifier>,
}

impl Clients {
    fn new(pem: &str) -> Result<Self, Cause> {
        let authorities = certificates(pem)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone())?;
        }
        let issued = WebPkiClientVerifier::builder_with_provider(
            roots.into(),
            skiff_socket::tls::ring_provider().into(),
        );
        Ok(Self {
            authorities,
            issued: issued.build()?,
        })
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.issued.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if self.authorities.iter().any(|authority| authority == leaf) {
            return Ok(ClientCertVerified::assertion());
        }
        self.issued.verify_client_cert(leaf, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.issued.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.issued.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.issued.supported_verify_schemes()
    }
}
