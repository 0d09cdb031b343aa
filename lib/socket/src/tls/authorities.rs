//! Decides whether a server's certificate is trusted, by the rules of Go's `crypto/x509`.

use std::sync::OnceLock;

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore,
    client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::{CertificateDer, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use super::{PresentedChain, RuleVerifier, ecdsa::ALGORITHMS};

const UNSUPPORTED_ALGORITHM: &str = "the certificate's signature algorithm is not supported; use Ed25519, or RSA or ECDSA with SHA-256, SHA-384 or SHA-512";

/// Reads this host's trust store, which `SSL_CERT_FILE` and `SSL_CERT_DIR` replace. Blocks. An unreadable
/// file is left out, so that its CAs are not trusted.
pub fn host_roots() -> Vec<CertificateDer<'static>> {
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper")]
    let loaded = rustls_native_certs::load_native_certs();
    for error in loaded.errors {
        tracing::debug!(%error, "cannot read a part of the trust store");
    }
    loaded.certs
}

/// The certificates that a client trusts.
///
/// Verification is webpki's, but like Go it also accepts a server certificate that is itself trusted, and one
/// with `CA:TRUE` that a root has signed. `openssl req -x509` sets that by default.
pub struct Authorities {
    given: Vec<CertificateDer<'static>>,
    /// The trust store is read on first use, because that takes longer than a small request over plain HTTP.
    of_host: OnceLock<Vec<CertificateDer<'static>>>,
}

impl Authorities {
    /// Trusts this host's CAs.
    pub fn host() -> Self {
        Self::host_and(Vec::new())
    }

    /// Trusts this host's CAs and `given`.
    pub fn host_and(given: Vec<CertificateDer<'static>>) -> Self {
        let of_host = OnceLock::new();
        Self { given, of_host }
    }

    /// Trusts nothing but `given`.
    pub fn only(given: Vec<CertificateDer<'static>>) -> Self {
        let of_host = Vec::new().into();
        Self { given, of_host }
    }

    /// Reads the host's CAs now if they are trusted, so that the first handshake does not block on that.
    pub fn load(&self) -> &[CertificateDer<'static>] {
        self.of_host.get_or_init(host_roots)
    }

    /// Whether no certificate can serve as a CA. Blocks like [`Self::load`].
    pub fn is_empty(&self) -> bool {
        self.anchors().is_empty()
    }

    /// Starts the configuration of a client that trusts these certificates.
    pub fn client(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        super::client_with(RuleVerifier::new(move |chain| self.verify(chain)))
    }

    fn all(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.given.iter().chain(self.load())
    }

    fn anchors(&self) -> RootCertStore {
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(self.all().cloned());
        anchors
    }

    fn verify(&self, chain: PresentedChain<'_>) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(chain.certificate)?;
        let (_, leaf) = parse_x509_certificate(chain.certificate).or(Err(CertificateError::BadEncoding))?;
        if self.all().any(|root| root == chain.certificate) {
            check_use(&leaf, chain.now)?;
            return verify_server_name(&parsed, chain.name);
        }
        let verdict = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.anchors(),
            chain.intermediates,
            chain.now,
            ALGORITHMS.all,
        );
        match verdict {
            Err(Error::InvalidCertificate(error)) => match error {
                CertificateError::Other(_) if self.is_ca_signed_by_root(&leaf, chain.now) => {}
                CertificateError::Other(_) | CertificateError::BadSignature
                    if leaf.subject() == leaf.issuer() =>
                {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                    return Err(Error::General(UNSUPPORTED_ALGORITHM.into()));
                }
                error => return Err(error.into()),
            },
            verdict => verdict?,
        }
        verify_server_name(&parsed, chain.name)
    }

    /// Whether `leaf` is a CA certificate that is valid for a server, and signed directly by a root without
    /// name constraints. webpki refuses such a leaf before it looks at the chain. It has refused unknown
    /// critical extensions already.
    fn is_ca_signed_by_root(&self, leaf: &X509Certificate<'_>, now: UnixTime) -> bool {
        let is_usable =
            |certificate: &X509Certificate<'_>| certificate.is_ca() && check_use(certificate, now).is_ok();
        // The check of x509-parser is not used, because it accepts SHA-1.
        let has_signed = |root: &X509Certificate<'_>| {
            let key = &root.public_key().subject_public_key.data;
            let message = leaf.tbs_certificate.as_ref();
            let signature = &leaf.signature_value.data;
            let mut algorithms = ALGORITHMS.all.iter();
            algorithms.any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
        };
        let mut roots = self.all().flat_map(|root| parse_x509_certificate(root));
        is_usable(leaf)
            && roots.any(|(_, root)| {
                root.subject().as_raw() == leaf.issuer().as_raw()
                    && is_usable(&root)
                    && matches!(root.name_constraints(), Ok(None))
                    && has_signed(&root)
            })
    }
}

/// Checks that a certificate is valid at `now`, and that it may authenticate a server.
fn check_use(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match certificate.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.server_auth || usage.value.any => Ok(()),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    const NOW: u64 = 1 << 30;

    fn check(
        trusted: Option<&CertificateDer<'static>>,
        certificate: &CertificateDer<'_>,
        name: &'static str,
        now: u64,
    ) -> Result<(), Error> {
        Authorities::only(trusted.into_iter().cloned().collect()).verify(PresentedChain {
            certificate,
            intermediates: &[],
            name: &name.try_into().unwrap(),
            ocsp: &[],
            now: UnixTime::since_unix_epoch(Duration::from_secs(now)),
        })
    }

    fn params() -> CertificateParams {
        CertificateParams::new(["r.test".to_owned()]).unwrap()
    }

    #[test]
    fn a_certificate_is_accepted_if_it_or_its_ca_is_trusted_and_name_and_time_fit() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut ca = params();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.not_after = rcgen::date_time_ymd(2100, 1, 1);
        ca.distinguished_name.push(rcgen::DnType::CommonName, "ca");
        let own = ca.self_signed(&key).unwrap().der().clone();
        let signed = params().signed_by(
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            &Issuer::new(ca, key),
        );
        let signed = signed.unwrap().der().clone();
        for certificate in [&own, &signed] {
            assert_eq!(check(Some(&own), certificate, "r.test", NOW), Ok(()));
            assert!(check(Some(&own), certificate, "other.test", NOW).is_err());
            let untrusted = check(None, certificate, "r.test", NOW);
            assert_eq!(untrusted, Err(CertificateError::UnknownIssuer.into()));
        }
        let late = check(Some(&own), &own, "r.test", 1 << 33);
        assert_eq!(late, Err(CertificateError::Expired.into()));
    }

    /// Go's `Certificate.Verify` checks the key usage also of a certificate that is itself a root.
    #[test]
    fn a_trusted_certificate_serves_only_if_its_usage_allows_that() {
        for (usage, is_accepted) in [
            (ExtendedKeyUsagePurpose::ServerAuth, true),
            (ExtendedKeyUsagePurpose::Any, true),
            (ExtendedKeyUsagePurpose::ClientAuth, false),
        ] {
            let mut params = params();
            params.extended_key_usages = vec![usage];
            let own = params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
            assert_eq!(
                check(Some(own.der()), own.der(), "r.test", NOW).is_ok(),
                is_accepted
            );
        }
    }
}
