//! One machine per node: a name is registered for one key, and the registration outlives the Node.
//!
//! ```text
//! join ──────────────────────────────────────► registration ──► every server closes the connections of other keys
//! first request of a connection ─► plan::decide ─┘          └─► 401 NodeDisplaced ─► that machine stops its pods
//! ```
//! A server refuses or displaces a key only after a read barrier, so a stale follower never does.
//!
//! A join writes the registration. Other keys are judged at their first request:
//!
//! - An agent's key is registered if the name has no registration, as after an upgrade or a restore.
//! - Between two joins, of which the registration lacks one, the later certificate wins, and the other key is
//!   displaced. If the Node contradicts the dates, the key is refused without being displaced.
//! - A new key of the node beside a server is refused until the Node is deleted, unless that Node's key is
//!   revoked or its server was removed or restored elsewhere. It then takes the name, or is displaced if the
//!   holder is still connected.
//! - A key from a CertificateSigningRequest or an administrator registers nothing, and works as in Kubernetes
//!   unless an agent holds the name.
//!
//! An expired certificate is renewed, however long ago it expired, if its key still holds the name.

mod plan;
mod record;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use jiff::Timestamp;
use skiff_api::{
    Status,
    members::{NODE_DISPLACED, name_is_taken},
};
use skiff_auth::authn::{NodeCertificate, Origin};
use skiff_store::{Error, Store};

use self::{
    plan::{Claimant, NameDecision},
    record::NodeEntries,
};
use super::{
    Membership,
    record::{is_removed, refuse},
};

/// How long a request waits for its key to be recorded. Even without a quorum, nodes must read cached data
/// and keep their tunnels.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
const SWEEP_RETRY: Duration = Duration::from_secs(5);

/// Checks a node's key against the registration of its name, and registers the key if it is entitled to the
/// name.
pub(super) async fn admit(
    store: &Store,
    key: &str,
    certificate: &NodeCertificate,
    is_connected: BoxFuture<'_, bool>,
) -> Result<(), Status> {
    let node = certificate.name.as_str();
    let is_connected = futures::FutureExt::shared(is_connected);
    let mut is_current = false;
    loop {
        let name = NodeEntries::read(store, node);
        let known = name.known();
        let claimant = Claimant {
            key,
            certificate,
            is_revoked: is_removed(store, key),
        };
        // In the usual case the key holds the name, and the Node need not be parsed.
        let is_holder = known.as_ref().is_some_and(|known| known.key == key);
        let facts = if is_holder { None } else { name.node() };
        let decision = plan::decide(claimant, known.as_ref(), facts.as_ref());
        let mut registration = known.unwrap_or_default();
        let written = match decision {
            NameDecision::Accept => return Ok(()),
            NameDecision::Bind => {
                registration.give_to(key, certificate.issued);
                match tokio::time::timeout(BIND_TIMEOUT, name.put(&registration)).await {
                    Ok(Err(error @ Error::Conflict { .. })) => Err(error),
                    // If the write fails or times out, the next connection tries again.
                    _ => return Ok(()),
                }
            }
            _ if !is_current => Ok(()),
            NameDecision::Displaced => return Err(displaced(node)),
            NameDecision::Undecided => return Err(undecided(node)),
            NameDecision::Replace | NameDecision::ReplaceUnlessConnected | NameDecision::Lose => {
                let loses = decision == NameDecision::Lose
                    || (decision == NameDecision::ReplaceUnlessConnected && is_connected.clone().await);
                if loses {
                    registration.displace(key);
                    name.put(&registration).await
                } else {
                    registration.give_to(key, certificate.issued);
                    let written = name.transfer(&registration).await;
                    written
                        .inspect(|()| tracing::info!(node, key, "a newer key has taken over a node's name"))
                }
            }
        };
        match written {
            Ok(()) | Err(Error::Conflict { .. }) => store.read_barrier().await?,
            Err(error) => return Err(error.into()),
        };
        is_current = true;
    }
}

