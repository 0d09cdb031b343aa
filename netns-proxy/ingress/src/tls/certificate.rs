//! Certificates with their keys, and trust anchors.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use rustls::{
    RootCertStore,
    crypto::ring,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject as _},
    },
    sign::CertifiedKey,
};

use super::public_key::PublicKey;

/// A certificate chain with its private key.
#[derive(Clone)]
pub struct Certificate(pub(super) Arc<CertifiedKey>);

/// Why a chain and key cannot be served. Messages never quote the input, which is secret.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The chain is empty or not PEM.
    #[error("no valid PEM certificate found")]
    NoCertificate,
    /// The key is missing, encrypted or not PEM.
    #[error("no valid unencrypted PEM private key found")]
    NoKey,
    /// The key is corrupt, or of a type or size that is not supported.
    #[error("unsupported private key; use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")]
    UnsupportedKey,
    /// The key belongs to another certificate.
    #[error("the private key does not match the first certificate")]
    KeyMismatch,
    /// The first certificate cannot be parsed.
    #[error("the first certificate is not a valid X.509 certificate")]
    Malformed(#[source] rustls::Error),
}

impl Certificate {
    /// Parses a PEM chain, leaf first, and its PEM key in PKCS #8, PKCS #1 or SEC1 form.
    ///
    /// # Errors
    /// If either is unusable, or they do not belong together. The version, expiry and issuer are left to
    /// clients.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, CertificateError> {
        let chain = parse_chain(chain)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| CertificateError::NoKey)?;
        let key = ring::sign::any_supported_type(&key).map_err(|_| CertificateError::UnsupportedKey)?;
        let public = PublicKey::from_certificate(&chain[0]).map_err(CertificateError::Malformed)?;
        if key.public_key().as_deref() != Some(public.der) {
            return Err(CertificateError::KeyMismatch);
        }
        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }

    /// Returns the first certificate of the chain, in DER.
    pub fn leaf(&self) -> &[u8] {
        self.0.cert.first().map_or(&[], |leaf| leaf)
    }

    /// Generates a certificate that is valid for no host.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub fn self_signed() -> io::Result<Self> {
        let generate = || {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            let mut params = rcgen::CertificateParams::new(["ingress.invalid".to_owned()])?;
            let subject = &mut params.distinguished_name;
            subject.push(rcgen::DnType::CommonName, "skiff Ingress fallback certificate");
            Ok::<_, rcgen::Error>((params.self_signed(&key)?.pem(), key.serialize_pem()))
        };
        let (chain, key) = generate().map_err(io::Error::other)?;
        Self::from_pem(chain.as_bytes(), key.as_bytes()).map_err(io::Error::other)
    }
}

/// Compares chains; the key follows from the leaf.
impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.cert == other.0.cert
    }
}

impl Eq for Certificate {}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificate").finish_non_exhaustive()
    }
}

fn parse_chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let chain: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(pem).collect();
    chain
        .ok()
        .filter(|chain| !chain.is_empty())
        .ok_or(CertificateError::NoCertificate)
}

/// Trusted certificate authorities. The default trusts none.
#[derive(Clone, Debug)]
pub struct Roots {
    pub(super) store: Arc<RootCertStore>,
    /// The certificates that were given. A peer may present one of them as its own.
    pub(super) given: Arc<[CertificateDer<'static>]>,
}

impl Default for Roots {
    fn default() -> Self {
        Self {
            store: Arc::new(RootCertStore::empty()),
            given: Arc::default(),
        }
    }
}

impl Roots {
    /// Parses a PEM bundle.
    ///
    /// # Errors
    /// If it is empty, or a certificate is malformed.
    pub fn from_pem(bundle: &[u8]) -> Result<Self, CertificateError> {
        let given = parse_chain(bundle)?;
        let mut store = RootCertStore::empty();
        for certificate in &given {
            store
                .add(certificate.clone())
                .map_err(CertificateError::Malformed)?;
        }
        Ok(Self {
            store: Arc::new(store),
            given: given.into(),
        })
    }

    /// Returns the authorities of the host. The first call reads them from disk.
    pub fn system() -> Self {
        static STORE: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(skiff_socket::tls::host_roots());
            Arc::new(store)
        });
        Self {
            store: Arc::clone(&STORE),
            given: Arc::default(),
        }
    }
}

impl PartialEq for Roots {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.store, &other.store)
            || self.given == other.given && self.store.roots == other.store.roots
    }
}
