//! Reads the facts about nodes, claims and automatic certificates from the store. An object is parsed only
//! when it has changed.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::Value;
use skiff_acme::renewals;
use skiff_api::{Registry, Status, Target, keyspace};
use skiff_formats::json::text;
use skiff_health::{Claim, Node, Renewal};
use skiff_objects::Conditions as _;
use skiff_store::{Entry, Error, Revision, Store, key};
use skiff_volume_plan::summary::claim_status;
use tokio::{
    runtime::Handle,
    time::{Instant, timeout_at},
};

/// Bounds the reads of changed Secrets in one check. Each waits for the leader, which may just have failed.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(3);

/// The facts of each object by its key, with the revision that they were read from.
type Parsed<T> = HashMap<Bytes, (Revision, Option<Arc<T>>)>;

#[derive(Default)]
pub(super) struct Cache {
    nodes: Parsed<Node>,
    claims: Parsed<Claim>,
    renewals: Parsed<Renewal>,
}

impl Cache {
    pub fn nodes(&mut self, store: &Store) -> Result<Vec<Arc<Node>>, Error> {
        refresh_plain(&mut self.nodes, store, "nodes", |object| Some(node(object)))
    }

    pub fn claims(&mut self, store: &Store) -> Result<Vec<Arc<Claim>>, Error> {
        refresh_plain(&mut self.claims, store, "persistentvolumeclaims", claim)
    }

    /// Returns the certificate of each namespace that is due first. It reads only the ACME controller's own
    /// Secrets, of which a namespace has one, and no tenant's. Call it on a thread that may block.
    pub fn renewals(&mut self, store: &Store, registry: &Registry) -> Result<Vec<Arc<Renewal>>, Status> {
        let resource = registry.built_in("", "secrets")?;
        let folder = key::prefix("", "secrets", Some(renewals::NAMESPACE));
        let prefix = key::object("", "secrets", renewals::NAMESPACE, renewals::HISTORY_PREFIX);
        let deadline = Instant::now() + SECRETS_TIMEOUT;
        refresh(&mut self.renewals, store, prefix, |entry| {
            let name = String::from_utf8_lossy(&entry.key[folder.len()..]);
            let target = Target::new(resource, renewals::NAMESPACE, &name);
            // The stored value is encrypted.
            let answer = Handle::current().block_on(timeout_at(deadline, registry.get_value(&target)));
            let secret = match answer.map_err(|_| Status::unavailable("reading their records timed out"))? {
                Err(status) if status.code == 404 => return Ok(None),
                found => found?,
            };
            let due = renewals::first_due(&secret).map_err(Status::internal)?;
            Ok(due.map(|(secret, validity)| Renewal {
                secret,
                renew_at: validity.renew_at,
                not_after: validity.not_after,
            }))
        })
    }
}

/// Calls [`refresh`] for all objects of a core resource that is stored without encryption.
fn refresh_plain<T>(
    parsed: &mut Parsed<T>,
    store: &Store,
    plural: &str,
    read: fn(&Value) -> Option<T>,
) -> Result<Vec<Arc<T>>, Error> {
    refresh(parsed, store, key::prefix("", plural, None), |entry| {
        // The API server stores only valid JSON.
        let object = serde_json::from_slice::<Value>(&entry.value).ok();
        Ok(object.and_then(|object| read(&object)))
    })
}

/// Returns the facts of the objects whose keys start with `prefix`, in the order of their keys.
fn refresh<T, E: From<Error>>(
    parsed: &mut Parsed<T>,
    store: &Store,
    prefix: Bytes,
    read: impl Fn(&Entry) -> Result<Option<T>, E>,
) -> Result<Vec<Arc<T>>, E> {
    let entries = keyspace::entries(store, prefix)?;
    let mut current = Parsed::with_capacity(entries.len());
    let mut all = Vec::new();
    for entry in entries {
        let facts = match parsed.get(&entry.key) {
            Some((revision, facts)) if *revision == entry.mod_revision => facts.clone(),
            _ => match read(&entry) {
                Ok(facts) => facts.map(Arc::new),
                Err(error) => {
                    // The next call goes on from here.
                    parsed.extend(current);
                    return Err(error);
                }
            },
        };
        all.extend(facts.clone());
        current.insert(entry.key, (entry.mod_revision, facts));
    }
    *parsed = current;
    Ok(all)
}

fn node(object: &Value) -> Node {
    let runtime = text(object, "status.nodeInfo.containerRuntimeVersion");
    Node {
        name: text(object, "metadata.name").to_owned(),
        version: runtime.strip_prefix("skiff://").map(str::to_owned),
        has_disk_pressure: object.has_condition("DiskPressure", "True"),
    }
}

/// Returns a bound claim that is to have a standby copy or scheduled backups.
fn claim(object: &Value) -> Option<Claim> {
    let status = claim_status(object);
    let placement = &status.placement;
    let wants_copies = placement.settings.standby_millis.is_some() || placement.backup_deadline.is_some();
    if !wants_copies || text(object, "status.phase") != "Bound" {
        return None;
    }
    let name = [text(object, "metadata.namespace"), text(object, "metadata.name")].join("/");
    Some(Claim { name, status })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::volume::STATUS;
    use skiff_store::{Op, Txn};

    use super::*;
    use crate::members::record;

    async fn apply(store: &Store, op: Op) {
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![op],
        };
        store.commit(txn).await.unwrap();
    }

    #[tokio::test]
    async fn a_node_is_parsed_again_only_when_it_changes_and_is_forgotten_when_it_is_deleted() {
        let store = Store::in_memory().await.unwrap();
        let key = key::object("", "nodes", "", "a");
        let put = |pressure: &str| {
            let status = json!({"nodeInfo": {"containerRuntimeVersion": "skiff://0.5.0"},
                "conditions": [{"type": "DiskPressure", "status": pressure}]});
            Op::Put(key.clone(), record::value(&json!({"status": status})))
        };
        let mut cache = Cache::default();
        apply(&store, put("False")).await;
        let first = cache.nodes(&store).unwrap().remove(0);
        assert!(!first.has_disk_pressure && first.version.as_deref() == Some("0.5.0"));
        assert!(Arc::ptr_eq(&first, &cache.nodes(&store).unwrap()[0]));
        apply(&store, put("True")).await;
        assert!(cache.nodes(&store).unwrap()[0].has_disk_pressure);
        apply(&store, Op::Delete(key.clone(), None)).await;
        assert!(cache.nodes(&store).unwrap().is_empty() && cache.nodes.is_empty());
    }

    #[test]
    fn only_a_bound_claim_that_wants_copies_is_judged() {
        let read = |phase: &str, placement: Value| {
            let status = json!({"owner": "a", "placement": placement}).to_string();
            let metadata = json!({"namespace": "n", "name": "c", "annotations": {STATUS: status}});
            claim(&json!({"metadata": metadata, "status": {"phase": phase}})).map(|claim| claim.name)
        };
        let scheduled = || json!({"backupDeadline": "2027-01-01T00:00:00Z"});
        assert_eq!(read("Bound", scheduled()).as_deref(), Some("n/c"));
        assert_eq!(read("Pending", scheduled()), None);
        assert_eq!(read("Bound", json!({})), None);
    }
}
