//! The scheduler runs alone here, and the tests play binder and provisioner, so that every state in between
//! can be seen.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use tokio::{task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    Api,
    machinery::{Caches, Client, Metrics, Object, Recorder, Worker, supervise},
    scheduler::{Scheduler, reservations::BIND_TIMEOUT, volumes::selected_node},
    storage::volume::matching::{self, BIND_COMPLETED, SELECTED_NODE},
};

/// Runs a scheduler until the result is dropped.
async fn start(cluster: &Cluster) -> JoinSet<()> {
    let api: Arc<dyn Api> = cluster.api.clone();
    let caches = Arc::new(Caches::default());
    let recorder = Recorder::new(cluster.clock.clone(), Arc::default());
    let client = Client::new(
        "kube-scheduler",
        api.clone(),
        caches.clone(),
        recorder.clone(),
        cluster.clock.clone(),
    );
    let scheduler = Scheduler::new(client);
    let mut tasks = JoinSet::new();
    caches.feed(&api, &mut tasks, &CancellationToken::new());
    caches.synced().await;
    tasks.spawn(recorder.run());
    tasks.spawn(supervise(
        scheduler,
        Worker::new("scheduler", &Metrics::default()),
    ));
    blink().await;
    tasks
}

/// Two nodes, the class `static` without a provisioner and the class `dynamic` with one.
fn two_nodes() -> Cluster {
    let cluster = Cluster::new();
    cluster.node("n1", "2");
    cluster.node("n2", "2");
    cluster
        .api
        .put::<StorageClass>(class("static", "kubernetes.io/no-provisioner"));
    cluster
        .api
        .put::<StorageClass>(class("dynamic", "example.com/disk"));
    cluster
}

pub(super) fn class(name: &str, provisioner: &str) -> Value {
    json!({"metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"})
}

pub(super) fn claim(name: &str, class: &str, size: &str) -> Value {
    json!({
        "metadata": {"namespace": "default", "name": name},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}},
    })
}

fn volume(name: &str, node: &str, size: &str) -> Value {
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    json!({
        "metadata": {"name": name},
        "spec": {"storageClassName": "static", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size},
                 "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}},
        "status": {"phase": "Available"},
    })
}

pub(super) fn user(name: &str, cpu: &str, claims: &[&str]) -> Value {
    let volumes = claims
        .iter()
        .map(|c| json!({"name": c, "persistentVolumeClaim": {"claimName": c}}));
    pod(name, cpu, json!({"volumes": volumes.collect::<Vec<_>>()}))
}

fn bind(cluster: &Cluster, claim: &str, volume: &str) {
    cluster
        .api
        .change::<PersistentVolumeClaim>("default", claim, |c| {
            c["spec"]["volumeName"] = json!(volume);
            c["metadata"]["annotations"][BIND_COMPLETED] = json!("yes");
        });
}

/// Returns the name in a volume's `claimRef`, or an empty string.
fn claimant(cluster: &Cluster, volume: &str) -> String {
    let volume: PersistentVolume = cluster.api.one("", volume).unwrap();
    matching::claim_ref(&volume)
        .and_then(|r| r.name.clone())
        .unwrap_or_default()
}

