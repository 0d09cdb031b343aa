//! Removes the member of a dead server whose Node has been deleted.
//!
//! Each server writes a *link* to the Node on its machine, at `/skiff-member-nodes/<id>`. No label or
//! annotation counts, so nobody can tie a Node to another server. Once that Node is gone, the leader acts:
//!
//! ```text
//! the member answers ─────────────────► the link is deleted, so a later outage cannot cost the member
//! it has been silent for five minutes ─► it is removed as by `skiff server remove`, if a quorum remains
//! ```
//! A server without a link, such as one of release 0.5.0, is never removed in this way. A restore drops all
//! other members, and the cluster then removes none until it is confirmed.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_api::{NODE_KEY, confirmation, keyspace};
use skiff_store::{Compare, Entry, Error, Op, Revision, Store, Txn, key};

use super::{
    Membership,
    record::{self, Record, StoredRecord},
};
use crate::LocalNode;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The checks in a row at which one leader must find a member silent. They outlast a reboot. A count, unlike
/// a time, does not run on while the leader itself is frozen.
const SILENT_CHECKS: u32 = 300;

/// The Node on a server's machine.
#[derive(PartialEq, Serialize, Deserialize)]
struct Link {
    name: String,
    /// The hash of the node's key.
    key: String,
    /// The revision that created the Node.
    created: Revision,
}

pub(super) fn link_key(member: u64) -> Bytes {
    format!("/skiff-member-nodes/{member}").into()
}

fn node_key(name: &str) -> Bytes {
    key::object("", "nodes", "", name)
}

/// Parses a link. A corrupt one counts as absent, which removes no member, and its server writes it again.
fn parse(entry: &Entry) -> Option<Link> {
    serde_json::from_slice(&entry.value).ok()
}

fn has_key(node: &Entry, key: &str) -> bool {
    let node = serde_json::from_slice::<Value>(&node.value);
    node.is_ok_and(|node| node["metadata"]["annotations"][NODE_KEY] == key)
}

/// Links a member to the Node of its machine, if that exists. Call it again after each change of that Node.
pub(crate) async fn link(store: &Store, member: u64, local: &LocalNode) -> Result<(), Error> {
    let Some(node) = store.get(&node_key(&local.name)) else {
        return Ok(());
    };
    let link = Link {
        name: local.name.clone(),
        key: local.key.clone(),
        created: node.create_revision,
    };
    let stored = store.get(&link_key(member)).as_ref().and_then(parse);
    if stored.as_ref() == Some(&link) || !has_key(&node, &local.key) {
        return Ok(());
    }
    let put = Op::Put(link_key(member), record::value(&link));
    record::ignore_conflict(keyspace::commit(store, Some(keyspace::unchanged(&node)), put).await)
}

/// If a member's Node has been deleted, returns a transaction that deletes the link as long as that holds.
fn unlinking(store: &Store, member: u64) -> Option<Txn> {
    let entry = store.get(&link_key(member))?;
    let link = parse(&entry)?;
    let node = store.get(&node_key(&link.name));
    // A Node that the same machine has registered again shows that the machine runs.
    let is_linked = |node: &Entry| node.create_revision == link.created || has_key(node, &link.key);
    if node.as_ref().is_some_and(is_linked) {
        return None;
    }
    Some(Txn {
        compare: vec![
            Compare::At(link_key(member), entry.mod_revision),
            record::unchanged_since(node_key(&link.name), node.map(|node| node.mod_revision)),
        ],
        ops: vec![Op::Delete(link_key(member), None)],
    })
}

/// The leader's next write about one member.
enum Step {
    /// Deletes the link of a member that has outlived its Node.
    Unlink(Txn),
    /// Marks a member for removal, and deletes its link.
    Remove(Txn),
}

/// Plans the step for a member that has been silent at this many checks in a row.
fn next_step(store: &Store, stored: &StoredRecord, silent_checks: u32) -> Option<Step> {
    let id = stored.record.id;
    let mut txn = unlinking(store, id)?;
    if silent_checks == 0 {
        return Some(Step::Unlink(txn));
    }
    if silent_checks < SILENT_CHECKS || stored.record.removing || confirmation::is_pending(store) {
        return None;
    }
    let leaving = Record {
        removing: true,
        ..stored.record.clone()
    };
    txn.compare.push(Compare::At(record::key_of(id), stored.revision));
    txn.ops.push(Op::Put(record::key_of(id), record::value(&leaving)));
    Some(Step::Remove(txn))
}

/// The observations of one leader's previous check, by member.
#[derive(Default)]
struct Observations {
    /// The checks in a row at which the member was silent.
    silent_checks: BTreeMap<u64, u32>,
    /// The time at which the Node of a member that seems alive was first found deleted.
    deletions: BTreeMap<u64, Instant>,
}

