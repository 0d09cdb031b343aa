//! Signs a client certificate for each node with the cluster's CA key.

use std::{fs, path::Path, sync::Arc};

use anyhow::{Context as _, Result};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject as _},
};

/// The cluster's certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
}

impl Authority {
    /// Reads `ca.crt` and `ca.key` (PKCS#8) in `dir`.
    pub fn open(dir: &Path) -> Result<Self> {
        let read = |name| {
            let path = dir.join(name);
            fs::read_to_string(&path).with_context(|| format!("read {path:?}"))
        };
        let certificate = read("ca.crt")?;
        let key = KeyPair::from_pem(&read("ca.key")?).context("parse ca.key")?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(certificate.as_bytes()).context("parse ca.crt")?)?;
        Ok(Self {
            issuer: Issuer::from_ca_cert_pem(&certificate, key).context("parse ca.crt")?,
            roots: Arc::new(roots),
        })
    }

    /// Returns a TLS configuration with a new key, certified as `system:node:NAME`.
    pub fn node_tls(&self, name: &str) -> Result<ClientConfig> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "system:nodes");
        params
            .distinguished_name
            .push(DnType::CommonName, format!("system:node:{name}"));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "the benchmark talks only to the cluster"
        )]
        let mut config = ClientConfig::builder_with_provider(Arc::new(skiff_socket::tls::ring_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(Arc::clone(&self.roots))
            .with_client_auth_cert(
                vec![certificate.der().clone()],
                PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )?;
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}
