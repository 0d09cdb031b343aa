//! The server's TLS: a certificate that is replaced in process before it expires, and client certificates of
//! our CA.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::RwLock;
use rustls::{
    DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
    server::{
        ClientHello, ResolvesServerCert, ServerSessionMemoryCache, StoresServerSessions,
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use skiff_auth::authn::{self, NodeCertificate, Origin};

use super::{
    Pki, PkiError, SERVER_LIFETIME,
    renewable::{RenewableCertificate, certified},
};

/// The minimum TLS version for clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinTls {
    /// For clients that support nothing newer.
    V1_2,
    /// The default.
    #[default]
    V1_3,
}

impl MinTls {
    pub(crate) fn versions(self) -> &'static [&'static SupportedProtocolVersion] {
        static ALL: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];
        match self {
            Self::V1_2 => &ALL,
            Self::V1_3 => &ALL[..1],
        }
    }
}

/// The serving certificate, replaceable while connections are accepted.
#[derive(Debug)]
pub struct ServingCertificate {
    current: RenewableCertificate,
    names: RwLock<Vec<String>>,
    clients: Arc<ClientVerifier>,
}

impl ServingCertificate {
    /// Issues the first certificate for `names`, and builds the TLS configuration that serves it: h2 and
    /// HTTP/1.1, with client certificates of our CA accepted but not required (there are tokens and anonymous
    /// requests).
    ///
    /// # Errors
    /// `Certificate`, `Tls`.
    pub fn start(
        pki: &Pki,
        names: Vec<String>,
        min: MinTls,
        now: SystemTime,
    ) -> Result<(Arc<Self>, Arc<ServerConfig>), PkiError> {
        let clients = Arc::new(ClientVerifier::new(pki)?);
        let first = certified(&pki.issue_server(&names, now)?)?;
        let serving = Arc::new(Self {
            current: RenewableCertificate::new(first, SERVER_LIFETIME, now, pki.stage()),
            names: RwLock::new(names),
            clients: clients.clone(),
        });
        let mut config = ServerConfig::builder_with_provider(Arc::new(skiff_socket::tls::ring_provider()))
            .with_protocol_versions(min.versions())
            .map_err(PkiError::Tls)?
            .with_client_cert_verifier(clients.clone())
            .with_cert_resolver(serving.clone());
        config.session_storage = clients;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok((serving, Arc::new(config)))
    }

    /// Returns the end of the certificate's validity, in seconds since the epoch.
    pub(crate) fn expiry(&self) -> Result<i64, PkiError> {
        self.current.expiry()
    }

    /// Sets the names of the certificate. If they have changed, the next [`Self::renew_if_due`] replaces it.
    pub fn set_names(&self, names: Vec<String>) {
        if *self.names.read() != names {
            *self.names.write() = names;
            self.current.make_due();
        }
    }

    /// Replaces the certificate when less than a third of its life is left, or the cluster's keys have
    /// changed. Returns the time until the next check.
    ///
    /// # Errors
    /// `Certificate`; the old one stays.
    pub fn renew_if_due(&self, pki: &Pki, now: SystemTime) -> Result<Duration, PkiError> {
        self.current.renew_if_due(now, pki.stage(), || {
            self.clients.renew(pki)?;
            certified(&pki.issue_server(&self.names.read(), now)?)
        })
    }
}

impl ResolvesServerCert for ServingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.get())
    }
}

/// Verifies client certificates against the currently trusted CAs.
#[derive(Debug)]
struct ClientVerifier(RwLock<TrustedCas>);

#[derive(Debug)]
struct TrustedCas {
    verifier: Arc<dyn ClientCertVerifier>,
    /// A resumed session is not verified again, so the session cache is replaced together with the CAs.
    sessions: Arc<dyn StoresServerSessions>,
}

/// The size of the session cache.
const SESSIONS: usize = 256;

impl ClientVerifier {
    fn new(pki: &Pki) -> Result<Self, PkiError> {
        Ok(Self(RwLock::new(TrustedCas::new(pki)?)))
    }

    fn renew(&self, pki: &Pki) -> Result<(), PkiError> {
        *self.0.write() = TrustedCas::new(pki)?;
        Ok(())
    }

    fn verifier(&self) -> Arc<dyn ClientCertVerifier> {
        self.0.read().verifier.clone()
    }

    fn sessions(&self) -> Arc<dyn StoresServerSessions> {
        self.0.read().sessions.clone()
    }
}

