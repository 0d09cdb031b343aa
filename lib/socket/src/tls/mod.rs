//! Verifies the certificates of TLS servers: by the [`Authorities`] that a client trusts, or by a custom
//! rule.

mod authorities;
mod ecdsa;

use std::{fmt, sync::Arc};

use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, SignatureScheme, WantsVerifier,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
};

pub use self::authorities::{Authorities, host_roots};

/// Returns the cryptography of every TLS connection, which is that of ring.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would be a second library beside it"
)]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns the algorithms by which the signatures of servers are verified: those of ring, and ECDSA on P-521
/// or with SHA-512.
pub fn signature_algorithms() -> &'static WebPkiSupportedAlgorithms {
    &ecdsa::ALGORITHMS
}

/// Starts the configuration of a client that accepts any server.
pub fn unverified_client() -> ConfigBuilder<ClientConfig, WantsClientCert> {
    client_with(any_server())
}

/// Starts the configuration of a client that judges servers with `verifier`.
pub fn client_with(verifier: Arc<dyn ServerCertVerifier>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    client().dangerous().with_custom_certificate_verifier(verifier)
}

/// Starts the configuration of a client for TLS 1.2 and 1.3, which knows all [`signature_algorithms`].
#[expect(clippy::disallowed_methods, reason = "this is the wrapper")]
pub fn client() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let provider = CryptoProvider {
        signature_verification_algorithms: *signature_algorithms(),
        ..ring_provider()
    };
    ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
}

/// The certificates that a server presents, and the other inputs of their verification.
#[derive(Clone, Copy, Debug)]
pub struct PresentedChain<'a> {
    /// The end-entity certificate.
    pub certificate: &'a CertificateDer<'a>,
    /// The rest of the chain.
    pub intermediates: &'a [CertificateDer<'a>],
    /// The server name that the client requested.
    pub name: &'a ServerName<'a>,
    /// The stapled OCSP response.
    pub ocsp: &'a [u8],
    /// The current time.
    pub now: UnixTime,
}

/// A verifier that accepts the servers that `rule` allows. Possession of the certificate's key is verified as
/// usual.
pub struct RuleVerifier<F> {
    rule: F,
    /// Whether the server must prove that it holds the key.
    verify_signature: bool,
}

/// Returns a verifier that checks nothing. Checking the handshake's signature would need the certificate
/// parsed, which rustls refuses for X.509 v1, and proves nothing about an untrusted certificate.
fn any_server() -> Arc<dyn ServerCertVerifier> {
    fn any(_: PresentedChain<'_>) -> Result<(), Error> {
        Ok(())
    }
    Arc::new(RuleVerifier {
        rule: any,
        verify_signature: false,
    })
}

impl<F: Fn(PresentedChain<'_>) -> Result<(), Error> + Send + Sync> RuleVerifier<F> {
    /// Returns a verifier for [`client_with`].
    pub fn new(rule: F) -> Arc<Self> {
        Arc::new(Self {
            rule,
            verify_signature: true,
        })
    }
}

impl<F> fmt::Debug for RuleVerifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RuleVerifier").finish_non_exhaustive()
    }
}

impl<F: Fn(PresentedChain<'_>) -> Result<(), Error> + Send + Sync> ServerCertVerifier for RuleVerifier<F> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.rule)(PresentedChain {
            certificate,
            intermediates,
            name,
            ocsp,
            now,
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.verify_signature {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, signature_algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.verify_signature {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verifier_offers_p521_as_gos_clients_do() {
        let offers = |verifier: Arc<dyn ServerCertVerifier>| {
            verifier
                .supported_verify_schemes()
                .contains(&SignatureScheme::ECDSA_NISTP521_SHA512)
        };
        assert!(offers(any_server()));
        assert!(offers(RuleVerifier::new(|_: PresentedChain<'_>| Ok(()))));
    }
}
