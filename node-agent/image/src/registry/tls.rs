//! TLS for registries: the host's roots, per-registry CAs and client certificates. Source:
//! containers-certs.d(5).

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustls::{
    CertificateError, ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use skiff_socket::tls::{Authorities, unverified_client};

use super::endpoint::Endpoint;
use crate::{Config, LoginSharing};

/// The certificate files for one registry or mirror.
#[derive(Clone, Default)]
pub struct TlsFiles {
    authorities: Vec<PathBuf>,
    /// The client certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
    skips_verification: bool,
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
        authorities.extend(certificates(file)?);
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
    let Some((certificate, key)) = &files.client else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_file(key).with_context(|| format!("read the private key {key:?}"))?;
    let config = builder.with_client_auth_cert(certificates(certificate)?, key);
    config.with_context(|| format!("use the client certificate {certificate:?}"))
}

/// Lists the files with an extension, directory by directory and by name within each.
fn files(dirs: &[PathBuf], extension: &str) -> Vec<PathBuf> {
    let of_dir = |dir: &PathBuf| {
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
    dirs.iter().flat_map(of_dir).collect()
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let found = found.with_context(|| format!("read {file:?}"))?;
    ensure!(!found.is_empty(), "{file:?} has no certificate in PEM format");
    Ok(found)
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
