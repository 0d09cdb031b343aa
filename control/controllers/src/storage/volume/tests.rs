use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{Event, Node, PersistentVolume as Volume, PersistentVolumeClaim as Claim, Pod},
    storage::v1::{StorageClass, VolumeAttributesClass},
};
use serde_json::{Value, json};
use skiff_resources::value::set;

use super::matching::{self, *};
use crate::{DeleteOptions, machinery::Object, testing::Cluster};

const MINUTE: Duration = Duration::from_secs(60);
const POLICY: &str = "spec.persistentVolumeReclaimPolicy";

/// Sets fields of an object by their dotted paths.
fn with(mut object: Value, fields: Value) -> Value {
    for (path, value) in fields.as_object().unwrap() {
        set(&mut object, path, value.clone());
    }
    object
}

fn put_volume(cluster: &Cluster, name: &str, size: &str, fields: Value) {
    let volume = json!({"metadata": {"name": name}, "status": {"phase": "Pending"},
        "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"}}});
    cluster.api.put::<Volume>(with(volume, fields));
}

fn claim_spec(size: &str) -> Value {
    json!({"resources": {"requests": {"storage": size}}, "accessModes": ["ReadWriteOnce"]})
}

fn put_claim(cluster: &Cluster, name: &str, size: &str, fields: Value) -> Claim {
    let claim = json!({"metadata": {"namespace": "default", "name": name}, "spec": claim_spec(size), "status": {"phase": "Pending"}});
    cluster.api.put(with(claim, fields))
}

fn put_class(cluster: &Cluster, name: &str, fields: Value) {
    let class = json!({"metadata": {"name": name}, "provisioner": "example.com/disk"});
    cluster.api.put::<StorageClass>(with(class, fields));
}

fn put_pod(cluster: &Cluster, name: &str, volume: Value) {
    if cluster.api.all::<Node>().is_empty() {
        cluster.node("node", "1");
    }
    cluster
        .api
        .put::<Pod>(json!({"metadata": {"namespace": "default", "name": name},
        "spec": {"nodeName": "node", "containers": [{"name": "c"}], "volumes": [volume]}}));
}

fn claim(cluster: &Cluster, name: &str) -> Claim {
    cluster.api.one("default", name).unwrap()
}

/// Describes each claim as `name phase volume`, then each volume as `name phase claim`.
fn state(cluster: &Cluster) -> Vec<String> {
    let claims = cluster.api.all::<Claim>().into_iter();
    let claims = claims.map(|c| format!("{} {} {}", c.name(), claim_phase(&c), volume_name(&c)));
    let volumes = cluster.api.all::<Volume>().into_iter().map(|v| {
        let claim = claim_ref(&v).and_then(|r| r.name.as_deref());
        format!("{} {} {}", v.name(), volume_phase(&v), claim.unwrap_or_default())
    });
    claims
        .chain(volumes)
        .map(|line| line.trim_end().to_owned())
        .collect()
}

async fn settled(cluster: &Cluster) -> Vec<String> {
    cluster.settle(MINUTE).await;
    state(cluster)
}

fn has_event(cluster: &Cluster, object: &str, reason: &str) -> bool {
    let events = cluster.api.all::<Event>();
    events
        .iter()
        .any(|e| e.involved_object.name.as_deref() == Some(object) && e.reason.as_deref() == Some(reason))
}

fn delete<T: Object>(cluster: &Cluster, namespace: &str, name: &str) {
    cluster
        .api
        .remove::<T>(namespace, name, &DeleteOptions::default());
}

fn running() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start();
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_claim_gets_the_smallest_volume_that_fits() {
    let cluster = running();
    let gold = json!({"tier": "gold"});
    for (name, size, fields) in [
        (
            "attributes",
            "2Gi",
            json!({"spec.volumeAttributesClassName": "fast"}),
        ),
        ("best", "3Gi", json!({})),
        ("block", "2Gi", json!({"spec.volumeMode": "Block"})),
        ("class", "2Gi", json!({"spec.storageClassName": "other"})),
        ("labels", "2Gi", json!({"metadata.labels": {}})),
        ("large", "4Gi", json!({})),
        ("modes", "2Gi", json!({"spec.accessModes": ["ReadOnlyMany"]})),
        (
            "reserved",
            "2Gi",
            json!({"spec.claimRef": {"namespace": "default", "name": "other"}}),
        ),
        (
            "shared",
            "2Gi",
            json!({"spec.accessModes": ["ReadWriteOnce", "ReadWriteMany"]}),
        ),
        ("small", "2G", json!({})),
    ] {
        let mut all = json!({"metadata.labels": gold});
        all.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        put_volume(&cluster, name, size, all);
    }
    put_claim(
        &cluster,
        "data",
        "2Gi",
        json!({"spec.selector.matchLabels": gold}),
    );
    let mut bound = settled(&cluster).await;
    bound.retain(|line| !line.contains("Available"));
    assert_eq!(bound, ["data Bound best", "best Bound data"]);
    let data = claim(&cluster, "data");
    assert_eq!(data.annotations()[BIND_COMPLETED], "yes");
    assert_eq!(data.annotations()[BOUND_BY_CONTROLLER], "yes");
    let status = data.status.unwrap();
    assert_eq!(status.capacity.unwrap()["storage"].0, "3Gi");
    assert_eq!(status.access_modes.unwrap(), ["ReadWriteOnce"]);
}