/// Checks that the key of an expired certificate holds its node's name. Unlike in [`admit`], the key never
/// gains a name.
pub(super) async fn may_renew(store: &Store, key: &str, certificate: &NodeCertificate) -> Result<(), Status> {
    store.read_barrier().await?;
    let name = NodeEntries::read(store, &certificate.name);
    let known = name.known().unwrap_or_default();
    if known.has_displaced(key) {
        return Err(displaced(&certificate.name));
    }
    // A successor that joined under an earlier release shows only in the Node.
    let on_node = name.node().and_then(|node| node.key);
    let is_holder = known.key == key && on_node.is_none_or(|on_node| on_node == key);
    let why = if is_removed(store, key) {
        "its key was revoked; remove node.kubeconfig from the data directory, and join with a token"
    } else if !is_holder || certificate.origin == Origin::External {
        "its key is not registered for this node; join again with a token"
    } else {
        return Ok(());
    };
    Err(Status::new(
        401,
        "Unauthorized",
        format!("the certificate has expired, and {why}"),
    ))
}

/// Whether the name of a certificate that was admitted is now registered for another key, as applied here.
pub(super) fn is_superseded(store: &Store, key: &str, certificate: &NodeCertificate) -> bool {
    let stored = NodeEntries::read(store, &certificate.name).stored();
    stored.is_some_and(|stored| !stored.admits(key, certificate.origin))
}

