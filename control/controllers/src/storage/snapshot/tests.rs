//! VolumeSnapshots, with the provisioner and the other controllers running.

use std::time::Duration;

use k8s_openapi::api::{core::v1::Node, storage::v1::StorageClass};
use serde_json::{Value, json};
use skiff_protocol::{
    names::local_volume::VOLUME_DIR,
    volume::{PLACEMENT, encode},
};

use super::*;
use crate::{DeleteOptions, RETAINED_BY_RESTORE, storage::record, testing::Cluster};

const NS: &str = "default";

async fn settle(cluster: &Cluster) {
    cluster.settle(Duration::from_secs(5)).await;
}

/// Starts a cluster with the bound claim `data`, and then installs the CRDs.
async fn running() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.node("n1", "1");
    cluster.api.change::<Node>("", "n1", |node| {
        node["metadata"]["annotations"] = json!({VOLUME_DIR: "/disk"})
    });
    cluster
        .api
        .put::<StorageClass>(json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER,
        "volumeBindingMode": "WaitForFirstConsumer"}));
    put_claim(&cluster, NS, "data", None);
    cluster.start();
    settle(&cluster).await;
    assert!(!cluster.api.is_watched::<VolumeSnapshot>());
    assert!(cluster.api.all::<VolumeSnapshotClass>().is_empty());
    cluster.api.install::<VolumeSnapshot>(true);
    cluster.api.install::<VolumeSnapshotContent>(false);
    cluster.api.install::<VolumeSnapshotClass>(false);
    settle(&cluster).await;
    cluster
}

/// Starts a cluster with the ready snapshot `monday`. Also returns the names of its content and volume.
async fn taken() -> (Cluster, String, String) {
    let cluster = running().await;
    let name = put_snapshot(&cluster, "monday", "data", None).content_key().name;
    settle(&cluster).await;
    fill(&cluster);
    settle(&cluster).await;
    let content: VolumeSnapshotContent = cluster.api.one("", &name).unwrap();
    (cluster, name, content.status.snapshot_handle.unwrap())
}

fn put_claim(cluster: &Cluster, namespace: &str, name: &str, snapshot: Option<&str>) {
    let source = snapshot
        .map(|name| json!({"apiGroup": VolumeSnapshot::GROUP, "kind": "VolumeSnapshot", "name": name}));
    cluster.api.put::<PersistentVolumeClaim>(json!({
        "metadata": {"namespace": namespace, "name": name, "annotations": {matching::SELECTED_NODE: "n1"}},
        "spec": {"storageClassName": "local", "accessModes": ["ReadWriteOnce"], "dataSource": source,
            "resources": {"requests": {"storage": "1Gi"}}}}));
}

fn put_snapshot(cluster: &Cluster, name: &str, claim: &str, class: Option<&str>) -> VolumeSnapshot {
    cluster
        .api
        .put(json!({"metadata": {"namespace": NS, "name": name},
        "spec": {"source": {"persistentVolumeClaimName": claim}, "volumeSnapshotClassName": class}}))
}

/// Creates a content for an existing volume, and a snapshot of the same name.
fn import(cluster: &Cluster, namespace: &str, name: &str, driver: &str, handle: &str) {
    let key = json!({"namespace": namespace, "name": name});
    cluster.api.put::<VolumeSnapshotContent>(json!({"metadata": {"name": name},
        "spec": {"driver": driver, "deletionPolicy": "Delete", "source": {"snapshotHandle": handle}, "volumeSnapshotRef": key}}));
    cluster.api.put::<VolumeSnapshot>(
        json!({"metadata": key, "spec": {"source": {"volumeSnapshotContentName": name}}}),
    );
}

/// Ends all fills, as the node and the placement controller would.
fn fill(cluster: &Cluster) {
    for volume in cluster.api.all::<PersistentVolume>() {
        if let Some(mut placement) = record::placement(&volume) {
            placement.fill = None;
            annotate(
                cluster,
                volume.name(),
                skiff_resources::local_volume::CREATED,
                "true",
            );
            annotate(cluster, volume.name(), PLACEMENT, &encode(&placement));
        }
    }
}

fn annotate(cluster: &Cluster, volume: &str, key: &str, value: &str) {
    cluster.api.change::<PersistentVolume>("", volume, |volume| {
        volume["metadata"]["annotations"][key] = json!(value)
    });
}

async fn delete<T: Object>(cluster: &Cluster, namespace: &str, name: &str) {
    cluster
        .api
        .remove::<T>(namespace, name, &DeleteOptions::default());
    settle(cluster).await;
}

