//! TLS for registries: the host's roots, per-registry CAs and client certificates. Source: containers-certs.d(5).

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use anyhow::{Context, Result, ensure};
use rustls::{
    CertificateError, ClientConfig, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use skiff_socket::tls::{PresentedChain, RuleVerifier, any_server};

use super::{TlsSettings, endpoint::Endpoint};

/// The certificate files for one registry or mirror.
#[derive(Clone)]
pub struct TlsFiles {
    authorities: Vec<PathBuf>,
    /// The client certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
    skips_verification: bool,
}

impl TlsFiles {
    /// Adds the files in the host's certificate directories to its settings. Blocks.
    pub fn find(settings: TlsSettings, dirs: &[PathBuf]) -> Self {
        let in_dirs = files(dirs, "cert").into_iter().next();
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
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Verifier {
        authorities,
        host_roots: OnceLock::new(),
        algorithms: provider.signature_verification_algorithms,
    };
    if verifies && endpoint.root.scheme() == "https" {
        // Here rather than in the handshake, which runs on the async runtime.
        verifier.host_roots();
    }
    let verifier = if verifies {
        RuleVerifier::new(Arc::clone(&provider), move |chain| verifier.verify(chain))
    } else {
        any_server(Arc::clone(&provider))
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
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
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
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
pub fn explain(error: &(dyn std::error::Error + 'static), host: &str) -> Option<String> {
    // `source` of an I/O error skips the error that it wraps.
    let mut causes = std::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<std::io::Error>() {
            Some(error) => error.get_ref().map(|inner| inner as &dyn std::error::Error),
            None => error.source(),
        }
    });
    match causes.find_map(|error| error.downcast_ref::<rustls::Error>())? {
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

struct Verifier {
    /// The registry's own CAs.
    authorities: Vec<CertificateDer<'static>>,
    /// Loaded on first use: that takes longer than a small pull over plain HTTP.
    host_roots: OnceLock<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn host_roots(&self) -> &[CertificateDer<'static>] {
        self.host_roots
            .get_or_init(|| rustls_native_certs::load_native_certs().certs)
    }

    fn verify(&self, chain: PresentedChain<'_>) -> Result<(), rustls::Error> {
        self.verify_trust(chain.certificate, chain.intermediates, chain.now)?;
        verify_server_name(&ParsedCertificate::try_from(chain.certificate)?, chain.name)
    }

    fn verify_trust(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (_, fields) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let trusted = || self.authorities.iter().chain(self.host_roots());
        // Go and OpenSSL accept a server certificate that is itself trusted. webpki refuses it if it says CA:TRUE, as those of
        // `openssl req -x509` do.
        if trusted().any(|root| root == certificate) {
            return match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
                now if now < fields.validity().not_before.timestamp() => {
                    Err(CertificateError::NotValidYet.into())
                }
                now if now > fields.validity().not_after.timestamp() => Err(CertificateError::Expired.into()),
                _ => Ok(()),
            };
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted().cloned());
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all)
            .map_err(|error| {
                if fields.subject() == fields.issuer() {
                    CertificateError::UnknownIssuer.into()
                } else {
                    error
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    #[test]
    fn a_certificate_is_accepted_if_it_or_its_ca_is_trusted_and_name_and_time_fit() {
        let params = || CertificateParams::new(["r.test".to_owned()]).unwrap();
        let (key, mut ca) = (KeyPair::generate().unwrap(), params());
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.not_after = rcgen::date_time_ymd(2100, 1, 1);
        ca.distinguished_name.push(rcgen::DnType::CommonName, "ca");
        let own = ca.self_signed(&key).unwrap().der().clone();
        let signed = params().signed_by(&KeyPair::generate().unwrap(), &Issuer::new(ca, key));
        let signed = signed.unwrap().der().clone();
        let check = |trusts: bool, certificate, name: &'static str, now| {
            let verifier = Verifier {
                authorities: trusts.then(|| own.clone()).into_iter().collect(),
                // A host without CA roots.
                host_roots: Vec::new().into(),
                algorithms: rustls::crypto::ring::default_provider().signature_verification_algorithms,
            };
            let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
            verifier.verify(PresentedChain {
                certificate,
                intermediates: &[],
                name: &name.try_into().unwrap(),
                ocsp: &[],
                now,
            })
        };
        for certificate in [&own, &signed] {
            assert_eq!(check(true, certificate, "r.test", 1 << 30), Ok(()));
            assert!(check(true, certificate, "other.test", 1 << 30).is_err());
            let error = check(false, certificate, "r.test", 1 << 30).unwrap_err();
            let explained = explain(&std::io::Error::other(error), "r.test").unwrap();
            assert!(explained.contains("certs.d/r.test/ca.crt"), "{explained}");
        }
        assert_eq!(
            check(true, &own, "r.test", 1 << 33),
            Err(CertificateError::Expired.into())
        );
    }
}
