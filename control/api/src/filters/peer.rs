//! The client of a connection, as its TLS certificate shows it.

use std::{net::SocketAddr, sync::Arc};

use rustls::pki_types::CertificateDer;
use skiff_auth::User;

use crate::{app::App, members::Certificate, status::Status};

/// The client of a connection.
pub(crate) struct Peer {
    /// Where it is.
    pub(crate) address: SocketAddr,
    /// The user of its certificate, if it has one. A certificate that verified but names nobody is no identity, and no
    /// reason to treat its owner as anonymous.
    pub(super) user: Result<Option<Arc<User>>, Status>,
    /// The key and issuer of its certificate.
    pub(super) certificate: Certificate,
}

impl Peer {
    /// The key and issuer of its certificate.
    pub(crate) fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Its id, if it is a member.
    pub(crate) fn member(&self, app: &App) -> Option<u64> {
        let user = self.user.as_ref().ok()?.as_ref()?;
        app.members.as_ref()?.member_of(user, &self.certificate.key)
    }

    pub(crate) fn of(certificate: Option<&CertificateDer<'_>>, address: SocketAddr) -> Self {
        let Some(leaf) = certificate else {
            return Self {
                address,
                user: Ok(None),
                certificate: Certificate::default(),
            };
        };
        let user = skiff_auth::authn::from_certificate(leaf);
        Self {
            address,
            user: user.map(|user| Some(Arc::new(user))).map_err(|error| {
                tracing::debug!(%address, %error, "client certificate without a user");
                Status::unauthorized()
            }),
            certificate: Certificate {
                key: skiff_auth::authn::key_hash(leaf).unwrap_or_default(),
                issuer: skiff_auth::authn::issuer_key(leaf).unwrap_or_default(),
            },
        }
    }
}
