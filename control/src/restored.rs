//! Protects volumes from the deletions that were pending in a restored state. A user may have rescued the
//! data since.
//!
//! Each affected PersistentVolume gets the policy `Retain`, and is no longer being deleted. The deletions of
//! claims, their owners and namespaces go on. The retention of every claim's backups is paused. This writes
//! to the store itself, before the API serves, so no node or controller sees the earlier state.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::{Value, json};
use skiff_api::keyspace;
use skiff_backup_repository::{SECRET_NAMESPACE, SECRET_PREFIX};
use skiff_controllers::{
    RETAINED_BY_RESTORE, SNAPSHOT_CONTENT, pause_retention, record_restore, withdraw_volume_orders,
};
use skiff_formats::json::{list, text};
use skiff_objects::Conditions as _;
use skiff_protocol::names::node::CONTROL_PLANE;
use skiff_protocol::volume::{BACKUP_KEEP, Gap, INVENTORY, INVENTORY_PENDING, RESTORES, UNCONFIRMED_RESTORE};
use skiff_store::{Entry, Error, Op, Range, Store, StoredEntry, key};

use crate::later_policies::LaterPolicies;

/// Retains every volume that the state in `store` is about to delete, and withdraws pending moves and
/// requests. No pod mounts a volume until the nodes have said which copies they have now. Safe to repeat.
///
/// A copy, whose original may still be in use, then awaits its [`skiff_api::confirmation`]. The
/// volumes that a user may have retained since that state are retained too.
pub(crate) async fn retain_volumes(store: &Store, is_copy: bool, later: &LaterPolicies) -> Result<(), Error> {
    let all = Range {
        prefix: "/registry/".into(),
        ..Range::default()
    };
    // Events do not matter here, and expanding them could double the server's memory.
    let events = key::prefix("", "events", None);
    let stored = store.stored_range(&all)?.entries.into_iter();
    let entries: Vec<Entry> = stored
        .filter(|entry| !entry.key.starts_with(&events))
        .map(StoredEntry::into_entry)
        .collect();
    let state = State::new(&entries);
    let repositories = key::object("", "secrets", SECRET_NAMESPACE, SECRET_PREFIX);
    let has_repository = entries.iter().any(|entry| entry.key.starts_with(&repositories));
    record_gap(store, &entries, is_copy).await?;
    let revision = entries.iter().map(|entry| entry.mod_revision).fold(0, u64::max);
    let nodes = key::prefix("", "nodes", None);
    let nodes = Vec::from_iter(entries.iter().filter(|entry| entry.key.starts_with(&nodes)));
    let is_one_machine = match nodes[..] {
        [node] => parse(node).is_some_and(|node| !node["metadata"]["labels"][CONTROL_PLANE].is_null()),
        _ => false,
    };
    let volumes = key::prefix("", "persistentvolumes", None);
    for entry in entries.iter().filter(|entry| entry.key.starts_with(&volumes)) {
        let Some(old) = parse(entry) else { continue };
        let mut volume = old.clone();
        state.withdraw_orders(&mut volume, has_repository);
        if state.is_losing_data(&volume) {
            tracing::warn!(
                volume = text(&volume, "metadata.name"),
                "a deletion was pending in the restored state; the volume's reclaim policy is now Retain"
            );
            retain(&mut volume);
        } else if later.may_retain(&volume, entry.mod_revision, revision, is_one_machine) {
            tracing::warn!(
                volume = text(&volume, "metadata.name"),
                "the volume may have been retained since the restored state; its reclaim policy is now Retain"
            );
            retain(&mut volume);
        }
        if volume != old {
            put(store, entry, "PersistentVolume", volume).await?;
        }
    }
    let claims = key::prefix("", "persistentvolumeclaims", None);
    for entry in entries.iter().filter(|entry| entry.key.starts_with(&claims)) {
        if let Some(claim) = parse(entry).and_then(|claim| state.with_paused_retention(claim)) {
            put(store, entry, "PersistentVolumeClaim", claim).await?;
        }
    }
    // Nodes must report their copies even if the state has no claim, because one may have been created since
    // the backup.
    for entry in nodes {
        if let Some(mut node) = parse(entry) {
            node["metadata"]["annotations"][INVENTORY] = INVENTORY_PENDING.into();
            put(store, entry, "Node", node).await?;
        }
    }
    Ok(())
}

