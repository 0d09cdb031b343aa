//! The TLS settings for clients.

use std::{io, sync::Arc};

use rustls::{
    ServerConfig,
    client::verify_server_name,
    crypto::ring,
    pki_types::{CertificateDer, ServerName},
    server::{ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier},
    sign::CertifiedKey,
};

use super::{Certificate, PROVIDER, Roots, unverified::AnyClient};

/// Asks clients for a certificate.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientValidation {
    roots: Roots,
    pub(crate) is_optional: bool,
}

impl ClientValidation {
    /// Requires a certificate from one of `roots`. With `is_optional`, clients also pass without a
    /// certificate, or with any other.
    pub fn new(roots: Roots, is_optional: bool) -> Self {
        Self { roots, is_optional }
    }
}

struct Resolver<F>(F);

impl<F> std::fmt::Debug for Resolver<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl<F: Fn(&ClientHello<'_>) -> Option<Certificate> + Send + Sync> ResolvesServerCert for Resolver<F> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0(&hello).map(|certificate| certificate.0)
    }
}

/// Returns settings with their own ticket key, so that no session is resumed past another listener's check of
/// clients.
pub(crate) fn config(
    resolve: impl Fn(&ClientHello<'_>) -> Option<Certificate> + Send + Sync + 'static,
    clients: Option<&ClientValidation>,
    alpn: &[&str],
) -> io::Result<Arc<ServerConfig>> {
    let verifier = match clients {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(clients) if clients.is_optional => Arc::new(AnyClient(clients.roots.store.subjects())),
        Some(clients) => WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&clients.roots.store),
            Arc::clone(&PROVIDER),
        )
        .build()
        .map_err(io::Error::other)?,
    };
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(Resolver(resolve)));
    config.alpn_protocols = alpn.iter().copied().map(Vec::from).collect();
    config.ticketer = ring::Ticketer::new().map_err(io::Error::other)?;
    Ok(Arc::new(config))
}

/// Returns the first certificate that the client can use and that covers its SNI, or else the first.
pub(crate) fn choose(certificates: &[Certificate], hello: &ClientHello<'_>) -> Option<Certificate> {
    let name = hello
        .server_name()
        .and_then(|name| ServerName::try_from(name).ok());
    let suits = |certificate: &&Certificate| {
        let leaf = CertificateDer::from(certificate.leaf());
        let covers = |name| {
            ParsedCertificate::try_from(&leaf)
                .and_then(|leaf| verify_server_name(&leaf, name))
                .is_ok()
        };
        certificate
            .0
            .key
            .choose_scheme(hello.signature_schemes())
            .is_some()
            && name.as_ref().is_none_or(covers)
    };
    certificates.iter().find(suits).or(certificates.first()).cloned()
}
