//! A cluster's objects, reduced to the parts that an upgrade must not change.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::Cluster;

/// Objects by `kind/namespace/name`.
pub struct Inventory(BTreeMap<String, Value>);

impl Inventory {
    /// Lists every kind that the server serves, except events, which expire, and metrics, which are not
    /// stored.
    pub fn take(cluster: &Cluster) -> Result<Self> {
        let kinds = cluster.kubectl("api-resources --verbs=list -o name").succeeds()?;
        let is_kept = |kind: &&str| !kind.starts_with("events") && !kind.ends_with("metrics.k8s.io");
        let kinds: Vec<&str> = kinds.lines().filter(is_kept).collect();
        Self::parse(
            &cluster
                .kubectl(["get", &kinds.join(","), "--all-namespaces", "-o=json"])
                .succeeds()?,
        )
    }

    /// Parses the output of `kubectl get -o json`.
    pub fn parse(list: &str) -> Result<Self> {
        let list: Value = serde_json::from_str(list)?;
        let items = list["items"].as_array().filter(|items| !items.is_empty());
        let items = items.context("the list has no items")?.iter();
        Ok(Self(
            items.map(|object| (key(object), stable_parts(object))).collect(),
        ))
    }

    /// Fails unless `later` has every object unchanged, and no other ReplicaSet or pod.
    pub fn survives_in(&self, later: &Self) -> Result<()> {
        for (key, before) in &self.0 {
            let after = later.0.get(key).with_context(|| format!("{key} is gone"))?;
            let after = &without_new_records(after, before);
            ensure!(before == after, "{key} changed from\n{before}\nto\n{after}");
        }
        let is_workload = |key: &&String| key.starts_with("Pod/") || key.starts_with("ReplicaSet/");
        let added: Vec<&String> = later
            .0
            .keys()
            .filter(is_workload)
            .filter(|key| !self.0.contains_key(*key))
            .collect();
        ensure!(added.is_empty(), "a rollout has created {added:?}");
        Ok(())
    }
}

fn key(object: &Value) -> String {
    let metadata = &object["metadata"];
    let parts = [&object["kind"], &metadata["namespace"], &metadata["name"]];
    parts.map(|part| part.as_str().unwrap_or_default()).join("/")
}

/// Removes the records that a volume may gain, if it lacked them `before`: its namespace, its place among the
/// volumes of its claim's name, and a placement without orders, through which its node reports on a missing
/// directory or after a restore. Also removes the cluster's record of a restore.
fn without_new_records(after: &Value, before: &Value) -> Value {
    let mut after = after.clone();
    if key(&after) == "Namespace//kube-system"
        && let Some(annotations) = after["metadata"]["annotations"].as_object_mut()
    {
        annotations.remove("skiff.dev/restores");
        annotations.remove("skiff.dev/unconfirmed-restore");
        // The namespace of an earlier release has no other annotation.
        if annotations.is_empty() {
            after["metadata"]["annotations"] = Value::Null;
        }
    }
    if after["kind"] != "PersistentVolume" {
        return after;
    }
    let old = &before["metadata"]["annotations"];
    let new = &mut after["metadata"];
    let remove = |map: &mut Value, key: &str| map.as_object_mut().and_then(|map| map.remove(key));
    for record in ["skiff.dev/succession", "skiff.dev/namespace"] {
        if old[record].is_null() {
            remove(&mut new["annotations"], record);
        }
    }
    let mut placement = new["annotations"]
        .get("skiff.dev/placement")
        .cloned()
        .unwrap_or_default();
    remove(&mut placement, "scan");
    let settings = json!({"backupKeep": {}, "followsPod": false, "quiesce": "freeze"});
    let idle = json!({"epoch": 0, "isSnapshot": false, "retired": [], "settings": settings, "standbys": [], "survey": null});
    if old["skiff.dev/placement"].is_null() && placement == idle {
        remove(&mut new["annotations"], "skiff.dev/placement");
        remove(&mut new["annotations"], "skiff.dev/placement-notes");
        let owner = new["labels"]["skiff.dev/node"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        remove(&mut new["labels"], &format!("member.volume.skiff.dev/{owner}"));
        if let Some(finalizers) = new["finalizers"].as_array_mut() {
            finalizers.retain(|name| name != "skiff.dev/volume-copies");
        }
    }
    after
}

fn stable_parts(object: &Value) -> Value {
    let metadata = &object["metadata"];
    // Heartbeats, readiness and a release's own RBAC rules change these.
    let is_maintained = matches!(
        object["kind"].as_str(),
        Some("Lease" | "Node" | "Endpoints" | "EndpointSlice")
    ) || metadata["labels"]["kubernetes.io/bootstrapping"] == "rbac-defaults";
    if is_maintained {
        return metadata["uid"].clone();
    }
    let [api_version, kind] = ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
    let mut object = object.clone();
    // The first write to an object of release 0.1.0, even to its status, drops its zero values.
    if let Some(ty) = skiff_schema::lookup(api_version, kind) {
        skiff_schema::canonicalize(&mut object, ty);
    }
    object["status"].take();
    object["metadata"]["resourceVersion"].take();
    object["metadata"]["managedFields"].take();
    // Release 0.2.0 wrote `true` where a volume's node now counts the changes of its binding.
    if let Some(serial) = object.pointer_mut("/metadata/annotations/skiff.dev~1directory-created") {
        serial.take();
    }
    // Nodes report on their copies of a volume at each start and update.
    if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
        let is_record = |key: &str| {
            [
                "report.volume.skiff.dev/",
                "skiff.dev/volume-status",
                "skiff.dev/volume-survey",
            ]
            .iter()
            .any(|start| key.starts_with(start))
        };
        annotations.retain(|key, _| !is_record(key));
        // A restore sets these.
        for (key, field) in [
            ("skiff.dev/placement", "survey"),
            ("skiff.dev/placement-notes", "isTaintStale"),
        ] {
            if let Some(record) = annotations.get_mut(key) {
                *record = serde_json::from_str(record.as_str().unwrap_or_default()).unwrap_or_default();
                record[field] = Value::Null;
            }
        }
    }
    // Claims and volumes of release 0.1.0 gain their protection finalizer.
    let mut finalizers = object["metadata"]["finalizers"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    finalizers.retain(|name| name != "kubernetes.io/pvc-protection" && name != "kubernetes.io/pv-protection");
    object["metadata"]["finalizers"] = finalizers.into();
    object
}