/// Records the revisions that the restore has undone, and that a copy is unconfirmed. This must be the first
/// write to an object, because the latest write marks the start of the gap.
async fn record_gap(store: &Store, entries: &[Entry], is_copy: bool) -> Result<(), Error> {
    let key = key::object("", "namespaces", "", "kube-system");
    // A state without that namespace has never served, so it has bound no volume.
    let Some(entry) = entries.iter().find(|entry| entry.key == key) else {
        return Ok(());
    };
    let Some(mut namespace) = parse(entry) else {
        return Ok(());
    };
    let gap = Gap {
        after: entries.iter().map(|entry| entry.mod_revision).fold(0, u64::max),
        until: store.revision(),
    };
    let record = &mut namespace["metadata"]["annotations"][RESTORES];
    *record = record_restore(record.as_str(), gap).into();
    if is_copy {
        namespace["metadata"]["annotations"][UNCONFIRMED_RESTORE] = json!("true");
    }
    put(store, entry, "Namespace", namespace).await
}

async fn put(store: &Store, entry: &Entry, kind: &str, object: Value) -> Result<(), Error> {
    keyspace::commit(store, None, Op::Put(entry.key.clone(), stored(kind, object))).await
}

/// Indexes the stored objects by name, whatever their kind and namespace.
struct State<'a>(HashMap<&'a [u8], Vec<&'a Entry>>);

impl<'a> State<'a> {
    fn new(entries: &'a [Entry]) -> Self {
        let mut by_name = HashMap::<_, Vec<_>>::new();
        for entry in entries {
            let name = entry.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            by_name.entry(name).or_default().push(entry);
        }
        Self(by_name)
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &'a Entry> {
        self.0.get(name.as_bytes()).into_iter().flatten().copied()
    }

    fn entry(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<&'a Entry> {
        let key = key::object(group, plural, namespace, name);
        self.named(name).find(|entry| entry.key == key)
    }