fn status(cluster: &Cluster, namespace: &str, name: &str) -> kinds::SnapshotStatus {
    cluster.api.one::<VolumeSnapshot>(namespace, name).unwrap().status
}

#[track_caller]
fn assert_fails(cluster: &Cluster, namespace: &str, name: &str, why: &str) {
    let status = status(cluster, namespace, name);
    assert_eq!(status.ready_to_use, Some(false));
    let message = status.error.unwrap().message;
    assert!(message.contains(why), "{message}");
}

fn volume_of(cluster: &Cluster, namespace: &str, claim: &str) -> Option<PersistentVolume> {
    cluster
        .api
        .one("", matching::volume_name(&cluster.api.one(namespace, claim)?))
}

fn origin(cluster: &Cluster, claim: &str) -> String {
    let placement = record::placement(&volume_of(cluster, NS, claim).unwrap()).unwrap();
    record::fill_source(&placement).unwrap().into()
}

fn is_kept(cluster: &Cluster, volume: &str) -> bool {
    cluster
        .api
        .one::<PersistentVolume>("", volume)
        .is_some_and(|volume| !volume.is_terminating())
}

#[tokio::test(start_paused = true)]
async fn killed_at_any_write_a_snapshot_is_taken_once_and_leaves_nothing() {
    for writes in 0.. {
        let mut cluster = running().await;
        let mut survived = cluster
            .killed(writes, |cluster| {
                drop(put_snapshot(cluster, "monday", "data", None))
            })
            .await;
        let copying = status(&cluster, NS, "monday");
        assert_eq!((copying.ready_to_use, copying.creation_time), (Some(false), None));
        let name = copying.bound_volume_snapshot_content_name.unwrap();
        assert_eq!(
            origin(&cluster, &name),
            volume_of(&cluster, NS, "data").unwrap().name()
        );

        survived &= cluster.killed(writes, fill).await;
        let ready = status(&cluster, NS, "monday");
        assert_eq!(
            (ready.ready_to_use, ready.restore_size, ready.error),
            (Some(true), Some(json!("1Gi")), None)
        );
        assert!(ready.creation_time.is_some());
        assert_eq!(cluster.api.all::<PersistentVolume>().len(), 2);

        let volume = volume_of(&cluster, NS, &name).unwrap();
        let remove = |cluster: &Cluster| {
            cluster
                .api
                .remove::<VolumeSnapshot>(NS, "monday", &DeleteOptions::default())
        };
        survived &= cluster.killed(writes, remove).await;
        assert_eq!(cluster.api.all::<VolumeSnapshot>(), []);
        assert_eq!(cluster.api.all::<VolumeSnapshotContent>(), []);
        assert!(!is_kept(&cluster, volume.name()), "killed after {writes} writes");

        // This snapshot is deleted while it is half made and no controller runs.
        cluster.api.die_after(Some(writes));
        put_snapshot(&cluster, "monday", "data", None);
        settle(&cluster).await;
        cluster.killed(0, remove).await;
        assert_eq!(cluster.api.all::<VolumeSnapshotContent>(), []);
        assert_eq!(cluster.api.all::<PersistentVolumeClaim>().len(), 1);
        cluster.stop().await;
        if survived {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_outlives_its_claim_and_spares_another_of_that_name() {
    let (cluster, name, handle) = taken().await;
    delete::<PersistentVolumeClaim>(&cluster, NS, "data").await;
    delete::<PersistentVolumeClaim>(&cluster, NS, &name).await;
    let released: PersistentVolume = cluster.api.one("", &handle).unwrap();
    assert!(!record::is_due(&released), "its policy is Retain");
    put_claim(&cluster, NS, &name, Some("monday"));
    settle(&cluster).await;
    assert_eq!(origin(&cluster, &name), handle);
    delete::<VolumeSnapshot>(&cluster, NS, "monday").await;
    assert!(is_kept(&cluster, &handle), "the restore still reads it");
    fill(&cluster);
    settle(&cluster).await;
    assert!(!is_kept(&cluster, &handle));
    assert!(volume_of(&cluster, NS, &name).is_some());
}

#[tokio::test(start_paused = true)]
async fn deletion_waits_for_a_pending_restore() {
    let (cluster, name, handle) = taken().await;
    let select = |annotations: Value| {
        cluster
            .api
            .change::<PersistentVolumeClaim>(NS, "restored", |claim| {
                claim["metadata"]["annotations"] = annotations
            })
    };
    put_claim(&cluster, NS, "restored", Some("monday"));
    select(json!({}));
    delete::<VolumeSnapshotContent>(&cluster, "", &name).await;
    delete::<VolumeSnapshot>(&cluster, NS, "monday").await;
    assert!(volume_of(&cluster, NS, "restored").is_none());
    select(json!({matching::SELECTED_NODE: "n1"}));
    settle(&cluster).await;
    assert_eq!(origin(&cluster, "restored"), handle);
    assert_eq!(cluster.api.all::<VolumeSnapshot>(), []);
}

#[tokio::test(start_paused = true)]
async fn retained_data_can_be_imported_and_goes_with_its_last_content() {
    let (cluster, name, handle) = taken().await;
    cluster.api.change::<VolumeSnapshotContent>("", &name, |content| {
        content["spec"]["deletionPolicy"] = json!("Retain")
    });
    delete::<PersistentVolumeClaim>(&cluster, NS, &name).await;
    delete::<VolumeSnapshot>(&cluster, NS, "monday").await;
    delete::<VolumeSnapshotContent>(&cluster, "", &name).await;
    import(&cluster, NS, "a", PROVISIONER, &handle);
    import(&cluster, NS, "b", PROVISIONER, &handle);
    settle(&cluster).await;
    for name in ["a", "b"] {
        assert_eq!(status(&cluster, NS, name).ready_to_use, Some(true));
        delete::<VolumeSnapshot>(&cluster, NS, name).await;
    }
    assert!(!is_kept(&cluster, &handle));
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_a_restore_retained_stays() {
    let (cluster, _, handle) = taken().await;
    annotate(&cluster, &handle, RETAINED_BY_RESTORE, "uid");
    cluster.api.change::<PersistentVolume>("", &handle, |volume| {
        volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain")
    });
    settle(&cluster).await;
    delete::<VolumeSnapshot>(&cluster, NS, "monday").await;
    assert!(is_kept(&cluster, &handle));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_neither_restores_nor_deletes_what_is_not_its_own() {
    let (cluster, content, handle) = taken().await;
    cluster
        .api
        .put::<VolumeSnapshot>(json!({"metadata": {"namespace": "other", "name": "monday"},
        "spec": {"source": {"volumeSnapshotContentName": content}},
        "status": {"boundVolumeSnapshotContentName": content, "readyToUse": true}}));
    import(&cluster, "other", "foreign", PROVISIONER, &handle);
    import(
        &cluster,
        NS,
        "live",
        PROVISIONER,
        volume_of(&cluster, NS, "data").unwrap().name(),
    );
    let taken_name = put_snapshot(&cluster, "late", "data", None).content_key().name;
    put_claim(&cluster, NS, &taken_name, None);
    for (namespace, name, why) in [
        ("other", "monday", "not reserved"),
        ("other", "foreign", "another namespace"),
        (NS, "live", "not the volume of a snapshot claim"),
        (NS, "late", "is not this snapshot's"),
    ] {
        put_claim(&cluster, namespace, "restored", Some(name));
        settle(&cluster).await;
        assert_fails(&cluster, namespace, name, why);
        assert_eq!(volume_of(&cluster, namespace, "restored"), None);
        delete::<PersistentVolumeClaim>(&cluster, namespace, "restored").await;
        delete::<VolumeSnapshot>(&cluster, namespace, name).await;
    }
    assert_eq!(cluster.api.all::<VolumeSnapshot>().len(), 1);
    for claim in ["data", &content, &taken_name] {
        assert!(is_kept(&cluster, volume_of(&cluster, NS, claim).unwrap().name()));
    }
}

#[tokio::test(start_paused = true)]
async fn other_drivers_objects_and_upstreams_errors_are_left_alone() {
    let (cluster, _, handle) = taken().await;
    let api = &cluster.api;
    api.put::<VolumeSnapshotClass>(json!({"metadata": {"name": "csi"}, "driver": "csi.test"}));
    api.put::<PersistentVolumeClaim>(
        json!({"metadata": {"namespace": NS, "name": "disk"}, "spec": {"storageClassName": "csi"}}),
    );
    settle(&cluster).await;
    put_snapshot(&cluster, "by-class", "data", Some("csi"));
    put_snapshot(&cluster, "by-source", "disk", None);
    import(&cluster, NS, "by-content", "csi.test", &handle);
    api.change::<VolumeSnapshot>(NS, "monday", |snapshot| {
        snapshot["status"]["error"] = json!({"message": "no class"})
    });
    let objects = || (api.all::<VolumeSnapshot>(), api.all::<VolumeSnapshotContent>());
    let before = objects();
    settle(&cluster).await;
    assert_eq!(objects(), before);
}

#[tokio::test(start_paused = true)]
async fn an_error_names_its_cause_until_that_is_removed() {
    let cluster = running().await;
    put_snapshot(&cluster, "a", "data", Some("fast"));
    put_snapshot(&cluster, "b", "later", Some(BUILT_IN_CLASS));
    settle(&cluster).await;
    assert_fails(&cluster, NS, "a", r#""fast" does not exist"#);
    assert_fails(&cluster, NS, "b", r#""later" does not exist"#);
    cluster.api.put::<VolumeSnapshotClass>(
        json!({"metadata": {"name": "fast"}, "driver": PROVISIONER, "parameters": {"a": "b"}}),
    );
    put_claim(&cluster, NS, "later", None);
    settle(&cluster).await;
    assert_fails(&cluster, NS, "a", "has parameters");
    assert_eq!(status(&cluster, NS, "b").error, None);
}

#[tokio::test(start_paused = true)]
async fn the_status_promises_no_data_that_is_absent() {
    let (cluster, _, handle) = taken().await;
    let taken_name = put_snapshot(&cluster, "late", "data", None).content_key().name;
    put_claim(&cluster, NS, &taken_name, None);
    annotate(
        &cluster,
        &handle,
        "report.volume.skiff.dev/n1",
        r#"{"copies": []}"#,
    );
    settle(&cluster).await;
    assert_fails(&cluster, NS, "late", "is not this snapshot's");
    assert_eq!(
        status(&cluster, NS, "late").bound_volume_snapshot_content_name,
        None
    );
    assert_fails(&cluster, NS, "monday", "has lost its data");
    delete::<Node>(&cluster, "", "n1").await;
    assert_fails(&cluster, NS, "monday", "node that does not exist");
}

#[tokio::test(start_paused = true)]
async fn a_copy_never_goes_to_the_provisioner_that_took_over_an_alias() {
    let (cluster, _, _) = taken().await;
    let api = &cluster.api;
    api.change::<StorageClass>("", "local", |class| {
        class["metadata"]["annotations"] = json!({skiff_protocol::names::class_alias::ANNOTATION: "true"})
    });
    let put = |name: &str, source: Value| {
        api.put::<PersistentVolumeClaim>(json!({
            "metadata": {"namespace": NS, "name": name, "annotations": {matching::SELECTED_NODE: "n1"}},
            "spec": {"storageClassName": "standard", "accessModes": ["ReadWriteOnce"], "dataSource": source,
                "resources": {"requests": {"storage": "1Gi"}}}}));
    };
    put("aliased", Value::Null);
    settle(&cluster).await;
    api.put::<StorageClass>(json!({"metadata": {"name": "standard"}, "provisioner": "other"}));
    settle(&cluster).await;
    put(
        "clone",
        json!({"kind": "PersistentVolumeClaim", "name": "aliased"}),
    );
    put(
        "restored",
        json!({"apiGroup": VolumeSnapshot::GROUP, "kind": "VolumeSnapshot", "name": "monday"}),
    );
    put("plain", Value::Null);
    let copy = put_snapshot(&cluster, "tuesday", "aliased", None)
        .content_key()
        .name;
    settle(&cluster).await;
    for (name, is_handed_over) in [("clone", false), ("restored", false), ("plain", true)] {
        let claim: PersistentVolumeClaim = api.one(NS, name).unwrap();
        assert_eq!(
            claim.annotations().contains_key(matching::STORAGE_PROVISIONER),
            is_handed_over,
            "{name}"
        );
    }
    assert_eq!(
        matching::volume_class(&volume_of(&cluster, NS, &copy).unwrap()),
        "local"
    );
}

#[tokio::test(start_paused = true)]
async fn a_missing_source_is_reported_without_a_class_and_in_the_status_only_while_no_other_driver_has_one() {
    let cluster = running().await;
    put_snapshot(&cluster, "alone", "dtaa", None);
    settle(&cluster).await;
    assert_fails(&cluster, NS, "alone", r#""dtaa" does not exist"#);
    cluster
        .api
        .put::<VolumeSnapshotClass>(json!({"metadata": {"name": "csi"}, "driver": "csi.test"}));
    settle(&cluster).await;
    let beside = put_snapshot(&cluster, "beside", "dtaa", None);
    settle(&cluster).await;
    assert_eq!(status(&cluster, NS, "alone").error, None);
    assert_eq!(status(&cluster, NS, "beside"), beside.status);
    let events = cluster.api.all::<k8s_openapi::api::core::v1::Event>();
    assert!(events.iter().any(|event| {
        event.involved_object.uid == beside.metadata.uid && event.message.as_ref().unwrap().contains("dtaa")
    }));
}