impl TrustedCas {
    fn new(pki: &Pki) -> Result<Self, PkiError> {
        let provider = Arc::new(skiff_socket::tls::ring_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots(pki)?.into(), provider)
            .allow_unauthenticated()
            .build()
            .map_err(|e| PkiError::Tls(rustls::Error::General(e.to_string())))?;
        Ok(Self {
            verifier,
            sessions: ServerSessionMemoryCache::new(SESSIONS),
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    /// Sends no hints: a client with a certificate of the next CA would not offer it to a server that hints
    /// at the current one.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // An agent's certificate is verified as of its nearest valid second, so that the handshake proves
        // possession of the key. The API server checks the dates again, and allows one that is expired or
        // postdated only to renew.
        let time = nearest_valid_time(certificate, now).unwrap_or(now);
        self.verifier()
            .verify_client_cert(certificate, intermediates, time)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier()
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier()
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier().supported_verify_schemes()
    }
}

impl StoresServerSessions for ClientVerifier {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.sessions().put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.sessions().get(key)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.sessions().take(key)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

/// Clamps `now` to the validity of a certificate that claims to be an agent's; `None` for any other.
fn nearest_valid_time(der: &[u8], now: UnixTime) -> Option<UnixTime> {
    let node = NodeCertificate::parse(&authn::from_certificate(der).ok()?, der)?;
    let seconds = now
        .as_secs()
        .cast_signed()
        .max(authn::not_before(der)?)
        .min(authn::not_after(der)?);
    let time = Duration::from_secs(seconds.try_into().ok()?);
    (node.origin != Origin::External).then_some(UnixTime::since_unix_epoch(time))
}

/// Returns the trusted CAs as a rustls root store.
pub(super) fn roots(pki: &Pki) -> Result<RootCertStore, PkiError> {
    let mut roots = RootCertStore::empty();
    for ca in CertificateDer::pem_slice_iter(pki.ca_pem().as_bytes()) {
        let ca = ca.map_err(|error| super::keyring::unusable(&pki.dir().join("ca.crt"), error))?;
        roots.add(ca).map_err(PkiError::Tls)?;
    }
    Ok(roots)
}

#[cfg(test)]
impl ServingCertificate {
    pub(super) fn leaf(&self) -> Vec<u8> {
        self.current.get().cert[0].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_is_replaced_in_its_last_third_only() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let (serving, _) = ServingCertificate::start(
            &pki,
            vec!["localhost".into()],
            MinTls::default(),
            SystemTime::now(),
        )
        .unwrap();
        let certificate = ServingCertificate::leaf;
        let first = certificate(&serving);
        serving
            .renew_if_due(&pki, SystemTime::now() + SERVER_LIFETIME / 2)
            .unwrap();
        assert_eq!(certificate(&serving), first);
        serving
            .renew_if_due(&pki, SystemTime::now() + SERVER_LIFETIME * 4 / 5)
            .unwrap();
        assert_ne!(certificate(&serving), first);
        let second = certificate(&serving);
        let two_years = SystemTime::now() + Duration::from_secs(2 * 365 * 24 * 3600);
        serving.renew_if_due(&pki, two_years).unwrap();
        assert_ne!(certificate(&serving), second);
    }

    #[test]
    fn new_names_replace_the_old_ones_at_the_next_check() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let now = SystemTime::now();
        let (serving, _) =
            ServingCertificate::start(&pki, vec!["old.test".into()], MinTls::default(), now).unwrap();
        serving.set_names(vec!["new.test".into()]);
        serving.renew_if_due(&pki, now).unwrap();
        let leaf = serving.leaf();
        let text = String::from_utf8_lossy(&leaf);
        assert!(text.contains("new.test") && !text.contains("old.test"));
        serving.set_names(vec!["new.test".into()]);
        serving.renew_if_due(&pki, now).unwrap();
        assert_eq!(serving.leaf(), leaf, "the same names keep the certificate");
    }

    #[test]
    fn a_clock_that_is_set_back_finds_certificates_that_have_begun() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let begun = SystemTime::now();
        let (serving, _) =
            ServingCertificate::start(&pki, vec!["localhost".into()], MinTls::default(), begun).unwrap();
        let ca = pem::parse(pki.ca_pem()).unwrap().into_contents();
        let mut now = begun;
        for hours in [1, 10, 13, 30, 24 * 9, 24 * 300] {
            now -= Duration::from_secs(hours * 3600);
            serving.renew_if_due(&pki, now).unwrap();
            for der in [&ServingCertificate::leaf(&serving), &ca] {
                let (_, certificate) = x509_parser::parse_x509_certificate(der).unwrap();
                let seconds = now.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
                let now = x509_parser::time::ASN1Time::from_timestamp(seconds as i64).unwrap();
                assert!(certificate.validity().is_valid_at(now), "{hours} h back");
            }
        }
    }

    #[test]
    fn only_our_agents_pass_the_handshake_with_an_expired_or_postdated_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let [ours, theirs] = ["ours", "theirs"].map(|name| Pki::open(&dir.path().join(name)).unwrap());
        let verifier = ClientVerifier::new(&ours).unwrap();
        let passes = |pki: &Pki, name: &str, group: &str, days: i64| {
            let pem = pki.issue_client(name, &[group]).unwrap().certificate_pem;
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            let seconds = UnixTime::now().as_secs().saturating_add_signed(days * 24 * 3600);
            let then = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            verifier.verify_client_cert(&der, &[], then).is_ok()
        };
        assert!(passes(&ours, "system:node:n", "system:nodes", 1000));
        assert!(passes(&ours, "system:node:n", "system:nodes", -2));
        assert!(!passes(&theirs, "system:node:n", "system:nodes", -2));
        assert!(!passes(&ours, "admin", "system:masters", -2));
        assert!(!passes(&theirs, "system:node:n", "system:nodes", 1000));
        assert!(passes(&ours, "admin", "system:masters", 0));
        assert!(!passes(&ours, "admin", "system:masters", 100));
    }
}
