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
    CertificateError,
    client::{
        Resumption, danger::ServerCertVerifier, verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    pki_types::ServerName,
    server::ParsedCertificate,
    sign::SingleCertAndKey,
};
use skiff_socket::tls::{PresentedChain, RuleVerifier, signature_algorithms};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

use super::{Certificate, Roots, unverified::AnyServer};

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
            Some(_) => Arc::clone(&self.options).verifier(),
            None => Arc::new(AnyServer),
        };
        let builder = skiff_socket::tls::client_with(verifier);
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

impl BackendTlsOptions {
    fn verifier(self: Arc<Self>) -> Arc<dyn ServerCertVerifier> {
        RuleVerifier::new(move |shown: PresentedChain<'_>| self.verify(shown))
    }

    fn verify(&self, shown: PresentedChain<'_>) -> Result<(), rustls::Error> {
        let leaf = shown.certificate;
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let parsed = ParsedCertificate::try_from(leaf)?;
        let (_, fields) = parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        // `openssl req -x509` marks a self-signed certificate as a CA. Go and OpenSSL take that as a leaf,
        // and webpki does not.
        if !(roots.given.iter().any(|root| root == leaf) && fields.validity().is_valid()) {
            let algorithms = signature_algorithms().all;
            let PresentedChain {
                intermediates, now, ..
            } = shown;
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots.store, intermediates, now, algorithms)?;
        }
        // A malformed extension lists no name, and so matches none.
        let names = fields.subject_alternative_name().ok().flatten();
        let lists = |name| {
            names
                .as_ref()
                .is_some_and(|names| names.value.general_names.contains(&name))
        };
        let mut wanted = self.subject_names.iter();
        if self.subject_names.is_empty() {
            verify_server_name(&parsed, shown.name)?;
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
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::{
        DigitallySignedStruct, RootCertStore, SignatureScheme,
        internal::msgs::codec::Codec as _,
        pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
    };

    use super::*;

    const P521_PEM: &[u8] = include_bytes!("p521.pem");

    /// Returns the CA of `p521.pem`, and the certificate for `backend.test` that it has signed with SHA-512.
    /// Both come from `openssl req -x509`, and have keys on P-521.
    fn p521_chain() -> [CertificateDer<'static>; 2] {
        let mut all = CertificateDer::pem_slice_iter(P521_PEM).map(Result::unwrap);
        [all.next().unwrap(), all.next().unwrap()]
    }

    #[test]
    fn a_certificate_of_a_p521_authority_is_verified() {
        let [authority, leaf] = p521_chain();
        let mut store = RootCertStore::empty();
        store.add(authority).unwrap();
        let options = BackendTlsOptions {
            roots: Some(Roots {
                store: Arc::new(store),
                given: Arc::default(),
            }),
            ..BackendTlsOptions::default()
        };
        let verifier = Arc::new(options).verifier();
        let (_, fields) = parse_x509_certificate(&leaf).unwrap();
        let issued = fields.validity().not_before.timestamp().unsigned_abs();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(issued + 60));
        let verify = |name: &'static str| {
            verifier.verify_server_cert(&leaf, &[], &ServerName::try_from(name).unwrap(), &[], now)
        };
        verify("backend.test").unwrap();
        verify("other.test").unwrap_err();
    }

    #[test]
    fn a_p521_signature_of_the_handshake_is_offered_and_verified() {
        let scheme = SignatureScheme::ECDSA_NISTP521_SHA512;
        let verifier = Arc::new(BackendTlsOptions::default()).verifier();
        assert!(verifier.supported_verify_schemes().contains(&scheme));
        // ring cannot sign on P-521, so the CA's signature of the certificate stands in for that of a
        // handshake.
        let [authority, leaf] = p521_chain();
        let (_, fields) = parse_x509_certificate(&leaf).unwrap();
        let mut encoded = scheme.get_encoding();
        encoded.extend((fields.signature_value.data.len() as u16).to_be_bytes());
        encoded.extend_from_slice(&fields.signature_value.data);
        let signed = DigitallySignedStruct::read_bytes(&encoded).unwrap();
        for (message, is_valid) in [(fields.tbs_certificate.as_ref(), true), (&b"other"[..], false)] {
            let tls12 = verifier.verify_tls12_signature(message, &authority, &signed);
            let tls13 = verifier.verify_tls13_signature(message, &authority, &signed);
            assert_eq!([tls12.is_ok(), tls13.is_ok()], [is_valid; 2]);
        }
    }
}
