//! The endpoint's TLS: a self-signed certificate, and optional client certificates of the cluster CA.
//!
//! The CA does not sign the serving certificate. A node chooses its own addresses, and often shares one with
//! an API server, so such a certificate would let it impersonate that server or another node.

use std::{path::Path, sync::Arc};

use anyhow::Context as _;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
};

/// Generates a key and a certificate for `names`, and trusts clients of the kubeconfig's CAs. Blocks.
pub(super) fn server_config(kubeconfig: &Path, names: Vec<String>) -> anyhow::Result<ServerConfig> {
    let parsed =
        kube::config::Kubeconfig::read_from(kubeconfig).with_context(|| format!("read {kubeconfig:?}"))?;
    let mut clusters = parsed.clusters.into_iter();
    let authorities = clusters
        .find_map(|named| named.cluster?.certificate_authority_data)
        .with_context(|| format!("{kubeconfig:?} has no CA"))?;
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(&BASE64_STANDARD.decode(authorities)?) {
        roots.add(root.context("parse the cluster CA")?)?;
    }
    let provider = Arc::new(skiff_socket::tls::ring_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        .allow_unauthenticated()
        // During a CA rotation, hints would keep clients from offering a cross-signed certificate.
        .clear_root_hint_subjects()
        .build()?;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("generate a key")?;
    let own = rcgen::CertificateParams::new(names)?.self_signed(&key);
    let own = own.context("generate a certificate")?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![own.der().clone()], key)?;
    // A resumed session would outlast its client certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}
