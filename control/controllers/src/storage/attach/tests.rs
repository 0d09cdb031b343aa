//! Tests of the attach/detach controller, which act as the attacher and the nodes.

use k8s_openapi::api::core::v1::Event;
use serde_json::{Value, json};

use super::{plan::UNMOUNT_TIMEOUT, *};
use crate::{
    machinery::Recorder,
    testing::{Cluster, crash::kill_at_every_write},
};

const NAME: &str = "kubernetes.io/csi/disk^1";

/// Lets time pass, in which these nodes stay alive.
async fn pass(cluster: &Cluster, seconds: u64, alive: &[&str]) {
    for _ in 0..seconds {
        alive.iter().for_each(|node| cluster.beat(node));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn step(cluster: &Cluster) {
    pass(cluster, 1, &["n1", "n2"]).await;
}

fn claim(cluster: &Cluster, name: &str, volume: &str) {
    cluster.api.put::<PersistentVolumeClaim>(
        json!({"metadata": {"namespace": "default", "name": name}, "spec": {"volumeName": volume}}),
    );
}

/// Adds a PersistentVolume and its claim. All have the same handle.
fn volume(cluster: &Cluster, name: &str, mode: &str) {
    cluster.api.put::<PersistentVolume>(json!({"metadata": {"name": name}, "spec": {"accessModes": [mode], "csi": {"driver": "disk", "volumeHandle": "1"}}}));
    claim(cluster, name, name);
}

fn pod(cluster: &Cluster, name: &str, node: &str, claim: &str) {
    cluster.api.put::<Pod>(json!({"metadata": {"namespace": "default", "name": name},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 30, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}}));
}

fn finish(cluster: &Cluster, pod: &str) {
    cluster
        .api
        .change::<Pod>("default", pod, |p| p["status"]["phase"] = json!("Succeeded"));
}

fn set_in_use(cluster: &Cluster, names: &[&str]) {
    cluster
        .api
        .change::<Node>("", "n1", |n| n["status"]["volumesInUse"] = json!(names));
}

/// Changes the VolumeAttachment of n1.
fn attacher(cluster: &Cluster, change: impl FnOnce(&mut Value)) {
    cluster.api.change::<VolumeAttachment>(
        "",
        "csi-48885e614c98f7f0d6505a31c03dc409636cdb1c1bb8b8c7794962e62a349981",
        change,
    );
}

/// Lists the nodes with a VolumeAttachment.
fn holders(cluster: &Cluster) -> Vec<String> {
    cluster
        .api
        .all::<VolumeAttachment>()
        .into_iter()
        .map(|a| a.spec.node_name)
        .collect()
}

fn is_reported(cluster: &Cluster) -> bool {
    plan::attached(&cluster.api.one("", "n1").unwrap())
        .iter()
        .any(|volume| volume.name == NAME)
}

fn has_event(cluster: &Cluster, part: &str) -> bool {
    cluster
        .api
        .all::<Event>()
        .into_iter()
        .filter_map(|e| e.message)
        .any(|message| message.contains(part))
}

/// Starts with the pod `a` on n1, which is older than its claim `v`.
async fn requested(mode: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.node("n1", "2");
    cluster.node("n2", "2");
    cluster.start();
    pod(&cluster, "a", "n1", "v");
    step(&cluster).await;
    volume(&cluster, "v", mode);
    step(&cluster).await;
    cluster
}

/// Starts with the volume mounted on n1, and the pod `b` waiting for it on n2.
async fn contended() -> Cluster {
    let cluster = requested("ReadWriteOnce").await;
    attacher(&cluster, |a| a["status"] = json!({"attached": true}));
    set_in_use(&cluster, &[NAME]);
    pod(&cluster, "b", "n2", "v");
    step(&cluster).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_volume_moves_only_after_its_unmount_and_its_detach() {
    let mut cluster = contended().await;
    assert!(is_reported(&cluster) && has_event(&cluster, "Attach succeeded"));
    assert!(has_event(&cluster, "Volume is already used by pod(s) a"));
    attacher(&cluster, |a| {
        a["metadata"]["finalizers"] = json!(["external-attacher/disk"])
    });
    finish(&cluster, "a");
    cluster.restart().await;
    pass(&cluster, 2 * UNMOUNT_TIMEOUT.as_secs(), &["n1", "n2"]).await;
    assert!(is_reported(&cluster), "taken from a ready node");
    set_in_use(&cluster, &[]);
    step(&cluster).await;
    assert!(!is_reported(&cluster));
    assert_eq!(holders(&cluster), ["n1"]);
    attacher(&cluster, |a| a["metadata"]["finalizers"] = json!([]));
    step(&cluster).await;
    assert_eq!(holders(&cluster), ["n2"]);
}

#[tokio::test(start_paused = true)]
async fn a_move_survives_a_new_leader_after_any_write() {
    let release = |cluster: &Cluster| {
        finish(cluster, "a");
        set_in_use(cluster, &[]);
    };
    let outcome = kill_at_every_write(contended, release, |c| (holders(c), is_reported(c))).await;
    assert_eq!(outcome, (vec!["n2".to_owned()], false));
}

#[tokio::test(start_paused = true)]
async fn a_silent_or_deleted_node_loses_a_mounted_volume_after_the_timeout() {
    for is_deleted in [false, true] {
        let cluster = contended().await;
        finish(&cluster, "a");
        if is_deleted {
            cluster.api.remove::<Node>("", "n1", &DeleteOptions::default());
        }
        pass(&cluster, UNMOUNT_TIMEOUT.as_secs() - 1, &["n2"]).await;
        assert_eq!(holders(&cluster), ["n1"]);
        pass(&cluster, 60, &["n2"]).await;
        assert_eq!(holders(&cluster), ["n2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_pod_keeps_its_volume_until_its_node_is_out_of_service() {
    let cluster = contended().await;
    cluster.api.change::<Pod>("default", "a", |p| {
        p["status"]["containerStatuses"] = json!([{"name": "c", "state": {"running": {}}}])
    });
    pass(&cluster, 3 * UNMOUNT_TIMEOUT.as_secs(), &["n2"]).await;
    assert_eq!(holders(&cluster), ["n1"]);
    cluster.api.change::<Node>("", "n1", |n| {
        n["spec"]["taints"] = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}])
    });
    pass(&cluster, 1, &["n2"]).await;
    assert_eq!(holders(&cluster), ["n2"]);
}

#[tokio::test(start_paused = true)]
async fn a_second_node_needs_a_shared_mode_and_a_claim_that_is_bound() {
    for (mode, count) in [("ReadWriteOnce", 1), ("ReadWriteMany", 2), ("ReadOnlyMany", 2)] {
        let cluster = requested(mode).await;
        claim(&cluster, "foreign", "v");
        pod(&cluster, "b", "n2", "foreign");
        pod(&cluster, "c", "absent", "v");
        step(&cluster).await;
        assert_eq!(holders(&cluster), ["n1"]);
        volume(&cluster, "alias", mode);
        pod(&cluster, "d", "n2", "alias");
        step(&cluster).await;
        assert_eq!(holders(&cluster).len(), count, "{mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn pods_hear_of_a_failing_attacher_until_the_driver_needs_none() {
    let cluster = requested("ReadWriteOnce").await;
    assert!(!has_event(&cluster, "Attach failed"));
    pass(&cluster, 121, &["n1", "n2"]).await;
    assert!(has_event(
        &cluster,
        "timed out waiting for external-attacher of disk"
    ));
    attacher(&cluster, |a| {
        a["status"] = json!({"attachError": {"message": "no such disk"}})
    });
    step(&cluster).await;
    assert!(has_event(&cluster, "no such disk") && !is_reported(&cluster));
    cluster
        .api
        .put::<VolumeAttachment>(json!({"metadata": {"name": "manual"}, "spec": {"nodeName": "n2"}}));
    cluster
        .api
        .put::<CSIDriver>(json!({"metadata": {"name": "disk"}, "spec": {"attachRequired": false}}));
    step(&cluster).await;
    assert_eq!(holders(&cluster), ["n2"]);
}

#[tokio::test(start_paused = true)]
async fn stale_caches_cause_no_second_attachment_and_no_detach() {
    let mut cluster = contended().await;
    cluster.stop().await;
    // These caches have only what is read here.
    let client = Client::new(
        "test",
        cluster.api.clone(),
        Arc::default(),
        Recorder::new(cluster.clock.clone(), Arc::default()),
        cluster.clock.clone(),
    );
    client.live::<Pod>("default", "b").await.unwrap();
    client
        .live::<PersistentVolumeClaim>("default", "v")
        .await
        .unwrap();
    client.live::<PersistentVolume>("", "v").await.unwrap();
    let controller = Controller::new(client.clone());
    assert!(matches!(controller.reconcile("n2").await, Err(Error::Wait(_))));

    set_in_use(&cluster, &[]);
    client.live::<Node>("", "n1").await.unwrap();
    set_in_use(&cluster, &[NAME]);
    client
        .live::<VolumeAttachment>("", cluster.api.all::<VolumeAttachment>()[0].name())
        .await
        .unwrap();
    controller.reconcile("n1").await.unwrap();
    assert_eq!(holders(&cluster), ["n1"]);
}