#[tokio::test(start_paused = true)]
async fn either_side_can_name_the_other() {
    let cluster = running();
    put_claim(&cluster, "a", "1Gi", json!({"spec.volumeName": "named"}));
    put_claim(&cluster, "b", "1Gi", json!({}));
    put_claim(&cluster, "c", "9Gi", json!({"spec.volumeName": "small"}));
    assert_eq!(
        settled(&cluster).await,
        ["a Pending named", "b Pending", "c Pending small"]
    );
    let reserved =
        json!({"spec.storageClassName": "other", "spec.claimRef": {"namespace": "default", "name": "b"}});
    put_volume(&cluster, "reserved", "5Gi", reserved);
    cluster.settle(MINUTE).await;
    put_volume(&cluster, "named", "5Gi", json!({}));
    put_volume(&cluster, "small", "1Gi", json!({}));
    cluster.settle(MINUTE).await;
    put_claim(&cluster, "d", "1Gi", json!({"spec.volumeName": "named"}));
    assert_eq!(
        settled(&cluster).await,
        [
            "a Bound named",
            "b Bound reserved",
            "c Pending small",
            "d Pending named",
            "named Bound a",
            "reserved Bound b",
            "small Available"
        ]
    );
    assert!(has_event(&cluster, "c", "VolumeMismatch") && has_event(&cluster, "d", "FailedBinding"));
    assert!(
        !claim(&cluster, "a")
            .annotations()
            .contains_key(BOUND_BY_CONTROLLER)
    );
}

#[tokio::test(start_paused = true)]
async fn a_late_default_class_applies_and_its_provisioner_is_asked_once_a_node_is_selected() {
    let cluster = running();
    put_claim(&cluster, "data", "1Gi", json!({}));
    put_claim(&cluster, "none", "1Gi", json!({"spec.storageClassName": ""}));
    cluster.settle(MINUTE).await;
    let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    put_class(
        &cluster,
        "late",
        json!({"volumeBindingMode": "WaitForFirstConsumer", "metadata.annotations": default}),
    );
    cluster.settle(MINUTE).await;
    assert_eq!(claim_class(&claim(&cluster, "data")), "late");
    assert_eq!(claim_class(&claim(&cluster, "none")), "");
    put_volume(
        &cluster,
        "static",
        "1Gi",
        json!({"spec.storageClassName": "late"}),
    );
    assert_eq!(
        settled(&cluster).await,
        ["data Pending", "none Pending", "static Available"]
    );
    assert!(has_event(&cluster, "data", "WaitForFirstConsumer"));
    assert!(claim(&cluster, "data").annotations().is_empty());

    cluster.api.change::<Claim>("default", "data", |c| {
        c["metadata"]["annotations"] = json!({SELECTED_NODE: "node"})
    });
    cluster.settle(MINUTE).await;
    for key in [STORAGE_PROVISIONER, BETA_STORAGE_PROVISIONER] {
        assert_eq!(claim(&cluster, "data").annotations()[key], "example.com/disk");
    }
    assert!(has_event(&cluster, "data", "ExternalProvisioning"));
}