pub(super) fn selected(cluster: &Cluster, claim: &str) -> String {
    let claim: PersistentVolumeClaim = cluster.api.one("default", claim).unwrap();
    selected_node(&claim).unwrap_or_default().to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_pod_follows_its_claim_through_every_state_without_back_off() {
    let cluster = two_nodes();
    let _scheduler = start(&cluster).await;
    cluster.api.put::<Pod>(user("a", "1", &["data"]));
    blink().await;
    assert_eq!(
        refusal(&cluster, "a"),
        "0/2 nodes are available: persistentvolumeclaim \"data\" not found. preemption: 0/2 nodes are available: \
         2 Preemption is not helpful for scheduling."
    );
    cluster.api.put::<PersistentVolumeClaim>(claim("data", "", "1Gi"));
    blink().await;
    assert_refused(&cluster, "a", "pod has unbound immediate PersistentVolumeClaims");
    bind(&cluster, "data", "v");
    blink().await;
    assert_refused(
        &cluster,
        "a",
        "2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)",
    );
    cluster.api.put::<PersistentVolume>(volume("v", "n2", "1Gi"));
    blink().await;
    assert_eq!(node_of(&cluster, "a"), "n2");

    cluster.api.put::<Pod>(user("b", "2", &["data"]));
    blink().await;
    assert_refused(
        &cluster,
        "b",
        "1 Insufficient cpu, 1 node(s) didn't match PersistentVolume's node affinity",
    );
    cluster
        .api
        .change::<PersistentVolumeClaim>("default", "data", |c| {
            c["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
            c["metadata"]["deletionTimestamp"] = json!(cluster.time());
        });
    blink().await;
    assert_refused(&cluster, "b", "persistentvolumeclaim \"data\" is being deleted");
}

#[tokio::test(start_paused = true)]
async fn pods_of_one_pass_never_take_the_same_static_volume() {
    let cluster = two_nodes();
    for name in ["a", "b", "c"] {
        cluster
            .api
            .put::<PersistentVolumeClaim>(claim(name, "static", "1Gi"));
        cluster.api.put::<Pod>(user(name, "0", &[name]));
    }
    cluster.api.put::<PersistentVolume>(volume("v1", "n1", "1Gi"));
    cluster.api.put::<PersistentVolume>(volume("v2", "n2", "1Gi"));
    let _scheduler = start(&cluster).await;
    let first = claimant(&cluster, "v1");
    let second = claimant(&cluster, "v2");
    assert_ne!(first, second);
    assert_eq!(node_of(&cluster, &first), "", "bound before its claim");
    let waiting: Pod = cluster.api.one("default", &first).unwrap();
    assert_eq!(waiting.status.unwrap().nominated_node_name.as_deref(), Some("n1"));
    bind(&cluster, &first, "v1");
    bind(&cluster, &second, "v2");
    blink().await;
    assert_eq!(
        [node_of(&cluster, &first), node_of(&cluster, &second)],
        ["n1", "n2"]
    );
    assert!(
        events(&cluster, "FailedScheduling")
            .iter()
            .all(|why| !why.contains("PreBind"))
    );

    let third = ["a", "b", "c"]
        .into_iter()
        .find(|n| *n != first && *n != second)
        .unwrap();
    assert_refused(
        &cluster,
        third,
        "2 node(s) didn't find available persistent volumes to bind",
    );
    cluster.api.put::<PersistentVolume>(volume("v3", "n1", "1Gi"));
    blink().await;
    assert_eq!(claimant(&cluster, "v3"), third);
}

#[tokio::test(start_paused = true)]
async fn all_claims_of_a_pod_get_volumes_of_their_own_on_one_node() {
    let cluster = two_nodes();
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("large", "static", "5Gi"));
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("small", "static", "1Gi"));
    for (name, node, size) in [("only", "n1", "9Gi"), ("six", "n2", "6Gi"), ("two", "n2", "2Gi")] {
        cluster.api.put::<PersistentVolume>(volume(name, node, size));
    }
    cluster
        .api
        .put::<Pod>(user("a", "1", &["large", "small", "small"]));
    let _scheduler = start(&cluster).await;
    assert_eq!(
        ["only", "six", "two"].map(|v| claimant(&cluster, v)),
        ["", "large", "small"]
    );
}

#[tokio::test(start_paused = true)]
async fn provisioning_holds_room_blocks_nobody_and_survives_a_leader_change() {
    let cluster = two_nodes();
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("data", "dynamic", "1Gi"));
    cluster.api.put::<Pod>(user("a", "1", &["data"]));
    cluster.api.put::<Pod>(user("b", "1", &["data"]));
    let scheduler = start(&cluster).await;
    let node = selected(&cluster, "data");
    for name in ["x", "y"] {
        cluster.api.put::<Pod>(pod(name, "1", json!({})));
        blink().await;
        assert!(![node.as_str(), ""].contains(&node_of(&cluster, name).as_str()));
    }
    drop(scheduler);
    let _scheduler = start(&cluster).await;
    assert_eq!(node_of(&cluster, "a"), "");
    cluster.api.put::<PersistentVolume>(volume("v", &node, "1Gi"));
    bind(&cluster, "data", "v");
    blink().await;
    assert_eq!(
        [node_of(&cluster, "a"), node_of(&cluster, "b")],
        [node.as_str(); 2]
    );
    assert_eq!(events(&cluster, "FailedScheduling"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn provisioning_obeys_allowed_topologies_and_is_retried_after_a_refusal_or_timeout() {
    let cluster = two_nodes();
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("data", "late", "1Gi"));
    cluster.api.put::<Pod>(user("a", "1", &["data"]));
    let _scheduler = start(&cluster).await;
    let only = |node: &str| json!([{"matchLabelExpressions": [{"key": "kubernetes.io/hostname", "values": [node]}]}]);
    let mut late = class("late", "example.com/disk");
    late["allowedTopologies"] = only("n2");
    cluster.api.put::<StorageClass>(late);
    blink().await;
    assert_eq!(selected(&cluster, "data"), "n2");

    cluster
        .api
        .change::<StorageClass>("", "late", |c| c["allowedTopologies"] = only("n1"));
    cluster
        .api
        .change::<PersistentVolumeClaim>("default", "data", |c| {
            c["metadata"]["annotations"]
                .as_object_mut()
                .unwrap()
                .remove(SELECTED_NODE);
        });
    sleep(Duration::from_secs(3)).await;
    assert_eq!(selected(&cluster, "data"), "n1");
    let has_failed = |why: &str| {
        let text = format!("running PreBind plugin \"VolumeBinding\": binding volumes: {why}");
        events(&cluster, "FailedScheduling").contains(&text)
    };
    assert!(has_failed("provisioning failed for PVC \"data\""));
    assert!(!has_failed("context deadline exceeded"));
    sleep(BIND_TIMEOUT).await;
    assert!(has_failed("context deadline exceeded"));

    cluster.api.put::<PersistentVolume>(volume("v", "n1", "1Gi"));
    bind(&cluster, "data", "v");
    blink().await;
    assert_eq!(node_of(&cluster, "a"), "n1");
}

#[tokio::test(start_paused = true)]
async fn a_pod_moves_to_a_volume_that_was_provisioned_elsewhere() {
    let cluster = two_nodes();
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("data", "dynamic", "1Gi"));
    cluster.api.put::<Pod>(user("a", "1", &["data"]));
    let _scheduler = start(&cluster).await;
    let other = if selected(&cluster, "data") == "n1" {
        "n2"
    } else {
        "n1"
    };
    cluster.api.put::<PersistentVolume>(volume("v", other, "1Gi"));
    bind(&cluster, "data", "v");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node_of(&cluster, "a"), other);
}