/// Registers the key of a machine that has presented a join token.
pub(super) async fn register(store: &Store, node: &str, key: &str) -> Result<(), Status> {
    loop {
        store.read_barrier().await?;
        let name = NodeEntries::read(store, node);
        let mut registration = name.known().unwrap_or_default();
        if registration.has_displaced(key) {
            return Err(displaced(node));
        }
        if is_removed(store, key) {
            return Err(Status::bad_request(
                "this machine's key was revoked; to join with a new key, remove node.kubeconfig from its data directory",
            ));
        }
        if registration.key == key {
            return Ok(());
        }
        let on_node = name.node().and_then(|node| node.key);
        if on_node.is_some_and(|on_node| on_node != key) {
            return Err(name_is_taken(node));
        }
        registration.give_to(key, Timestamp::now().as_second());
        match name.transfer(&registration).await {
            Ok(()) => {
                tracing::info!(node, key, "a node has joined");
                return Ok(());
            }
            Err(Error::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Revokes the key that holds a node's name. The Node, if there is one, stays.
pub(super) async fn revoke(store: &Store, node: &str) -> Result<(), Status> {
    store.read_barrier().await?;
    let name = NodeEntries::read(store, node);
    let facts = name.node();
    // The registration's key and the Node's differ after a join under an earlier release.
    let mut keys: Vec<String> = name.stored().map(|stored| stored.key).into_iter().collect();
    keys.extend(facts.as_ref().and_then(|facts| facts.key.clone()));
    keys.dedup();
    if keys.is_empty() {
        return Err(match facts {
            None => Status::new(404, "NotFound", format!("nodes \"{node}\" not found")),
            Some(_) => Status::conflicting(format!(
                "node {node} has not reported its key; delete it with `kubectl delete node` instead"
            )),
        });
    }
    // A machine keeps its key when it is renamed.
    if facts.is_none()
        && let Some(other) = record::node_with_key(store, &keys[0])?
    {
        let message = format!("the machine of node {node} is now node {other}; to refuse it, revoke {other}");
        return Err(Status::conflicting(message));
    }
    for key in keys {
        refuse(store, &key, &serde_json::json!({ "node": node })).await?;
        tracing::info!(node, key, "revoked a node's certificate");
    }
    Ok(())
}

fn displaced(node: &str) -> Status {
    let message = format!(
        "another machine has taken the node name {node}; join under another name with --node-name, or, once that name is free \
         again, remove node.kubeconfig from this machine's data directory and join with a new key"
    );
    Status::new(401, NODE_DISPLACED, message)
}

fn undecided(node: &str) -> Status {
    let message = format!(
        "the certificate is refused: the node name {node} is registered for another key; choose another name with --node-name, \
         or, if that machine is permanently gone, delete its Node (kubectl delete node {node})"
    );
    Status::new(401, "Unauthorized", message)
}

impl Membership {
    /// Sweeps the registrations at once and then every hour, until the store closes.
    #[tracing::instrument(skip_all)]
    pub async fn sweep_nodes(self: Arc<Self>) {
        loop {
            let pause = match record::sweep(&self.store, Timestamp::now().as_second()).await {
                Ok(()) => SWEEP_INTERVAL,
                Err(Error::Closed(_)) => return,
                Err(error) => {
                    tracing::debug!(%error, "failed to sweep the registrations of nodes");
                    SWEEP_RETRY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn open(dir: &tempfile::TempDir) -> Store {
        Store::open(skiff_store::Config::new(dir.path())).await.unwrap()
    }

    fn certificate(origin: Origin, issued: i64) -> NodeCertificate {
        NodeCertificate {
            name: "n".into(),
            origin,
            issued,
        }
    }

    /// Returns the reason of the refusal.
    async fn refusal(
        store: &Store,
        key: &str,
        of: &NodeCertificate,
        is_connected: bool,
    ) -> Option<&'static str> {
        let admitted = admit(store, key, of, Box::pin(std::future::ready(is_connected))).await;
        admitted.err().map(|status| status.reason)
    }

    #[tokio::test]
    async fn a_join_displaces_the_holder_before_any_node_exists() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let fresh = certificate(Origin::Joined, i64::MAX);
        register(&store, "n", "old").await.unwrap();
        assert!(!is_superseded(&store, "old", &fresh));
        register(&store, "n", "new").await.unwrap();
        assert!(is_superseded(&store, "old", &fresh));
        assert_eq!(refusal(&store, "old", &fresh, false).await, Some(NODE_DISPLACED));
        assert_eq!(
            register(&store, "n", "old").await.unwrap_err().reason,
            NODE_DISPLACED
        );
        assert_eq!(refusal(&store, "new", &fresh, false).await, None);
        register(&store, "other", "old").await.unwrap();
    }

    #[tokio::test]
    async fn a_name_without_a_node_is_revoked_and_its_key_cannot_join_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        assert_eq!(revoke(&store, "n").await.unwrap_err().code, 404);
        register(&store, "n", "a").await.unwrap();
        revoke(&store, "n").await.unwrap();
        assert!(is_removed(&store, "a"));
        assert_eq!(register(&store, "other", "a").await.unwrap_err().code, 400);
    }

    #[tokio::test]
    async fn unrecorded_joins_end_with_the_later_one_in_either_order() {
        let early = certificate(Origin::Joined, 1);
        let late = certificate(Origin::Joined, 2);
        for order in [
            [("early", &early), ("late", &late)],
            [("late", &late), ("early", &early)],
        ] {
            let dir = tempfile::tempdir().unwrap();
            let store = open(&dir).await;
            for (key, certificate) in order {
                refusal(&store, key, certificate, true).await;
            }
            assert_eq!(refusal(&store, "early", &early, true).await, Some(NODE_DISPLACED));
            assert_eq!(refusal(&store, "late", &late, true).await, None);
        }
    }

    #[tokio::test]
    async fn a_local_node_that_meets_a_connected_holder_loses_for_good() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let local = certificate(Origin::Local, 1);
        register(&store, "n", "holder").await.unwrap();
        assert_eq!(refusal(&store, "other", &local, true).await, Some(NODE_DISPLACED));
        assert_eq!(
            refusal(&store, "other", &local, false).await,
            Some(NODE_DISPLACED)
        );
        assert_eq!(refusal(&store, "restored", &local, false).await, None);
        assert!(is_superseded(&store, "holder", &local));
    }

    #[tokio::test]
    async fn an_expired_certificate_is_renewed_only_for_the_unrevoked_holder() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir).await;
        let expired = certificate(Origin::Joined, i64::MAX);
        assert!(may_renew(&store, "a", &expired).await.is_err());
        assert!(NodeEntries::read(&store, "n").stored().is_none());
        register(&store, "n", "a").await.unwrap();
        assert!(may_renew(&store, "b", &expired).await.is_err());
        assert!(
            may_renew(&store, "a", &certificate(Origin::External, 1))
                .await
                .is_err()
        );
        may_renew(&store, "a", &expired).await.unwrap();
        register(&store, "n", "b").await.unwrap();
        assert_eq!(
            may_renew(&store, "a", &expired).await.unwrap_err().reason,
            NODE_DISPLACED
        );
        may_renew(&store, "b", &expired).await.unwrap();
        revoke(&store, "n").await.unwrap();
        assert!(may_renew(&store, "b", &expired).await.is_err());
    }
}