#[tokio::test(start_paused = true)]
async fn a_released_volume_follows_its_reclaim_policy_and_is_not_bound_again() {
    let cluster = running();
    let provisioned = json!({POLICY: "Delete", "metadata.annotations": {PROVISIONED_BY: "example.com/disk"}});
    let volumes = [
        ("delete", json!({POLICY: "Delete"})),
        ("provisioned", provisioned),
        ("recycle", json!({POLICY: "Recycle"})),
        ("retain", json!({POLICY: "Retain"})),
    ];
    for (name, fields) in &volumes {
        put_volume(&cluster, name, "1Gi", fields.clone());
        put_claim(&cluster, name, "1Gi", json!({"spec.volumeName": name}));
    }
    cluster.settle(MINUTE).await;
    volumes
        .iter()
        .for_each(|(name, _)| delete::<Claim>(&cluster, "default", name));
    cluster.settle(MINUTE).await;
    put_claim(&cluster, "retain", "1Gi", json!({}));
    assert_eq!(
        settled(&cluster).await,
        [
            "retain Pending",
            "delete Failed delete",
            "provisioned Released provisioned",
            "recycle Failed recycle",
            "retain Released retain"
        ]
    );
    assert!(has_event(&cluster, "delete", "VolumeFailedDelete"));
    let failed: Volume = cluster.api.one("", "recycle").unwrap();
    assert!(failed.status.unwrap().message.unwrap().contains("No recycler"));
    cluster
        .api
        .change::<Volume>("", "retain", |v| v["spec"]["claimRef"] = Value::Null);
    assert_eq!(settled(&cluster).await[0], "retain Bound retain");
}

