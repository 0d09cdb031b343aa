//! The VolumeSnapshot API on the default StorageClass.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Cluster, User, eventually};

use super::local::{claim, claim_spec, listed, text, user_of, wait_reclaimed};
use crate::same;

skiff_tests::cases! {
    own:
        a_snapshot_is_restored_without_its_claims_and_deleted_with_its_crds;
}

const GROUP: &str = "snapshot.storage.k8s.io";
const KINDS: [(&str, &str, &str); 3] = [
    ("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster"),
    ("VolumeSnapshotContent", "volumesnapshotcontents", "Cluster"),
    ("VolumeSnapshot", "volumesnapshots", "Namespaced"),
];

fn crd((kind, plural, scope): (&str, &str, &str)) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}},
        "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}}, "schema": schema}]}})
}

fn a_snapshot_is_restored_without_its_claims_and_deleted_with_its_crds(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    ns.apply(&KINDS.map(crd))?;
    let mut spec = claim_spec("ReadWriteOnce");
    ns.apply(&[
        claim("data", spec.clone()),
        user_of(&ns, "data", "writer", "exec sleep 1000")?,
    ])?;
    ns.wait_ready("writer")?;
    ns.exec("writer", None, &["sh", "-c", "echo before >/v/file"])?;
    ns.kubectl("wait crd --all --for condition=Established")
        .succeeds()?;
    ns.apply(&[
        json!({"apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshot", "metadata": {"name": "monday"},
        "spec": {"source": {"persistentVolumeClaimName": "data"}}}),
    ])?;
    let path = format!("/apis/{GROUP}/v1/namespaces/{}/volumesnapshots/monday", ns.name());
    let content = eventually("the snapshot", || {
        let snapshot: Value = serde_json::from_str(&cluster.get_raw(&path)?)?;
        ensure!(snapshot["status"]["readyToUse"] == true, "{snapshot}");
        Ok(text(&snapshot["status"], "boundVolumeSnapshotContentName"))
    })?;
    let volume = listed(&ns, &content)?;
    ns.exec("writer", None, &["sh", "-c", "echo after >/v/file"])?;
    ns.kubectl("delete pod,pvc --all").succeeds()?;

    spec["dataSource"] = json!({"apiGroup": GROUP, "kind": "VolumeSnapshot", "name": "monday"});
    ns.apply(&[
        claim("data", spec),
        user_of(&ns, "data", "reader", "echo restored >>/v/file; cat /v/file")?,
    ])?;
    same(ns.wait_succeeded("reader")?.trim(), "before\nrestored")?;

    ns.kubectl("delete crd --all").succeeds()?;
    wait_reclaimed(&ns, &volume)
}
