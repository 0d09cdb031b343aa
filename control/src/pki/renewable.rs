//! A certificate that is replaced in process before it expires.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::RwLock;
use rustls::{
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};

use super::{BACKDATE, Identity, PkiError, Stage};

/// The longest time between expiry checks. Clocks jump and machines sleep for weeks, and every peer refuses
/// an expired certificate until the next check, so checks are frequent; they cost nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The current certificate and its expiry. It is replaced in the last third of its life, and when another CA
/// signs.
#[derive(Debug)]
pub(super) struct RenewableCertificate {
    current: RwLock<CurrentCertificate>,
    lifetime: Duration,
}

#[derive(Debug)]
struct CurrentCertificate {
    key: Arc<CertifiedKey>,
    ends: SystemTime,
    /// The rotation stage of the keys when the certificate was issued.
    stage: Stage,
}

impl RenewableCertificate {
    pub(super) fn new(key: CertifiedKey, lifetime: Duration, now: SystemTime, stage: Stage) -> Self {
        Self {
            current: RwLock::new(CurrentCertificate {
                key: Arc::new(key),
                ends: now + lifetime,
                stage,
            }),
            lifetime,
        }
    }

    pub(super) fn get(&self) -> Arc<CertifiedKey> {
        self.current.read().key.clone()
    }

    /// Returns the end of the certificate's validity, in seconds since the epoch.
    pub(super) fn expiry(&self) -> Result<i64, PkiError> {
        let key = self.get();
        let der = key.end_entity_cert().map_err(PkiError::Tls)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(der)
            .map_err(|error| PkiError::Tls(rustls::Error::General(error.to_string())))?;
        Ok(certificate.validity().not_after.timestamp())
    }

    /// Makes the next check replace the certificate.
    pub(super) fn make_due(&self) {
        self.current.write().ends = SystemTime::UNIX_EPOCH;
    }

    /// Replaces the certificate when less than a third of its life is left, when the clock was set back to
    /// before or near its start, or when the keys have changed. Returns the time until the next check.
    pub(super) fn renew_if_due(
        &self,
        now: SystemTime,
        stage: Stage,
        issue: impl FnOnce() -> Result<CertifiedKey, PkiError>,
    ) -> Result<Duration, PkiError> {
        let (ends, issued_at) = {
            let current = self.current.read();
            (current.ends, current.stage)
        };
        let left = ends.duration_since(now).unwrap_or_default();
        if left < self.lifetime / 3 || left > self.lifetime + BACKDATE / 2 || issued_at != stage {
            *self.current.write() = CurrentCertificate {
                key: Arc::new(issue()?),
                ends: now + self.lifetime,
                stage,
            };
        }
        Ok((self.lifetime / 30).min(CHECK_INTERVAL))
    }
}

/// Converts a key and its chain for rustls.
pub(super) fn certified(identity: &Identity) -> Result<CertifiedKey, PkiError> {
    let broken = |e: rustls::pki_types::pem::Error| PkiError::Tls(rustls::Error::General(e.to_string()));
    let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes());
    let chain = chain.collect::<Result<Vec<_>, _>>().map_err(broken)?;
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).map_err(broken)?;
    let key = ring::sign::any_supported_type(&key).map_err(PkiError::Tls)?;
    Ok(CertifiedKey::new(chain, key))
}
