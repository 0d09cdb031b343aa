//! Registrations in the store: `/skiff-nodes/<name>`.
//!
//! Registrations are not below [`record::PREFIX`], where each change makes every server check all of its
//! connections again. A write that needs this check also writes [`RECHECK`].

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use skiff_api::{NODE_KEY, keyspace};
use skiff_store::{Compare, Entry, Error, Op, Store, Txn, key};

use super::plan::{NodeFacts, Registration};
use crate::{members::record, role};

const PREFIX: &str = "/skiff-nodes/";
const RECHECK: Bytes = Bytes::from_static(b"/skiff/last-node-join");

/// How long a registration outlives its Node, in seconds. All certificates that it concerns have expired by
/// then.
const RETENTION: i64 = skiff_auth::authn::NODE_VALIDITY;
/// The most registrations without a Node that a sweep leaves.
const MAX_WITHOUT_NODE: usize = 10_000;

fn key_of(name: &str) -> Bytes {
    [PREFIX, name].concat().into()
}

fn node_key(name: &str) -> Bytes {
    key::object("", "nodes", "", name)
}

/// The registration and the Node of one name, as applied on this member at one moment.
pub(super) struct NodeEntries<'a> {
    store: &'a Store,
    name: &'a str,
    entry: Option<Entry>,
    node: Option<Entry>,
}

impl<'a> NodeEntries<'a> {
    pub fn read(store: &'a Store, name: &'a str) -> Self {
        Self {
            store,
            name,
            entry: store.get(&key_of(name)),
            node: store.get(&node_key(name)),
        }
    }

    /// Parses the stored registration. A corrupt one counts as absent, and is made again from the Node.
    pub fn stored(&self) -> Option<Registration> {
        serde_json::from_slice(&self.entry.as_ref()?.value)
            .inspect_err(|error| tracing::debug!(node = self.name, %error, "cannot parse a registration"))
            .ok()
    }

    /// Returns the stored registration, or else the one that the Node implies.
    pub fn known(&self) -> Option<Registration> {
        self.stored().or_else(|| Registration::presumed(&self.node()?))
    }

    pub fn node(&self) -> Option<NodeFacts> {
        // The API server stores only valid JSON, and sets the creation time itself.
        let node: Value = serde_json::from_slice(&self.node.as_ref()?.value).ok()?;
        let metadata = &node["metadata"];
        let created = metadata["creationTimestamp"].as_str();
        let created: Option<Timestamp> = created.and_then(|time| time.parse().ok());
        let key = metadata["annotations"][NODE_KEY].as_str();
        Some(NodeFacts {
            key: key.filter(|key| !key.is_empty()).map(str::to_owned),
            created: created.unwrap_or_default().as_second(),
            is_abandoned: key.is_some_and(|key| record::is_removed(self.store, key))
                || self.has_lost_its_server(metadata),
        })
    }

    /// Whether the Node was beside a server that has been removed, or whose place the only server has taken.
    fn has_lost_its_server(&self, metadata: &Value) -> bool {
        let has_role = !metadata["labels"][role::LABEL].is_null();
        // A record that cannot be parsed may be that of the Node's server.
        let Some(members) = record::all_if_readable(self.store) else {
            return false;
        };
        if members.len() <= 1 {
            // A Node of 0.1.0 has no role.
            return has_role || self.stored().is_none_or(|stored| stored.is_presumed);
        }
        let server = metadata["annotations"][role::SERVER].as_str();
        let server = server.and_then(|id| id.parse().ok());
        has_role && members.iter().all(|member| Some(member.record.id) != server)
    }

    /// Writes the registration, unless it has changed since it was read.
    pub async fn put(&self, registration: &Registration) -> Result<(), Error> {
        self.commit(self.txn(registration)).await
    }

    /// Writes the registration, unless it or the Node has changed since it was read. Every server then closes
    /// the connections of other keys.
    pub async fn transfer(&self, registration: &Registration) -> Result<(), Error> {
        let mut txn = self.txn(registration);
        txn.compare.push(keyspace::unchanged_or_absent(
            node_key(self.name),
            self.node.as_ref(),
        ));
        txn.ops.push(Op::Put(RECHECK, record::value(&self.name)));
        self.commit(txn).await
    }

    async fn delete(&self) -> Result<(), Error> {
        self.commit(Txn {
            compare: vec![
                keyspace::unchanged_or_absent(key_of(self.name), self.entry.as_ref()),
                Compare::Absent(node_key(self.name)),
            ],
            ops: vec![Op::Delete(key_of(self.name), None)],
        })
        .await
    }

    fn txn(&self, registration: &Registration) -> Txn {
        Txn {
            compare: vec![keyspace::unchanged_or_absent(
                key_of(self.name),
                self.entry.as_ref(),
            )],
            ops: vec![Op::Put(key_of(self.name), record::value(registration))],
        }
    }

    async fn commit(&self, txn: Txn) -> Result<(), Error> {
        self.store.commit(txn).await.map(drop)
    }
}

/// Returns the name of a Node that has this key.
pub(super) fn node_with_key(store: &Store, key: &str) -> Result<Option<String>, Error> {
    let has_key = |name: &String| {
        NodeEntries::read(store, name)
            .node()
            .is_some_and(|node| node.key.as_deref() == Some(key))
    };
    Ok(keyspace::names(store, node_key(""))?.into_iter().find(has_key))
}

