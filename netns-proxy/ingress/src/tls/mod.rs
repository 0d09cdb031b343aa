//! TLS towards clients and towards backends.

mod backend;
mod certificate;
pub(crate) mod server;

use std::sync::{Arc, LazyLock};

pub use backend::{BackendTls, BackendTlsOptions, SubjectName};
pub use certificate::{Certificate, CertificateError, Roots};
use rustls::crypto::{CryptoProvider, ring};
pub use server::ClientValidation;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(ring::default_provider()));

/// Generates the methods that client and server verifiers share: a peer that presents a certificate must hold its key.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature);
        verify_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            PROVIDER
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &PROVIDER.signature_verification_algorithms;
            rustls::crypto::$method(message, certificate, signature, algorithms)
        }
    };
}
use verify_signatures;