#[tokio::test(start_paused = true)]
async fn a_volume_whose_claim_is_bound_elsewhere_is_freed_or_released() {
    let cluster = running();
    put_volume(&cluster, "first", "1Gi", json!({}));
    let uid = put_claim(&cluster, "data", "1Gi", json!({})).metadata.uid;
    cluster.settle(MINUTE).await;
    for (name, annotations) in [
        ("provisioned", json!({PROVISIONED_BY: "example.com/disk"})),
        ("scheduled", json!({BOUND_BY_CONTROLLER: "yes"})),
        ("user", json!({})),
    ] {
        let reference = json!({"namespace": "default", "name": "data", "uid": uid});
        put_volume(
            &cluster,
            name,
            "1Gi",
            json!({POLICY: "Delete", "spec.claimRef": reference, "metadata.annotations": annotations}),
        );
    }
    assert_eq!(
        settled(&cluster).await,
        [
            "data Bound first",
            "first Bound data",
            "provisioned Released data",
            "scheduled Available",
            "user Available data"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_lost_while_its_volume_is_missing() {
    let cluster = running();
    put_claim(
        &cluster,
        "data",
        "1Gi",
        json!({"spec.volumeName": "disk", "metadata.annotations": {BIND_COMPLETED: "yes"}}),
    );
    assert_eq!(settled(&cluster).await, ["data Lost disk"]);
    assert!(has_event(&cluster, "data", "ClaimLost"));
    put_volume(&cluster, "disk", "1Gi", json!({}));
    assert_eq!(settled(&cluster).await, ["data Bound disk", "disk Bound data"]);
}

#[tokio::test(start_paused = true)]
async fn a_claim_grows_with_a_static_volume_but_waits_for_the_resizer_of_a_provisioned_one() {
    let cluster = running();
    let cases = [
        ("static", json!({}), "2Gi"),
        ("dynamic", json!({PROVISIONED_BY: "example.com/disk"}), "1Gi"),
    ];
    for (name, annotations, expected) in cases {
        put_volume(
            &cluster,
            name,
            "1Gi",
            json!({"metadata.annotations": annotations}),
        );
        put_claim(&cluster, name, "1Gi", json!({}));
        cluster.settle(MINUTE).await;
        cluster.api.change::<Claim>("default", name, |c| {
            set(c, "spec.resources.requests.storage", "2Gi")
        });
        cluster.settle(MINUTE).await;
        assert!(has_event(&cluster, name, "ExternalExpanding"));
        cluster
            .api
            .change::<Volume>("", name, |v| set(v, "spec.capacity.storage", "2Gi"));
        cluster.settle(MINUTE).await;
        assert_eq!(
            claim(&cluster, name).status.unwrap().capacity.unwrap()["storage"].0,
            expected
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_keeps_its_claim_and_a_claim_keeps_its_volume() {
    let cluster = running();
    put_volume(&cluster, "disk", "1Gi", json!({}));
    put_claim(&cluster, "data", "1Gi", json!({}));
    put_pod(
        &cluster,
        "user",
        json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}}),
    );
    cluster.settle(MINUTE).await;
    delete::<Claim>(&cluster, "default", "data");
    delete::<Volume>(&cluster, "", "disk");
    assert_eq!(settled(&cluster).await, ["data Bound disk", "disk Bound data"]);
    delete::<Pod>(&cluster, "default", "user");
    assert!(settled(&cluster).await.is_empty());
}

#[test]
fn a_volume_is_not_offered_before_it_leaves_the_released_phase() {
    let cluster = Cluster::new();
    let claim = put_claim(&cluster, "data", "1Gi", json!({}));
    put_volume(&cluster, "cleared", "1Gi", json!({"status.phase": "Released"}));
    put_volume(&cluster, "new", "2Gi", json!({}));
    let volumes: Vec<_> = cluster.api.all::<Volume>().into_iter().map(Arc::new).collect();
    assert_eq!(best_match(&claim, &volumes, |_| true).unwrap().name(), "new");
}

fn ephemeral_volume() -> Value {
    json!({"name": "tmp", "ephemeral": {"volumeClaimTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": claim_spec("1Gi")}}})
}

#[tokio::test(start_paused = true)]
async fn an_ephemeral_volume_does_not_take_over_a_foreign_claim() {
    let cluster = running();
    put_claim(&cluster, "my-pod-tmp", "1Gi", json!({}));
    cluster.settle(MINUTE).await;
    put_pod(&cluster, "my-pod", ephemeral_volume());
    cluster.settle(MINUTE).await;
    assert!(has_event(&cluster, "my-pod", "FailedBinding"));
    assert!(claim(&cluster, "my-pod-tmp").controller().is_none());
    delete::<Claim>(&cluster, "default", "my-pod-tmp");
    cluster.settle(MINUTE).await;
    let created = claim(&cluster, "my-pod-tmp");
    assert!(matching::uses(
        &cluster.api.one("default", "my-pod").unwrap(),
        &created
    ));
    assert_eq!(created.labels()["a"], "b");
}

/// Runs the controllers until the API dies after `writes`, restarts them, and returns whether the API
/// survived.
async fn interrupt(cluster: &mut Cluster, writes: i64) -> bool {
    cluster.api.die_after(Some(writes));
    cluster.start();
    cluster.settle(Duration::from_secs(3)).await;
    let survived = !cluster.api.is_dead();
    cluster.restart().await;
    cluster.settle(MINUTE).await;
    cluster.stop().await;
    survived
}

#[tokio::test(start_paused = true)]
async fn binding_and_release_end_the_same_when_killed_at_any_write() {
    for writes in 0.. {
        let mut cluster = Cluster::new();
        put_volume(&cluster, "x", "1Gi", json!({}));
        put_volume(&cluster, "y", "1Gi", json!({}));
        put_claim(&cluster, "data", "1Gi", json!({}));
        put_pod(&cluster, "pod", ephemeral_volume());
        let bound = interrupt(&mut cluster, writes).await;
        let names = ["data", "pod-tmp"];
        let volumes = names.map(|name| volume_name(&claim(&cluster, name)).to_owned());
        let mut expected = Vec::new();
        for (claim, volume) in names.iter().zip(&volumes) {
            expected.extend([
                format!("{claim} Bound {volume}"),
                format!("{volume} Bound {claim}"),
            ]);
        }
        expected.sort();
        assert_eq!(state(&cluster), expected, "killed after {writes} writes");

        delete::<Volume>(&cluster, "", &volumes[0]);
        delete::<Claim>(&cluster, "default", "data");
        delete::<Pod>(&cluster, "default", "pod");
        let released = interrupt(&mut cluster, writes).await;
        assert_eq!(
            state(&cluster),
            [format!("{} Released pod-tmp", volumes[1])],
            "killed after {writes} writes"
        );
        if bound && released {
            return;
        }
        assert!(writes < 100, "no run was long enough to finish");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attributes_class_stays_while_a_claim_names_it() {
    let mut cluster = Cluster::new();
    cluster
        .api
        .put::<VolumeAttributesClass>(json!({"metadata": {"name": "fast"}, "driverName": "a"}));
    put_claim(
        &cluster,
        "data",
        "1Gi",
        json!({"spec.volumeAttributesClassName": "fast"}),
    );
    cluster.start();
    cluster.settle(MINUTE).await;
    cluster
        .api
        .remove::<VolumeAttributesClass>("", "fast", &DeleteOptions::default());
    cluster.settle(MINUTE).await;
    assert_eq!(cluster.api.all::<VolumeAttributesClass>().len(), 1);
    cluster.api.change::<Claim>("default", "data", |claim| {
        claim["spec"]["volumeAttributesClassName"] = json!("slow");
        claim["status"]["currentVolumeAttributesClassName"] = json!("fast");
    });
    tokio::time::sleep(MINUTE).await;
    assert_eq!(cluster.api.all::<VolumeAttributesClass>().len(), 1);
    cluster
        .api
        .remove::<Claim>("default", "data", &DeleteOptions::default());
    tokio::time::sleep(MINUTE).await;
    assert!(cluster.api.all::<VolumeAttributesClass>().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_claim_inherits_the_unfinished_expansion_of_its_volume() {
    let mut cluster = Cluster::new();
    let fields = json!({"spec.csi": {"driver": "disk"}, "metadata.annotations": {"volume.alpha.kubernetes.io/pre-resize-capacity": "1Gi"}});
    put_volume(&cluster, "v", "2Gi", fields);
    put_claim(&cluster, "data", "2Gi", json!({}));
    cluster.start();
    assert_eq!(settled(&cluster).await, ["data Bound v", "v Bound data"]);
    assert_eq!(
        claim(&cluster, "data").status.unwrap().capacity.unwrap()["storage"].0,
        "1Gi"
    );
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_unused_while_no_unfinished_pod_names_it() {
    let cluster = running();
    put_volume(&cluster, "disk", "1Gi", json!({}));
    put_claim(&cluster, "data", "1Gi", json!({}));
    put_claim(&cluster, "unbound", "9Gi", json!({}));
    let condition = async |name: &str| {
        tokio::time::sleep(Duration::from_secs(6)).await;
        json!(claim(&cluster, name).status)["conditions"][0].clone()
    };
    let unused = condition("data").await;
    assert_eq!(
        [&unused["type"], &unused["status"], &unused["reason"]],
        ["Unused", "True", "NoPodsUsingPVC"]
    );
    assert_eq!(unused["message"], "No pods are currently referencing this PVC");
    assert_eq!(condition("unbound").await["status"], "True");
    let version = claim(&cluster, "data").metadata.resource_version;
    assert_eq!(condition("data").await, unused);
    assert_eq!(claim(&cluster, "data").metadata.resource_version, version);

    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    put_pod(&cluster, "first", volume.clone());
    put_pod(&cluster, "second", volume);
    let used = condition("data").await;
    assert_eq!([&used["status"], &used["reason"]], ["False", "PodUsingPVC"]);
    assert_ne!(used["lastTransitionTime"], unused["lastTransitionTime"]);
    let finish = |name| {
        cluster
            .api
            .change::<Pod>("default", name, |pod| set(pod, "status.phase", "Succeeded"))
    };
    finish("first");
    assert_eq!(condition("data").await, used);
    finish("second");
    assert_eq!(condition("data").await["status"], "True");
}

#[tokio::test(start_paused = true)]
async fn a_csi_volume_shows_its_attributes_class_and_leaves_a_change_to_its_resizer() {
    const CLASS: &str = "spec.volumeAttributesClassName";
    let cluster = running();
    put_volume(
        &cluster,
        "disk",
        "1Gi",
        json!({"spec.csi": {"driver": "disk"}, CLASS: "slow"}),
    );
    put_claim(&cluster, "data", "1Gi", json!({CLASS: "slow"}));
    cluster.settle(MINUTE).await;
    assert!(!has_event(&cluster, "data", "ExternalModifying"));
    cluster
        .api
        .change::<Claim>("default", "data", |claim| set(claim, CLASS, "fast"));
    cluster.settle(MINUTE).await;
    assert!(has_event(&cluster, "data", "ExternalModifying"));
    let status = claim(&cluster, "data").status.unwrap();
    assert_eq!(
        status.current_volume_attributes_class_name.as_deref(),
        Some("slow")
    );
    assert_eq!(status.modify_volume_status, None);
}

#[tokio::test(start_paused = true)]
async fn the_older_annotations_name_a_class_and_mark_the_default() {
    let cluster = running();
    let gold = json!({"metadata.annotations": {"volume.beta.kubernetes.io/storage-class": "gold"}});
    put_volume(&cluster, "annotated", "2Gi", gold.clone());
    put_volume(&cluster, "field", "1Gi", json!({"spec.storageClassName": "gold"}));
    put_claim(&cluster, "a", "1Gi", gold);
    put_claim(&cluster, "b", "2Gi", json!({"spec.storageClassName": "gold"}));
    put_claim(&cluster, "c", "1Gi", json!({}));
    let default = json!({"storageclass.beta.kubernetes.io/is-default-class": "true"});
    put_class(&cluster, "old", json!({"metadata.annotations": default}));
    assert_eq!(
        settled(&cluster).await[..2],
        ["a Bound field", "b Bound annotated"]
    );
    assert_eq!(claim_class(&claim(&cluster, "c")), "old");
}