#[tokio::test(start_paused = true)]
async fn an_ephemeral_volume_needs_the_claim_that_its_pod_owns() {
    let cluster = two_nodes();
    let volumes = json!([{"name": "tmp", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]);
    let owner: Pod = cluster.api.put(pod("a", "1", json!({"volumes": volumes})));
    let _scheduler = start(&cluster).await;
    assert_refused(
        &cluster,
        "a",
        "waiting for ephemeral volume controller to create the persistentvolumeclaim \"a-tmp\"",
    );
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("a-tmp", "dynamic", "1Gi"));
    blink().await;
    assert_refused(
        &cluster,
        "a",
        "PVC default/a-tmp was not created for pod default/a (pod is not owner)",
    );
    cluster
        .api
        .change::<PersistentVolumeClaim>("default", "a-tmp", |c| {
            c["metadata"]["ownerReferences"] = json!([owner.controller_reference()]);
        });
    blink().await;
    assert_ne!(selected(&cluster, "a-tmp"), "");
}

#[tokio::test(start_paused = true)]
async fn a_read_write_once_pod_claim_has_one_user_which_a_higher_priority_preempts() {
    let cluster = two_nodes();
    let mut data = claim("data", "static", "1Gi");
    data["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    cluster.api.put::<PersistentVolumeClaim>(data);
    cluster
        .api
        .put::<PersistentVolume>(json!({"metadata": {"name": "v"}, "spec": {}}));
    bind(&cluster, "data", "v");
    let _scheduler = start(&cluster).await;
    for name in ["a", "b"] {
        cluster.api.put::<Pod>(user(name, "0", &["data"]));
        blink().await;
    }
    assert_refused(
        &cluster,
        "b",
        "2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod",
    );
    remove(&cluster, "a");
    sleep(Duration::from_secs(1)).await;
    assert_ne!(node_of(&cluster, "b"), "");

    let mut urgent = user("urgent", "0", &["data"]);
    urgent["spec"]["priority"] = json!(10);
    cluster.api.put::<Pod>(urgent);
    blink().await;
    assert!(cluster.api.one::<Pod>("default", "b").is_none());
    assert_ne!(node_of(&cluster, "urgent"), "");
}

#[tokio::test(start_paused = true)]
async fn a_victim_that_only_waits_for_its_volume_is_requeued_and_not_deleted() {
    let cluster = two_nodes();
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim("data", "dynamic", "1Gi"));
    cluster.api.put::<Pod>(user("a", "2", &["data"]));
    let _scheduler = start(&cluster).await;
    let node = selected(&cluster, "data");
    let spec = json!({"priority": 10, "nodeSelector": {"kubernetes.io/hostname": node}});
    cluster.api.put::<Pod>(pod("urgent", "2", spec));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node_of(&cluster, "urgent"), node);
    assert_refused(&cluster, "a", "1 Insufficient cpu");
}

#[tokio::test(start_paused = true)]
async fn zone_labels_of_a_volume_restrict_its_nodes() {
    const ZONE: &str = "topology.kubernetes.io/zone";
    let cluster = two_nodes();
    for (node, zone) in [("n1", "east"), ("n2", "west")] {
        cluster
            .api
            .change::<Node>("", node, |n| n["metadata"]["labels"][ZONE] = json!(zone));
    }
    cluster.api.put::<PersistentVolumeClaim>(claim("data", "", "1Gi"));
    cluster
        .api
        .put::<PersistentVolume>(json!({"metadata": {"name": "v", "labels": {ZONE: "north__west"}}}));
    bind(&cluster, "data", "v");
    let _scheduler = start(&cluster).await;
    for name in ["a", "b"] {
        cluster.api.put::<Pod>(user(name, "2", &["data"]));
        blink().await;
    }
    assert_eq!(node_of(&cluster, "a"), "n2");
    assert_refused(&cluster, "b", "1 node(s) had no available volume zone");
}