/// Deletes the registrations whose Nodes are long gone, and records the Nodes of earlier releases, whose
/// machines may be off. Any number of servers may run it at once.
pub(super) async fn sweep(store: &Store, now: i64) -> Result<(), Error> {
    store.read_barrier().await?;
    let mut missing = Vec::new();
    let registered = keyspace::names(store, Bytes::from_static(PREFIX.as_bytes()))?;
    for name in &registered {
        let name = NodeEntries::read(store, name);
        let Some(mut registration) = name.stored() else {
            continue;
        };
        let missing_since = name
            .node
            .is_none()
            .then(|| registration.missing_since.unwrap_or(now));
        if missing_since == registration.missing_since {
            missing.extend(missing_since.map(|since| (since, name)));
        } else {
            registration.missing_since = missing_since;
            record::ignore_conflict(name.put(&registration).await)?;
        }
    }
    missing.sort_by_key(|(since, _)| std::cmp::Reverse(*since));
    for (newer, (since, name)) in missing.iter().enumerate() {
        if newer >= MAX_WITHOUT_NODE || now - since > RETENTION {
            record::ignore_conflict(name.delete().await)?;
        }
    }
    for name in keyspace::names(store, node_key(""))? {
        let name = NodeEntries::read(store, &name);
        if name.entry.is_none()
            && let Some(presumed) = name.known()
        {
            record::ignore_conflict(name.put(&presumed).await)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    async fn set_node(store: &Store, key: Option<&str>) {
        let op = match key {
            Some(key) => {
                let node = json!({"metadata": {"creationTimestamp": "1970-01-01T00:01:00Z", "annotations": {NODE_KEY: key}}});
                Op::Put(node_key("n"), record::value(&node))
            }
            None => Op::Delete(node_key("n"), None),
        };
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![op],
        };
        store.commit(txn).await.unwrap();
    }

    #[tokio::test]
    async fn a_node_of_an_earlier_release_is_recorded_and_forgotten_long_after_its_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(skiff_store::Config::new(dir.path())).await.unwrap();
        let swept = async |now| {
            sweep(&store, now).await.unwrap();
            NodeEntries::read(&store, "n").stored()
        };
        set_node(&store, Some("a")).await;
        let presumed = swept(0).await.unwrap();
        assert_eq!(
            (presumed.key.as_str(), presumed.since, presumed.is_presumed),
            ("a", 60, true)
        );
        set_node(&store, None).await;
        assert_eq!(swept(100).await.unwrap().missing_since, Some(100));
        // The Node came back, so the retention period restarts.
        set_node(&store, Some("a")).await;
        assert_eq!(swept(2 * RETENTION).await, Some(presumed));
        set_node(&store, None).await;
        assert!(swept(3 * RETENTION).await.is_some());
        let revision = store.revision();
        assert!(swept(4 * RETENTION).await.is_some());
        assert_eq!(store.revision(), revision, "an idle sweep writes nothing");
        assert_eq!(swept(4 * RETENTION + 1).await, None);
    }

    #[tokio::test]
    async fn a_node_is_abandoned_only_if_its_server_is_gone_or_its_key_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(skiff_store::Config::new(dir.path())).await.unwrap();
        let is_abandoned = async |labels: Value, server: &str| {
            let node =
                json!({"metadata": {"labels": labels, "annotations": {NODE_KEY: "a", role::SERVER: server}}});
            let txn = Txn {
                compare: Vec::new(),
                ops: vec![Op::Put(node_key("n"), record::value(&node))],
            };
            store.commit(txn).await.unwrap();
            NodeEntries::read(&store, "n").node().unwrap().is_abandoned
        };
        let worker = || json!({});
        let beside_server = || json!({role::LABEL: ""});
        assert!(is_abandoned(worker(), "").await, "it may be of 0.1.0");
        NodeEntries::read(&store, "n")
            .put(&Registration::default())
            .await
            .unwrap();
        assert!(!is_abandoned(worker(), "").await);
        assert!(is_abandoned(beside_server(), "2").await);
        for key in ["second", "third"] {
            let applicant = record::Applicant {
                name: key.into(),
                address: ([127, 0, 0, 1], 1).into(),
                key: key.into(),
                version: crate::members::version::Version::current(),
            };
            record::add(&store, &applicant).await.unwrap();
        }
        assert!(!is_abandoned(beside_server(), "2").await);
        assert!(is_abandoned(beside_server(), "1").await);
        assert!(!is_abandoned(worker(), "").await);
        let damage = Txn {
            compare: Vec::new(),
            ops: vec![Op::Put(record::key_of(2), record::value(&"damaged"))],
        };
        store.commit(damage).await.unwrap();
        assert!(!is_abandoned(beside_server(), "2").await);
        record::refuse(&store, "a", &Value::Null).await.unwrap();
        assert!(is_abandoned(worker(), "").await);
        assert_eq!(node_with_key(&store, "a").unwrap().as_deref(), Some("n"));
        assert_eq!(node_with_key(&store, "b").unwrap(), None);
    }

    #[tokio::test]
    async fn a_name_is_not_transferred_if_its_node_has_come_back_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(skiff_store::Config::new(dir.path())).await.unwrap();
        let name = NodeEntries::read(&store, "n");
        set_node(&store, Some("a")).await;
        let transferred = name.transfer(&Registration::default()).await;
        assert!(matches!(transferred, Err(Error::Conflict { .. })));
    }
}