    /// Returns an object; `None` if it is missing or cannot be read.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        parse(self.entry(group, plural, namespace, name)?)
    }

    /// Returns the claim with its retention paused, if it has one that is not paused yet.
    fn with_paused_retention(&self, mut claim: Value) -> Option<Value> {
        let spec = &claim["spec"];
        let inherited = match self.get("", "persistentvolumes", "", text(spec, "volumeName")) {
            Some(mut volume) => volume["metadata"]["annotations"].take(),
            None => self
                .get(
                    "storage.k8s.io",
                    "storageclasses",
                    "",
                    text(spec, "storageClassName"),
                )
                .map_or(Value::Null, |mut class| class["parameters"].take()),
        };
        let inherited = inherited[BACKUP_KEEP]
            .as_str()
            .map(|keep| (BACKUP_KEEP.into(), keep.into()));
        // The API server stores only strings as annotations.
        let before: Option<BTreeMap<String, String>> =
            serde_json::from_value(claim["metadata"]["annotations"].clone()).ok()?;
        let before = before.unwrap_or_default();
        let mut annotations = before.clone();
        pause_retention(&mut annotations, &BTreeMap::from_iter(inherited));
        claim["metadata"]["annotations"] = json!(annotations);
        (annotations != before).then_some(claim)
    }

    fn withdraw_orders(&self, volume: &mut Value, has_repository: bool) {
        let reference = &volume["spec"]["claimRef"];
        let claim = self.get(
            "",
            "persistentvolumeclaims",
            text(reference, "namespace"),
            text(reference, "name"),
        );
        // Only an object without annotations gives `None`, because the API server stores only strings there.
        let read = |object: &Value| serde_json::from_value(object["metadata"]["annotations"].clone()).ok();
        if let Some(mut annotations) = read(volume) {
            withdraw_volume_orders(
                &mut annotations,
                &claim.as_ref().and_then(read).unwrap_or_default(),
                has_repository,
            );
            volume["metadata"]["annotations"] = json!(annotations);
        }
    }

    /// Whether the controllers would have the volume's data deleted without a further request.
    fn is_losing_data(&self, volume: &Value) -> bool {
        if self.has_ending_snapshot(volume) {
            return true;
        }
        if volume["spec"]["persistentVolumeReclaimPolicy"] != "Delete" {
            return false;
        }
        let reference = &volume["spec"]["claimRef"];
        if text(reference, "uid").is_empty() {
            return false;
        }
        let namespace = text(reference, "namespace");
        let name = text(reference, "name");
        let claim = self.get("", "persistentvolumeclaims", namespace, name);
        let Some(claim) = claim.filter(|claim| claim["metadata"]["uid"] == reference["uid"]) else {
            return true;
        };
        let bound = text(&claim, "spec.volumeName");
        let parent = self.get("", "namespaces", "", namespace);
        (!bound.is_empty() && volume["metadata"]["name"] != bound)
            || parent.is_none_or(|parent| is_ending(&parent))
            || self.is_scaled_away(namespace, name)
            || self.has_ending_owner(namespace, volume.clone())
            || self.has_ending_owner(namespace, claim)
    }

    /// Whether the volume has the data of a VolumeSnapshot whose deletion is pending. That deletion overrides
    /// the reclaim policy.
    fn has_ending_snapshot(&self, volume: &Value) -> bool {
        const GROUP: &str = "snapshot.storage.k8s.io";
        let annotations = &volume["metadata"]["annotations"];
        let name = annotations[SNAPSHOT_CONTENT].as_str().unwrap_or_default();
        let Some(entry) = self.entry(GROUP, "volumesnapshotcontents", "", name) else {
            return false;
        };
        let Some(content) = parse(entry) else { return true };
        if content["spec"]["deletionPolicy"] != "Delete" {
            return false;
        }
        let reference = &content["spec"]["volumeSnapshotRef"];
        let namespace = text(reference, "namespace");
        is_ending(&content)
            || self
                .get("", "namespaces", "", namespace)
                .is_none_or(|parent| is_ending(&parent))
            || self
                .owner(namespace, reference)
                .is_none_or(|snapshot| self.has_ending_owner(namespace, snapshot))
    }

    /// Whether the object, or any of its direct and indirect owners, is being deleted or is gone.
    fn has_ending_owner(&self, namespace: &str, object: Value) -> bool {
        let mut pending = vec![object];
        let mut seen = HashSet::new();
        while let Some(object) = pending.pop() {
            if is_ending(&object) {
                return true;
            }
            for reference in list(&object, "metadata.ownerReferences") {
                if seen.insert(text(reference, "uid").to_owned()) {
                    let Some(owner) = self.owner(namespace, reference) else {
                        return true;
                    };
                    pending.push(owner);
                }
            }
        }
        false
    }

    /// Finds the owner that `reference` names. An owner that cannot be read, or whose
    /// CustomResourceDefinition is being deleted or cannot be read, counts as gone.
    fn owner(&self, namespace: &str, reference: &Value) -> Option<Value> {
        self.named(text(reference, "name")).find_map(|entry| {
            let parts: Vec<_> = str::from_utf8(&entry.key).ok()?.split('/').collect();
            let ["", _, group, plural, scope, _] = parts[..] else {
                return None;
            };
            if !scope.is_empty() && scope != namespace {
                return None;
            }
            // Secrets are encrypted, so they cannot be read here.
            if plural == "secrets" && !entry.value.starts_with(b"{") {
                return None;
            }
            let owner = parse(entry).filter(|owner| owner["metadata"]["uid"] == reference["uid"])?;
            let name = format!("{plural}.{group}");
            let definition = self.entry("apiextensions.k8s.io", "customresourcedefinitions", "", &name);
            let is_gone = definition.is_some_and(|entry| parse(entry).is_none_or(|found| is_ending(&found)));
            (!is_gone).then_some(owner)
        })
    }

    /// Whether the claim `<template>-<set>-<ordinal>` is beyond the replicas of a StatefulSet that deletes
    /// such claims. The controller may not have given the claim an owner yet.
    fn is_scaled_away(&self, namespace: &str, claim: &str) -> bool {
        let Some((stem, Ok(ordinal))) = claim.rsplit_once('-').map(|(stem, end)| (stem, end.parse())) else {
            return false;
        };
        let names = stem.match_indices('-').map(|(at, _)| &stem[at + 1..]);
        let mut sets = names.filter_map(|name| self.entry("apps", "statefulsets", namespace, name));
        sets.any(|entry| {
            let Some(set) = parse(entry) else { return true };
            let spec = &set["spec"];
            let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
            let kept = first..first + spec["replicas"].as_u64().unwrap_or(1);
            spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete" && !kept.contains(&ordinal)
        })
    }
}

