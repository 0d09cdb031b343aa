//! TLS for registries: the host's roots, per-registry CAs and client certificates. Source:
//! containers-certs.d(5).

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use rustls::{
    CertificateError, ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use skiff_socket::tls::{Authorities, unverified_client};

use super::{NodeFiles, endpoint::Endpoint};
use crate::{Config, LoginSharing};

/// The certificate files for one registry or mirror.
#[derive(Clone, Default)]
pub struct TlsFiles {
    authorities: Vec<PathBuf>,
    /// The client certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
    skips_verification: bool,
    node: Option<Arc<NodeTls>>,
}

/// The certificates that a kind node has for one registry or mirror.
pub struct NodeTls {
    /// The node's tree, which has the CAs for all servers.
    pub files: NodeFiles,
    pub authorities: Vec<CertificateDer<'static>>,
    /// The name of a client certificate's file, the chain and the key.
    pub client: Option<(String, Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

impl TlsFiles {
    /// Adds the files in the host's certificate directories to its settings. A client certificate there is
    /// a login, so `sharing` must allow it. Blocks.
    pub fn find(config: &Config, host: &str, sharing: LoginSharing) -> Self {
        let settings = config.registries.tls_of(host);
        let dirs = &Vec::from_iter(
            config
                .user_files
                .certificate_dirs
                .iter()
                .map(|dir| dir.join(host)),
        );
        let in_dirs = files(dirs, "cert").into_iter().find(|file| sharing.allows(file));
        Self {
            authorities: settings.authority.into_iter().chain(files(dirs, "crt")).collect(),
            client: settings
                .client
                .or(in_dirs.map(|file| (file.clone(), file.with_extension("key")))),
            skips_verification: settings.skips_verification,
            node: None,
        }
    }

    /// Adds the certificates of a kind node, and drops the user's client certificate.
    pub fn for_node(self, node: NodeTls, skips_verification: bool) -> Self {
        Self {
            authorities: self.authorities,
            client: None,
            skips_verification: self.skips_verification || skips_verification,
            node: Some(Arc::new(node)),
        }
    }

    /// Returns the client certificate of a kind node, or nothing.
    pub fn certificate_of_node(&self) -> Vec<u8> {
        let clients = self.node.iter().flat_map(|node| &node.client);
        let chain = clients.flat_map(|(_, chain, _)| chain);
        chain.flat_map(|certificate| certificate.to_vec()).collect()
    }

    /// Returns only the files that apply to all servers.
    pub fn common(&self) -> Self {
        let common = |node: &Arc<NodeTls>| NodeTls {
            files: node.files.clone(),
            authorities: Vec::new(),
            client: None,
        };
        Self {
            node: self.node.as_ref().map(common).map(Arc::new),
            ..Self::default()
        }
    }
}

/// Whether the certificates of an endpoint's servers are verified.
pub fn verifies(endpoint: &Endpoint, files: &TlsFiles) -> bool {
    endpoint.verify && !files.skips_verification
}

/// Builds the TLS configuration for an endpoint from its files. Blocks.
pub fn config(endpoint: &Endpoint, files: &TlsFiles) -> Result<ClientConfig> {
    let verifies = verifies(endpoint, files);
    let mut authorities = Vec::new();
    for file in &files.authorities {
        authorities.extend(read_certificates(file)?);
    }
    if verifies && let Some(node) = &files.node {
        authorities.extend_from_slice(&node.authorities);
        authorities.extend(node.files.authorities()?);
    }
    let authorities = Authorities::host_and(authorities);
    if verifies && endpoint.root.scheme() == "https" {
        // The trust store is read here rather than in the handshake, which runs on the async runtime.
        authorities.load();
    }
    let builder = if verifies {
        authorities.client()
    } else {
        unverified_client()
    };
    if let Some((name, chain, key)) = files.node.as_ref().and_then(|node| node.client.as_ref()) {
        let config = builder.with_client_auth_cert(chain.clone(), key.clone_key());
        return config.with_context(|| format!("use {name} as the client certificate"));
    }
    let Some((certificate, key)) = &files.client else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_file(key).with_context(|| format!("read the private key {key:?}"))?;
    let config = builder.with_client_auth_cert(read_certificates(certificate)?, key);
    config.with_context(|| format!("use the client certificate {certificate:?}"))
}

/// Lists the files with an extension, directory by directory and by name within each.
fn files(dirs: &[PathBuf], extension: &str) -> Vec<PathBuf> {
    let in_dir = |dir: &PathBuf| {
        // Docker's directories are often closed to users. Without its files, a registry is trusted less.
        let names = skiff_sys::file::names(dir).unwrap_or_else(|error| {
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::debug!(?dir, %error, "cannot list the certificates of a registry");
            }
            Vec::new()
        });
        let mut files: Vec<_> = names.iter().map(|name| dir.join(name)).collect();
        files.retain(|file| file.extension().is_some_and(|found| found == extension));
        files.sort();
        files
    };
    dirs.iter().flat_map(in_dir).collect()
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let read = || certificates(&std::fs::read(file)?);
    read().with_context(|| format!("read {file:?}"))
}

/// Parses the certificates of a file that must have one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let found = any_certificates(pem)?;
    ensure!(!found.is_empty(), "it has no certificate in PEM format");
    Ok(found)
}

/// Parses the certificates of a file that may have none.
pub fn any_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem);
    Ok(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>()?)
}

/// Explains why the certificate of `host` was refused, if that is what `error` is about.
pub fn explain(error: &rustls::Error, host: &str) -> Option<String> {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => Some(format!(
            "the certificate of {host} is not signed by a trusted CA; install the package ca-certificates if this host lacks it, \
             or save the registry's CA as ~/.config/containers/certs.d/{host}/ca.crt"
        )),
        rustls::Error::InvalidMessage(_) => Some(format!(
            "{host} does not speak TLS; to use plain HTTP pass --insecure-registry {host}"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_ca_is_explained_with_the_file_that_would_trust_it() {
        let explained = explain(&CertificateError::UnknownIssuer.into(), "r.test").unwrap();
        assert!(explained.contains("certs.d/r.test/ca.crt"), "{explained}");
    }
}
