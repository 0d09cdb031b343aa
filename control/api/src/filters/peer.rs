//! The client of a connection, as its TLS certificate shows it.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use rustls::pki_types::CertificateDer;
use skiff_auth::{User, authn::NodeCertificate};
use tokio::sync::SetOnce;

use crate::{
    app::App,
    handlers::{health, join},
    members::Certificate,
    request::RequestInfo,
    status::Status,
    storage::meta,
};

/// The client of a connection.
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// The client's identity for the leader, if its reads may be relayed there. It is `None` for a client
    /// that another member has relayed, so that no read can circle.
    pub(crate) relay_as: Option<super::leader::Client>,
    /// The user of the client's certificate, if there is one. A verified certificate without a name is an
    /// error, and does not fall back to anonymous.
    user: Result<Option<Arc<User>>, Status>,
    /// The key and issuer of its certificate.
    pub(super) certificate: Certificate,
    /// The start of the certificate's validity, if that was still to come at the handshake. Until then the
    /// certificate serves only to renew itself. Each request compares the time again, because the wrong clock
    /// may be ours.
    postdated_to: Option<i64>,
    /// The count of revocations at which a node's key was last found to hold its name.
    admitted_at: AtomicU64,
    /// Set by the first request that passes [`Self::check`].
    is_admitted: SetOnce<()>,
    /// Set once the connection has switched protocols.
    pub(crate) is_upgraded: AtomicBool,
}

/// The initial value of `admitted_at`. No count of revocations is this high.
const NEVER: u64 = u64::MAX;

impl Peer {
    /// Returns the user that the certificate authenticates for this request, if any.
    pub(super) async fn user_for(&self, app: &App, info: &RequestInfo) -> Result<Option<Arc<User>>, Status> {
        let user = self.user.clone()?;
        let is_postdated = self.postdated_to.is_some_and(|start| start > meta::now());
        if !self.certificate.is_expired && !is_postdated {
            self.check(app).await?;
            return Ok(user);
        }
        // An agent must find a healthy server before it can renew, and does that as an anonymous client. A
        // postdated certificate fails the probe, because an agent with the right time would never renew it,
        // and must use another server.
        if health::is_health(&info.path) && !is_postdated {
            return Ok(None);
        }
        // The right to renew is checked for every path, so that a displaced machine learns to stop its pods.
        let members = app.members.as_ref().ok_or_else(Status::unauthorized)?;
        members.may_renew(&self.certificate).await?;
        if !join::is_renewal(info) {
            let why = if is_postdated {
                "the certificate is not valid yet"
            } else {
                "the certificate has expired"
            };
            return Err(Status::new(401, "Unauthorized", why));
        }
        Ok(user)
    }

    /// Refuses a certificate that is revoked, or whose key does not hold its node name. The registration is
    /// read once per connection, and again after each revocation or join.
    async fn check(&self, app: &App) -> Result<(), Status> {
        let (Some(members), false) = (&app.members, self.certificate.key.is_empty()) else {
            return Ok(());
        };
        let refusal = members.refused(&self.certificate);
        if let Some(node) = &self.certificate.node {
            let count = *members.revocations().borrow();
            // The registration of a revoked node is read too, because that node must learn that it has a
            // successor.
            if refusal.is_some() || self.admitted_at.load(Ordering::Relaxed) != count {
                let is_connected = Box::pin(async { app.dialer.node(&node.name).await.is_ok() });
                members.admit_node(&self.certificate, is_connected).await?;
                self.admitted_at.store(count, Ordering::Relaxed);
            }
        }
        if let Some(status) = refusal {
            return Err(status);
        }
        if !self.is_admitted.initialized() {
            let _ = self.is_admitted.set(());
        }
        Ok(())
    }

    /// Resolves when the connection must be closed. A connection that was never admitted stays open, so that
    /// its client is told why.
    pub(crate) async fn revoked(&self, app: &App) {
        self.is_admitted.wait().await;
        app.revoked(&self.certificate).await;
    }

    /// Whether the client has a node's certificate.
    pub(crate) fn is_node(&self) -> bool {
        self.certificate.node.is_some()
    }

    /// Returns the client's member ID, if it is a member.
    pub(crate) fn member(&self, app: &App) -> Option<u64> {
        let user = self.user.as_ref().ok()?.as_ref()?;
        app.members.as_ref()?.member_of(user, &self.certificate.key)
    }

    pub(crate) fn new(certificate: Option<&CertificateDer<'_>>, address: SocketAddr) -> Self {
        let anonymous = Self {
            address,
            relay_as: None,
            user: Ok(None),
            certificate: Certificate::default(),
            postdated_to: None,
            admitted_at: AtomicU64::new(NEVER),
            is_admitted: SetOnce::new(),
            is_upgraded: AtomicBool::new(false),
        };
        let Some(leaf) = certificate else { return anonymous };
        let user = skiff_auth::authn::from_certificate(leaf);
        let node = user
            .as_ref()
            .ok()
            .and_then(|user| NodeCertificate::parse(user, leaf));
        Self {
            user: user.map(|user| Some(Arc::new(user))).map_err(|error| {
                tracing::debug!(%address, %error, "client certificate without a user");
                Status::unauthorized()
            }),
            // A certificate that does not parse has no user either, so its requests get 401.
            certificate: Certificate {
                key: skiff_auth::authn::key_hash(leaf).unwrap_or_default(),
                issuer: skiff_auth::authn::issuer_key(leaf).unwrap_or_default(),
                node: node.map(Arc::new),
                is_expired: skiff_auth::authn::not_after(leaf).is_none_or(|end| end < meta::now()),
            },
            postdated_to: skiff_auth::authn::not_before(leaf).filter(|start| *start > meta::now()),
            ..anonymous
        }
    }
}
