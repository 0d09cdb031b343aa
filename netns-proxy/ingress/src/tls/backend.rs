//! TLS to backends.

use std::{
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    sign::SingleCertAndKey,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

use super::{Certificate, PROVIDER, Roots, unverified::AnyServer};

/// How to speak TLS to a backend.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackendTlsOptions {
    /// The SNI.
    pub server_name: Option<String>,
    /// The authorities of the backend's certificate. With `None` the certificate is not verified.
    pub roots: Option<Roots>,
    /// The certificate must have one of these names. Default: `server_name`, or else the backend's address.
    pub subject_names: Vec<SubjectName>,
    /// The client certificate.
    pub identity: Option<Certificate>,
}

/// A subject alternative name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubjectName {
    /// A host name.
    Dns(String),
    /// A URI, such as a SPIFFE ID.
    Uri(String),
}

/// TLS settings for backends. Only clones share pooled connections.
#[derive(Clone, Debug)]
pub struct BackendTls {
    options: Arc<BackendTlsOptions>,
    pub(crate) id: u64,
}

impl PartialEq for BackendTls {
    fn eq(&self, other: &Self) -> bool {
        self.options == other.options
    }
}

impl BackendTls {
    /// Wraps `options`.
    pub fn new(options: BackendTlsOptions) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            options: Arc::new(options),
            id: NEXT_ID.fetch_add(1, Relaxed),
        }
    }

    pub(crate) async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: T,
        backend: IpAddr,
        alpn: Option<&str>,
    ) -> io::Result<TlsStream<T>> {
        let verifier: Arc<dyn ServerCertVerifier> = match self.options.roots {
            Some(_) => self.options.clone(),
            None => Arc::new(AnyServer),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.options.identity {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.0))))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.extend(alpn.map(Vec::from));
        config.resumption = Resumption::disabled();
        let name = match &self.options.server_name {
            Some(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            None => backend.into(),
        };
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

impl ServerCertVerifier for BackendTlsOptions {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let parsed = ParsedCertificate::try_from(leaf)?;
        let (_, fields) = parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        // `openssl req -x509` marks a self-signed certificate as a CA. Go and OpenSSL take that as a leaf,
        // and webpki does not.
        if !(roots.given.iter().any(|root| root == leaf) && fields.validity().is_valid()) {
            let algorithms = PROVIDER.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots.store, intermediates, now, algorithms)?;
        }
        let names = fields.subject_alternative_name().ok().flatten();
        let lists = |name| {
            names
                .as_ref()
                .is_some_and(|names| names.value.general_names.contains(&name))
        };
        let mut wanted = self.subject_names.iter();
        if self.subject_names.is_empty() {
            verify_server_name(&parsed, server_name)?;
        } else if !wanted.any(|name| match name {
            SubjectName::Uri(uri) => lists(GeneralName::URI(uri)),
            SubjectName::Dns(host) => {
                lists(GeneralName::DNSName(host))
                    || ServerName::try_from(host.as_str())
                        .is_ok_and(|host| verify_server_name(&parsed, &host).is_ok())
            }
        }) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
