//! TLS between members: a certificate for the member's own key, renewed in process, and TLS 1.3 only.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::RwLock;
use rcgen::KeyPair;
use rustls::{ClientConfig, SignatureScheme, client::ResolvesClientCert, sign::CertifiedKey};
use skiff_auth::User;

use super::{
    Identity, Pki, PkiError, SERVER_LIFETIME, client_params,
    renewable::{RenewableCertificate, certified},
    serving::roots,
};

/// The user group of members.
const GROUP: &str = "skiff:members";
const USER: &str = "skiff:member:";

/// Returns the name in a member's serving certificate, by which the others verify that they reached this
/// member.
pub fn member_name(id: u64) -> String {
    format!("member-{id}.skiff")
}

/// Whether `name` has the form of [`member_name`].
pub(crate) fn is_member_name(name: &str) -> bool {
    name.starts_with("member-") && name.ends_with(".skiff")
}

/// The id that a user claims as a member.
pub fn member_of(user: &User) -> Option<u64> {
    if !user.is_in(GROUP) {
        return None;
    }
    user.name.strip_prefix(USER)?.parse().ok()
}

impl Pki {
    fn issue_member(&self, id: u64, now: SystemTime) -> Result<Identity, PkiError> {
        let subject = format!("{USER}{id}");
        let failed = super::issuing(&subject);
        let key = KeyPair::from_pem(&self.member_key_pem).map_err(failed)?;
        let params = client_params(&subject, &[GROUP], SERVER_LIFETIME, now);
        let keyring = self.keyring();
        let certificate = params.signed_by(&key, &keyring.issuer).map_err(failed)?;
        Ok(Identity {
            certificate_pem: keyring.with_cross(&certificate.pem()),
            key_pem: self.member_key_pem.clone(),
        })
    }
}

#[derive(Debug)]
struct ClientCertResolver(RenewableCertificate);

impl ResolvesClientCert for ClientCertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The TLS of connections to other members.
#[derive(Debug)]
pub struct Tls {
    id: u64,
    holder: Arc<ClientCertResolver>,
    client: RwLock<Arc<ClientConfig>>,
}

impl Tls {
    /// Issues the first certificate.
    ///
    /// # Errors
    /// `Certificate`, `Tls`.
    pub fn start(pki: &Pki, id: u64, now: SystemTime) -> Result<Self, PkiError> {
        let first = certified(&pki.issue_member(id, now)?)?;
        let holder = Arc::new(ClientCertResolver(RenewableCertificate::new(
            first,
            SERVER_LIFETIME,
            now,
            pki.stage(),
        )));
        Ok(Self {
            id,
            client: RwLock::new(client(pki, holder.clone())?),
            holder,
        })
    }

    /// Returns the client configuration.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.client.read().clone()
    }

    /// Returns the end of the certificate's validity, in seconds since the epoch.
    pub(crate) fn expiry(&self) -> Result<i64, PkiError> {
        self.holder.0.expiry()
    }

    /// See [`super::ServingCertificate::renew_if_due`].
    ///
    /// # Errors
    /// `Certificate`; the old one stays.
    pub fn renew_if_due(&self, pki: &Pki, now: SystemTime) -> Result<Duration, PkiError> {
        let stage = pki.stage();
        self.holder.0.renew_if_due(now, stage, || {
            *self.client.write() = client(pki, self.holder.clone())?;
            certified(&pki.issue_member(self.id, now)?)
        })
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "members speak only TLS 1.3, with the cluster's own keys"
)]
fn client(pki: &Pki, holder: Arc<ClientCertResolver>) -> Result<Arc<ClientConfig>, PkiError> {
    let config = ClientConfig::builder_with_provider(Arc::new(skiff_socket::tls::ring_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(PkiError::Tls)?
        .with_root_certificates(roots(pki)?)
        .with_client_cert_resolver(holder);
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_key_when_its_certificate_is_renewed() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let now = SystemTime::now();
        let tls = Tls::start(&pki, 7, now).unwrap();
        let leaf = || tls.holder.0.get().cert[0].to_vec();
        let first = leaf();
        tls.renew_if_due(&pki, now + SERVER_LIFETIME / 2).unwrap();
        assert_eq!(leaf(), first);
        tls.renew_if_due(&pki, now + SERVER_LIFETIME).unwrap();
        assert_ne!(leaf(), first);
        for der in [first, leaf()] {
            assert_eq!(
                skiff_auth::authn::key_hash(&der),
                Some(pki.member_key_hash().unwrap())
            );
            let user = skiff_auth::authn::from_certificate(&der).unwrap();
            assert_eq!(member_of(&user), Some(7));
        }
    }

    #[test]
    fn nobody_is_a_member_by_name_alone() {
        let user = User::authenticated("skiff:member:7", &[]);
        assert_eq!(member_of(&user), None);
    }
}
