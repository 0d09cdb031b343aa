use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};

use super::{
    volumes::{claim, class, selected, user},
    *,
};
use crate::machinery::Object;

/// Starts one node, and the driver and class `disk`.
async fn with_driver(spec: Value) -> Cluster {
    let cluster = cluster(&[("n1", "2")]).await;
    cluster.api.put::<StorageClass>(class("disk", "disk"));
    cluster
        .api
        .put::<CSIDriver>(json!({"metadata": {"name": "disk"}, "spec": spec}));
    cluster
}

async fn register(cluster: &Cluster, limit: i32) {
    cluster.api.put::<CSINode>(json!({"metadata": {"name": "n1"}, "spec": {"drivers": [{"name": "disk", "allocatable": {"count": limit}}]}}));
    blink().await;
}

/// Adds a pod and its claim.
async fn add(cluster: &Cluster, name: &str, priority: i32) {
    cluster
        .api
        .put::<PersistentVolumeClaim>(claim(name, "disk", "2Gi"));
    let mut pod = user(name, "0", &[name]);
    pod["spec"]["priority"] = json!(priority);
    cluster.api.put::<Pod>(pod);
    blink().await;
}

async fn provision(cluster: &Cluster, name: &str) {
    cluster.api.put::<PersistentVolume>(json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
        "claimRef": {"namespace": "default", "name": name}, "csi": {"driver": "disk", "volumeHandle": name}}}));
    blink().await;
}

#[tokio::test(start_paused = true)]
async fn the_limit_counts_volumes_being_provisioned_and_shared_ones_once() {
    let cluster = with_driver(json!({"preventPodSchedulingIfMissing": true})).await;
    add(&cluster, "a", 0).await;
    assert_refused(&cluster, "a", "1 disk CSI driver is not installed on the node");
    register(&cluster, 1).await;
    add(&cluster, "b", 0).await;
    assert_refused(&cluster, "b", "1 node(s) exceed max volume count");
    provision(&cluster, "a").await;
    cluster.api.put::<Pod>(user("sharing", "0", &["a"]));
    blink().await;
    assert_eq!(
        [node_of(&cluster, "sharing"), selected(&cluster, "b")],
        ["n1", ""]
    );
    cluster.api.change::<CSINode>("", "n1", |n| {
        n["spec"]["drivers"][0]["allocatable"]["count"] = json!(2)
    });
    blink().await;
    assert_eq!(selected(&cluster, "b"), "n1");
}

#[tokio::test(start_paused = true)]
async fn preemption_frees_one_attachment_and_waits_for_its_detach() {
    let cluster = with_driver(json!({})).await;
    register(&cluster, 2).await;
    for (name, priority) in [("low", 1), ("middle", 2)] {
        add(&cluster, name, priority).await;
        provision(&cluster, name).await;
    }
    let set_finalizers = |finalizers: Value| {
        for attachment in cluster.api.all::<VolumeAttachment>() {
            cluster
                .api
                .change::<VolumeAttachment>("", attachment.name(), |a| {
                    a["metadata"]["finalizers"] = finalizers.clone()
                });
        }
    };
    set_finalizers(json!(["external-attacher/disk"]));
    add(&cluster, "high", 3).await;
    cluster.settle(Duration::from_secs(20)).await;
    let left = cluster.api.all::<Pod>();
    assert_eq!(
        left.iter().map(Object::name).collect::<Vec<_>>(),
        ["high", "middle"]
    );
    assert_eq!(selected(&cluster, "high"), "");
    set_finalizers(json!([]));
    blink().await;
    assert_eq!(selected(&cluster, "high"), "n1");
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_provisioned_where_its_class_has_capacity() {
    let cluster = with_driver(json!({"storageCapacity": true})).await;
    cluster.node("n2", "2");
    add(&cluster, "a", 0).await;
    let on_n2 = json!({"matchLabels": {"kubernetes.io/hostname": "n2"}});
    for (name, class, topology, capacity, maximum) in [
        ("small", "disk", json!({}), "1Gi", None),
        ("fragmented", "disk", json!({}), "9Gi", Some("1Gi")),
        ("other", "other", json!({}), "9Gi", None),
        ("unreachable", "disk", Value::Null, "9Gi", None),
        ("enough", "disk", on_n2, "2Gi", None),
    ] {
        assert_refused(&cluster, "a", "2 node(s) did not have enough free storage");
        assert_eq!(selected(&cluster, "a"), "", "before {name}");
        cluster.api.put::<CSIStorageCapacity>(json!({"metadata": {"namespace": "default", "name": name},
            "storageClassName": class, "nodeTopology": topology, "capacity": capacity, "maximumVolumeSize": maximum}));
        blink().await;
    }
    assert_eq!(selected(&cluster, "a"), "n2");
}
