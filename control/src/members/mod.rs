//! Control plane membership: joining, leaving, and the leader's reconciliation of the Raft group with the
//! records (`record.rs`). [`plan::next`] decides each step.

pub(crate) mod deleted_nodes;
pub(crate) mod health;
pub mod identity;
mod keys;
mod nodes;
pub mod plan;
pub mod record;
mod requests;
mod tasks;
mod tokens;
pub mod version;
pub mod virtual_ip;

pub use health::BackupState;
pub use requests::{JoinAnswer, JoinRequest};
pub use skiff_api::members::MEMBERS_PATH;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Method;
use serde_json::Value;
use skiff_api::{
    Registry, Status,
    members::{Announcement, BoxStream, Certificate, Members, StreamKind},
};
use skiff_auth::User;
use skiff_store::Store;
use tokio::sync::{Notify, SetOnce, watch};

use crate::{
    peers::{DialError, Peers, TunnelLocations},
    pki::{self, Pki},
};

/// The reason of the cause in a refusal, by which a removed member recognises its removal.
pub(crate) const REMOVED_CAUSE: &str = "KeyRemoved";

/// This member's part in the membership.
pub struct Membership {
    store: Store,
    peers: Arc<Peers>,
    pki: Arc<Pki>,
    /// Settings that all members must have in common.
    fixed: Value,
    tunnels: TunnelLocations,
    registry: SetOnce<Registry>,
    /// Signals a local change to a record, so that the leader need not wait for its next check.
    changed: Notify,
    /// All members, as far as this member knows.
    known: watch::Sender<Vec<record::Record>>,
    /// Counts changes to the member data, including revocations.
    revocations: watch::Sender<u64>,
    /// Held while keys are adopted, so that no caller goes on while only some of them are in force.
    key_adoption: tokio::sync::Mutex<()>,
    health: health::Checks,
}

impl Membership {
    /// Creates the membership over an open store.
    pub fn new(store: Store, peers: Arc<Peers>, pki: Arc<Pki>, fixed: Value) -> Arc<Self> {
        Arc::new(Self {
            store,
            peers,
            pki,
            fixed,
            tunnels: TunnelLocations::default(),
            registry: SetOnce::new(),
            changed: Notify::new(),
            known: watch::Sender::default(),
            revocations: watch::Sender::new(0),
            key_adoption: tokio::sync::Mutex::default(),
            health: health::Checks::default(),
        })
    }

    /// Subscribes to the list of members, as far as this member knows them.
    pub fn known(&self) -> watch::Receiver<Vec<record::Record>> {
        self.known.subscribe()
    }

    /// Sets the registry, once the API server has created it. The leader publishes the servers' addresses
    /// through it.
    pub fn publish_through(&self, registry: Registry) {
        // There is only one registry, so a second call has nothing to change.
        let _ = self.registry.set(registry);
    }

    fn me(&self) -> u64 {
        self.peers.me()
    }
}

/// Returns the refusal of a certificate whose key was revoked.
pub(crate) fn removal_status() -> Status {
    let message = "the certificate is refused: its owner was removed from the cluster";
    Status::new(401, "Unauthorized", message).with_cause(REMOVED_CAUSE, "", "")
}

impl Members for Membership {
    fn member_of(&self, user: &User, key: &str) -> Option<u64> {
        let id = pki::member_of(user)?;
        // A member that has just joined or started does not have the records yet, but its peers come from the
        // list that it was given.
        let record = record::get(&self.store, id).map(|stored| stored.record);
        let record = record.or_else(|| self.peers.record(id))?;
        (record.key == key).then_some(id)
    }

    fn refused(&self, certificate: &Certificate) -> Option<Status> {
        let Certificate { key, issuer, .. } = certificate;
        if !key.is_empty() && record::is_removed(&self.store, key) {
            return Some(removal_status());
        }
        let is_past = self.pki.has_dropped(issuer);
        let message = "the certificate is refused: the cluster's keys were rotated";
        is_past.then(|| Status::new(401, "Unauthorized", message))
    }

    fn admit_node<'a>(
        &'a self,
        certificate: &'a Certificate,
        is_connected: BoxFuture<'a, bool>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            match &certificate.node {
                // A certificate of a dropped CA is refused anyway, and must not register a name.
                Some(node) if !self.pki.has_dropped(&certificate.issuer) => {
                    nodes::admit(&self.store, &certificate.key, node, is_connected).await
                }
                _ => Ok(()),
            }
        })
    }

    fn may_renew<'a>(&'a self, certificate: &'a Certificate) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            match &certificate.node {
                Some(node) if !self.pki.has_dropped(&certificate.issuer) => {
                    nodes::may_renew(&self.store, &certificate.key, node).await
                }
                _ => Err(Status::unauthorized()),
            }
        })
    }

    fn is_superseded(&self, certificate: &Certificate) -> bool {
        let node = certificate.node.as_ref();
        node.is_some_and(|node| nodes::is_superseded(&self.store, &certificate.key, node))
    }

    fn register_node<'a>(&'a self, node: &'a str, key: &'a str) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move { nodes::register(&self.store, node, key).await })
    }

    fn revocations(&self) -> watch::Receiver<u64> {
        self.revocations.subscribe()
    }

    fn runtime(&self) -> &tokio::runtime::Handle {
        self.peers.runtime()
    }

    fn accept(&self, member: u64, kind: StreamKind, announced: &Announcement, stream: BoxStream) {
        self.peers.accept(member, kind, announced, stream);
    }

    fn answer<'a>(
        &'a self,
        method: &'a Method,
        path: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(self.request(method, path, body))
    }

    fn id(&self) -> u64 {
        self.me()
    }

    fn post<'a>(&'a self, member: u64, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(async move {
            let answer = self.peers.ask(member, Method::POST, path, body).await;
            answer.map_err(|error| match error {
                DialError::Refused { code, message } => Status::new(code, "", message),
                other => Status::unavailable(skiff_support::chain(&other)),
            })
        })
    }

    fn open<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Option<BoxStream>> {
        Box::pin(async move { self.tunnels.open(&self.peers, node).await })
    }

    fn open_leader<'a>(&'a self, query: &'a str) -> BoxFuture<'a, Option<BoxStream>> {
        Box::pin(async move {
            let leader = self.store.leadership().borrow().leader;
            let leader = leader.filter(|id| *id != self.me())?;
            let opened = self.peers.open_client(leader, query).await;
            opened
                .inspect_err(|error| tracing::debug!(leader, %error, "cannot relay a read"))
                .ok()
        })
    }
}
