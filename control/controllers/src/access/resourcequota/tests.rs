use std::time::Duration;

use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, PersistentVolumeClaim, Pod, ResourceQuota},
    storage::v1::StorageClass,
};
use serde_json::{Value, json};
use skiff_protocol::names::{
    class_alias,
    local_volume::{PROVISIONER, VOLUME_DIR},
};

use crate::{DeleteOptions, storage::volume::matching::SELECTED_NODE, testing::Cluster};

const SECOND: Duration = Duration::from_secs(1);

/// A quota, a ConfigMap and the pods `a`, `b` and `c`, on a node whose agent does nothing.
fn cluster() -> Cluster {
    let cluster = Cluster::new();
    cluster.node("n1", "8");
    let metadata = |name: &str| json!({"namespace": "default", "name": name});
    let hard = json!({"cpu": "9", "count/pods": "9", "configmaps": "9", "count/widgets.example.com": "9"});
    cluster
        .api
        .put::<ResourceQuota>(json!({"metadata": metadata("q"), "spec": {"hard": hard}}));
    cluster.api.put::<ConfigMap>(json!({"metadata": metadata("m")}));
    for name in ["a", "b", "c"] {
        cluster
            .api
            .put::<Pod>(json!({"metadata": metadata(name), "spec": {
                "nodeName": "n1", "terminationGracePeriodSeconds": 5,
                "containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}],
            }}));
    }
    cluster
}

async fn used_after(cluster: &Cluster, time: Duration) -> Value {
    tokio::time::sleep(time).await;
    let quota: ResourceQuota = cluster.api.one("default", "q").unwrap();
    let status = quota.status.unwrap();
    assert_eq!(status.hard, quota.spec.unwrap().hard);
    json!(status.used)
}

/// The expected usage; `kube-root-ca.crt` is one of the ConfigMaps.
fn usage(cpu: &str, config_maps: &str) -> Value {
    json!({"cpu": cpu, "count/pods": "3", "configmaps": config_maps})
}

/// The in-memory API charges nothing, so the CA has to exist before the quota is counted.
async fn start(cluster: &mut Cluster) {
    cluster.start();
    tokio::time::sleep(SECOND).await;
    cluster
        .api
        .change::<ResourceQuota>("default", "q", |quota| quota["status"] = json!({}));
}

#[tokio::test(start_paused = true)]
async fn usage_is_released_by_deletes_ended_pods_resizes_and_expired_grace_periods() {
    let mut cluster = cluster();
    start(&mut cluster).await;
    assert_eq!(used_after(&cluster, SECOND).await, usage("3", "2"));
    let api = cluster.api.clone();
    api.remove::<ConfigMap>("default", "m", &DeleteOptions::default());
    assert_eq!(used_after(&cluster, SECOND).await, usage("3", "1"));
    api.change::<Pod>("default", "a", |pod| {
        pod["status"] = json!({"phase": "Succeeded"})
    });
    assert_eq!(used_after(&cluster, SECOND).await, usage("2", "1"));
    api.change::<Pod>("default", "b", |pod| {
        pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("500m");
    });
    assert_eq!(used_after(&cluster, SECOND).await, usage("1500m", "1"));
    api.remove::<Pod>("default", "c", &DeleteOptions::default());
    assert_eq!(used_after(&cluster, SECOND).await, usage("1500m", "1"));
    assert_eq!(used_after(&cluster, 7 * SECOND).await, usage("500m", "1"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_it_releases_what_was_deleted_meanwhile() {
    for writes in 0..3 {
        let mut cluster = cluster();
        start(&mut cluster).await;
        cluster.api.die_after(Some(writes));
        tokio::time::sleep(SECOND).await;
        cluster
            .api
            .remove::<ConfigMap>("default", "m", &DeleteOptions::default());
        tokio::time::sleep(SECOND).await;
        cluster.restart().await;
        assert_eq!(used_after(&cluster, SECOND).await, usage("3", "1"));
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_class_counts_the_claims_of_its_aliases_and_keeps_their_volumes_when_an_alias_ends() {
    const COUNT: &str = "local.storageclass.storage.k8s.io/persistentvolumeclaims";
    let mut cluster = Cluster::new();
    let api = cluster.api.clone();
    api.put::<StorageClass>(json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER,
        "volumeBindingMode": "WaitForFirstConsumer"}));
    api.put::<ResourceQuota>(
        json!({"metadata": {"namespace": "default", "name": "q"}, "spec": {"hard": {COUNT: "9"}}}),
    );
    cluster.node("n1", "8");
    api.change::<Node>("", "n1", |node| {
        node["metadata"]["annotations"] = json!({VOLUME_DIR: "/disk"})
    });
    for (name, annotations) in [("bound", json!({SELECTED_NODE: "n1"})), ("pending", json!({}))] {
        api.put::<PersistentVolumeClaim>(json!({
            "metadata": {"namespace": "default", "name": name, "annotations": annotations},
            "spec": {"storageClassName": "standard", "resources": {"requests": {"storage": "1Gi"}}}}));
    }
    cluster.start();
    assert_eq!(used_after(&cluster, 3 * SECOND).await, json!({COUNT: "0"}));
    for (mark, count) in [("true", "2"), ("false", "1"), ("true", "2")] {
        api.change::<StorageClass>("", "local", |class| {
            class["metadata"]["annotations"] = json!({class_alias::ANNOTATION: mark})
        });
        assert_eq!(used_after(&cluster, 3 * SECOND).await, json!({COUNT: count}));
    }
    api.put::<StorageClass>(json!({"metadata": {"name": "standard"}, "provisioner": "other"}));
    assert_eq!(used_after(&cluster, 3 * SECOND).await, json!({COUNT: "1"}));
}
