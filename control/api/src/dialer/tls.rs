//! TLS to webhooks and other servers in the cluster.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{front_proxy::Identity, members::BoxStream};

/// The CAs that may have signed a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Trust {
    /// A CA of this host.
    System,
    /// One of these, in PEM.
    Bundle(Arc<[u8]>),
    /// Any certificate, as in Kubernetes for the proxy subresources and `insecureSkipTLSVerify`.
    Anyone,
}

static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

impl Trust {
    /// Parses a `caBundle`, which is base64.
    pub(crate) fn of(ca_bundle: &str) -> Self {
        match ca_bundle {
            "" => Self::System,
            bundle => Self::Bundle(STANDARD.decode(bundle).unwrap_or_default().into()),
        }
    }

    pub(super) async fn handshake(
        &self,
        name: &str,
        identity: Option<&Identity>,
        stream: BoxStream,
    ) -> io::Result<TlsStream<BoxStream>> {
        let roots = match self {
            Self::System => Some(SYSTEM_ROOTS.clone()),
            Self::Bundle(pem) => Some(CertificateDer::pem_slice_iter(pem).flatten().collect()),
            Self::Anyone => None,
        };
        if roots.as_ref().is_some_and(Vec::is_empty) {
            return Err(io::Error::other(
                "there is no CA certificate to verify it with: set caBundle",
            ));
        }
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier = Verifier {
            roots,
            algorithms: provider.signature_verification_algorithms,
        };
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match identity {
            Some(Identity { certificate, key }) => {
                let key = PrivatePkcs8KeyDer::from(key.to_vec());
                config
                    .with_client_auth_cert(vec![certificate.to_vec().into()], key.into())
                    .map_err(io::Error::other)?
            }
            None => config.with_no_client_auth(),
        };
        let name =
            ServerName::try_from(name.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

/// Verifies as webpki does, but like Go also accepts a server certificate that is itself in the bundle, even if it is a CA's.
#[derive(Debug)]
struct Verifier {
    /// `None`: any certificate is accepted.
    roots: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        let (parsed, mut anchors) = (ParsedCertificate::try_from(leaf)?, RootCertStore::empty());
        anchors.add_parsable_certificates(roots.iter().cloned());
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &anchors,
            intermediates,
            now,
            self.algorithms.all,
        ) {
            // webpki has checked the validity period before it reports either of these.
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_)))
                if roots.iter().any(|root| root == leaf) => {}
            verdict => verdict?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