/// Whether an object is being deleted, or is a finished Job that will be.
fn is_ending(object: &Value) -> bool {
    let is_finished = object.has_condition("Complete", "True") || object.has_condition("Failed", "True");
    !object["metadata"]["deletionTimestamp"].is_null()
        || (is_finished && !object["spec"]["ttlSecondsAfterFinished"].is_null())
}

fn retain(volume: &mut Value) {
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
    volume["metadata"]["annotations"][RETAINED_BY_RESTORE] = volume["spec"]["claimRef"]["uid"].clone();
    skiff_formats::json::remove(volume, "metadata.deletionTimestamp");
    skiff_formats::json::remove(volume, "metadata.deletionGracePeriodSeconds");
}

/// Returns an object of the core group in the API's stored layout, which begins with the type and the
/// `resourceVersion`.
fn stored(kind: &str, mut object: Value) -> skiff_store::Value {
    let head = format!(r#"{{"apiVersion":"v1","kind":"{kind}","metadata":{{"resourceVersion":""#);
    // `without` returns the remaining fields, of which there is at least one, and the closing brace.
    let without = |mut object: Value, fields: &[&str]| {
        if let Some(object) = object.as_object_mut() {
            object.retain(|field, _| !fields.contains(&field.as_str()));
        }
        object.to_string().split_off(1)
    };
    let metadata = without(object["metadata"].take(), &["resourceVersion"]);
    let rest = without(object, &["apiVersion", "kind", "metadata"]);
    skiff_store::Value {
        bytes: format!("{head}\",{metadata},{rest}").into(),
        revision_at: Some(head.len() as u32),
    }
}

/// Parses a stored object, or logs that it cannot. Such an object is left as it is. Wherever it bears on the
/// deletion of a volume, the volume is retained.
fn parse(entry: &Entry) -> Option<Value> {
    match serde_json::from_slice(&entry.value) {
        Ok(object) => Some(object),
        Err(error) => {
            let key = String::from_utf8_lossy(&entry.key);
            tracing::warn!(%key, %error, "an object of the restored state cannot be read");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use skiff_resources::value::set;

    use super::*;

    const VOLUME: &str = "core/persistentvolumes//v";
    const CLAIM: &str = "core/persistentvolumeclaims/ns/my-data-my-db-1";
    const SET: &str = "apps/statefulsets/ns/my-db";
    const OPERAND: &str = "example.com/dbs/ns/my-db";
    const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions//dbs.example.com";

    /// Returns a volume whose claim is owned by a StatefulSet, which is owned by a custom resource, which the
    /// claim owns in turn.
    fn healthy() -> HashMap<&'static str, Value> {
        let owned = |uid, name, by| json!({"uid": uid, "ownerReferences": [{"name": name, "uid": by}]});
        let reference = json!({"namespace": "ns", "name": "my-data-my-db-1", "uid": "c"});
        let spec = json!({"replicas": 2, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});
        HashMap::from([
            (
                VOLUME,
                json!({"metadata": {"name": "v", "annotations": {SNAPSHOT_CONTENT: "content"}},
                    "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": reference}}),
            ),
            (
                CLAIM,
                json!({"metadata": owned("c", "my-db", "s"), "spec": {"volumeName": "v"}}),
            ),
            (SET, json!({"metadata": owned("s", "my-db", "o"), "spec": spec})),
            (
                OPERAND,
                json!({"metadata": owned("o", "my-data-my-db-1", "c"), "spec": {"ttlSecondsAfterFinished": 1}}),
            ),
            (DEFINITION, json!({})),
            (
                "snapshot.storage.k8s.io/volumesnapshotcontents//content",
                json!({"spec": {"deletionPolicy": "Delete", "volumeSnapshotRef": {"namespace": "ns", "name": "monday", "uid": "m"}}}),
            ),
            (
                "snapshot.storage.k8s.io/volumesnapshots/ns/monday",
                json!({"metadata": {"uid": "m"}}),
            ),
            ("core/namespaces//ns", json!({})),
        ])
    }

    fn entries(objects: &HashMap<&str, Value>) -> Vec<Entry> {
        let entry = |(key, object): (&&str, &Value)| Entry {
            key: format!("/registry/{key}").into(),
            value: object.to_string().into(),
            create_revision: 1,
            mod_revision: 1,
        };
        objects.iter().map(entry).collect()
    }

    fn is_losing_data(objects: &HashMap<&str, Value>) -> bool {
        State::new(&entries(objects)).is_losing_data(&objects[VOLUME])
    }

    #[test]
    fn a_volume_is_retained_if_an_object_that_bears_on_it_cannot_be_read() {
        let objects = healthy();
        for key in objects.keys().filter(|key| **key != VOLUME) {
            let mut entries = entries(&objects);
            let damaged = entries
                .iter_mut()
                .find(|entry| entry.key.ends_with(key.as_bytes()));
            damaged.unwrap().value = "{".into();
            assert!(State::new(&entries).is_losing_data(&objects[VOLUME]), "{key}");
        }
    }

    #[test]
    fn every_pending_deletion_that_leads_to_a_volume_is_found() {
        assert!(!is_losing_data(&healthy()));
        let deleted = healthy()
            .into_keys()
            .map(|key| (key, "metadata.deletionTimestamp", json!("now")));
        let others = [
            (CLAIM, "metadata.uid", json!("another")),
            (CLAIM, "spec.volumeName", json!("another")),
            (SET, "metadata.uid", json!("another")),
            (SET, "spec.replicas", json!(1)),
            (SET, "spec.ordinals.start", json!(2)),
            (
                OPERAND,
                "status.conditions",
                json!([{"type": "Complete", "status": "True"}]),
            ),
        ];
        for (key, path, value) in deleted.chain(others) {
            let mut objects = healthy();
            set(objects.get_mut(key).unwrap(), path, value);
            assert!(is_losing_data(&objects), "{key} {path}");
        }
        for key in [CLAIM, SET, OPERAND] {
            let mut objects = healthy();
            objects.remove(key);
            assert!(is_losing_data(&objects), "{key}");
        }
    }

    #[test]
    fn a_retained_volume_is_no_longer_being_deleted() {
        let mut volume = healthy().remove(VOLUME).unwrap();
        set(&mut volume, "metadata.deletionTimestamp", json!("now"));
        retain(&mut volume);
        let stored = stored("PersistentVolume", volume);
        let (head, tail) = stored.bytes.split_at(stored.revision_at.unwrap() as usize);
        let volume: Value = serde_json::from_slice(&[head, b"7", tail].concat()).unwrap();
        let expected = json!({"name": "v", "resourceVersion": "7", "annotations": {RETAINED_BY_RESTORE: "c", SNAPSHOT_CONTENT: "content"}});
        assert_eq!(volume["metadata"], expected);
        assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    }
}