impl Membership {
    /// While this member leads others, removes those that are dead and whose Nodes have been deleted.
    #[tracing::instrument(skip_all)]
    pub(crate) async fn follow_deleted_nodes(self: Arc<Self>) {
        let mut leadership = self.store.leadership();
        let mut known = self.known();
        loop {
            if known.wait_for(|members| members.len() > 1).await.is_err() {
                return;
            }
            let Ok(term) = leadership.wait_for(|it| it.is_leader).await.map(|it| it.term) else {
                return;
            };
            let is_leading = || {
                let now = leadership.borrow();
                now.is_leader && now.term == term
            };
            let mut seen = Observations::default();
            while is_leading() && known.borrow().len() > 1 {
                self.check_deleted_nodes(&mut seen).await;
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }

    async fn check_deleted_nodes(&self, seen: &mut Observations) {
        let earlier = std::mem::take(seen);
        for stored in record::all(&self.store) {
            let id = stored.record.id;
            let mut count = 0;
            if !self.peers.is_alive(id) {
                count = earlier
                    .silent_checks
                    .get(&id)
                    .map_or(1, |count| count.saturating_add(1));
                seen.silent_checks.insert(id, count);
            }
            let written = match next_step(&self.store, &stored, count) {
                None => continue,
                Some(Step::Unlink(txn)) => {
                    // A member still seems alive for seconds after its death.
                    let deleted = earlier.deletions.get(&id).copied().unwrap_or_else(Instant::now);
                    if !self.peers.was_heard_since(id, deleted) {
                        seen.deletions.insert(id, deleted);
                        continue;
                    }
                    self.store.commit(txn).await
                }
                Some(Step::Remove(txn)) => {
                    if self.check_removal(id).await.is_err() || self.peers.is_alive(id) {
                        continue;
                    }
                    let name = &stored.record.name;
                    tracing::warn!(id, name, "removing a dead member whose Node was deleted");
                    self.store.commit(txn).await
                }
            };
            match written {
                Ok(_) => self.changed.notify_one(),
                Err(error) => tracing::debug!(id, %error, "cannot follow the deletion of a Node; retrying"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::{
        names::node::{CONTROL_PLANE, SERVER},
        volume::UNCONFIRMED_RESTORE,
    };

    use super::*;

    const MEMBER: u64 = 2;

    /// A store with the member and its linked Node `a`.
    struct World(Store);

    impl World {
        async fn unlinked() -> Self {
            let world = Self(Store::in_memory().await.unwrap());
            let member = json!({"id": MEMBER, "name": "a", "address": "192.0.2.1:6443", "key": "member"});
            world
                .apply(Op::Put(record::key_of(MEMBER), record::value(&member)))
                .await;
            world
        }

        async fn linked() -> Self {
            let world = Self::unlinked().await;
            world.register("own").await;
            world.link().await;
            world
        }

        async fn apply(&self, op: Op) {
            let txn = Txn {
                compare: Vec::new(),
                ops: vec![op],
            };
            self.0.commit(txn).await.unwrap();
        }

        async fn register(&self, key: &str) {
            let annotations = json!({NODE_KEY: key, SERVER: MEMBER.to_string()});
            let node = json!({"metadata": {"labels": {CONTROL_PLANE: ""}, "annotations": annotations}});
            self.apply(Op::Put(node_key("a"), record::value(&node))).await;
        }

        async fn link(&self) {
            let local = LocalNode {
                name: "a".into(),
                key: "own".into(),
            };
            link(&self.0, MEMBER, &local).await.unwrap();
        }

        async fn delete_node(&self) {
            self.apply(Op::Delete(node_key("a"), None)).await;
        }

        fn step(&self, silent_checks: u32) -> Option<Step> {
            next_step(&self.0, &record::get(&self.0, MEMBER).unwrap(), silent_checks)
        }

        /// Takes the next step, and returns whether the member is to be removed.
        async fn is_removed_after(&self, silent_checks: u32) -> bool {
            if let Some(Step::Unlink(txn) | Step::Remove(txn)) = self.step(silent_checks) {
                self.0.commit(txn).await.unwrap();
            }
            record::get(&self.0, MEMBER).unwrap().record.removing
        }
    }

    #[tokio::test]
    async fn a_member_is_removed_only_when_it_is_long_silent_and_its_node_is_deleted() {
        let world = World::linked().await;
        assert!(!world.is_removed_after(u32::MAX).await);
        world.delete_node().await;
        assert!(!world.is_removed_after(SILENT_CHECKS - 1).await);
        // A replacement may have joined under the same name by now.
        world.register("replacement").await;
        assert!(world.is_removed_after(SILENT_CHECKS).await);
    }

    #[tokio::test]
    async fn a_member_that_answers_after_the_deletion_survives_later_outages() {
        let world = World::linked().await;
        world.delete_node().await;
        for silent_checks in [1, 0, u32::MAX] {
            assert!(!world.is_removed_after(silent_checks).await);
        }
    }

    #[tokio::test]
    async fn a_machine_that_registers_its_node_again_keeps_its_member() {
        let world = World::linked().await;
        world.delete_node().await;
        let Some(Step::Remove(planned)) = world.step(SILENT_CHECKS) else {
            panic!("no removal is planned");
        };
        world.register("own").await;
        assert!(matches!(
            world.0.commit(planned).await,
            Err(Error::Conflict { .. })
        ));
        assert!(!world.is_removed_after(u32::MAX).await);
    }

    #[tokio::test]
    async fn the_node_of_another_machine_cannot_stand_for_a_server() {
        let world = World::unlinked().await;
        world.register("stranger").await;
        world.link().await;
        world.delete_node().await;
        assert!(!world.is_removed_after(u32::MAX).await);
    }

    #[tokio::test]
    async fn an_unconfirmed_restore_removes_no_member() {
        let world = World::linked().await;
        let namespace = json!({"metadata": {"annotations": {UNCONFIRMED_RESTORE: "true"}}});
        let key = key::object("", "namespaces", "", "kube-system");
        world.apply(Op::Put(key, record::value(&namespace))).await;
        world.delete_node().await;
        assert!(!world.is_removed_after(u32::MAX).await);
    }
}
