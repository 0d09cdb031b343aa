//! The Node authorizer and NodeRestriction for CSI volumes.

use serde_json::{Value, json};

use super::{DEFAULT, MERGE, cluster, create, named};
use crate::support::{Client, Cluster};

const STORAGE: &str = "/apis/storage.k8s.io/v1";

fn node(cluster: &Cluster, name: &str) -> anyhow::Result<Client> {
    cluster.client(Some(
        &cluster.identity(&format!("system:node:{name}"), &["system:nodes"])?,
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_writes_its_own_csi_node_and_reads_its_own_attachments() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let own = node(&cluster, "n1")?;
    let other = node(&cluster, "n2")?;
    let all = format!("{STORAGE}/csinodes");
    let drivers = json!({"metadata": {"name": "n1"}, "spec": {"drivers": [{"name": "disk", "nodeID": "1"}]}});
    assert_eq!(other.post(&all, &drivers).await?.code, 403);
    create(&own, &all, drivers.clone()).await?;
    let attachment = json!({"metadata": {"name": "a"},
        "spec": {"attacher": "disk", "nodeName": "n1", "source": {"persistentVolumeName": "v"}}});
    let attachments = format!("{STORAGE}/volumeattachments");
    assert_eq!(own.post(&attachments, &attachment).await?.code, 403);
    create(&admin, &attachments, attachment).await?;
    for (node, code) in [(&other, 403), (&own, 200)] {
        let path = format!("{all}/n1");
        assert_eq!(node.get(&path).await?.code, code);
        assert_eq!(node.patch(&path, MERGE, &drivers).await?.code, code);
        assert_eq!(node.delete(&path, &json!({})).await?.code, code);
        assert_eq!(node.get(&format!("{attachments}/a")).await?.code, code);
    }
    for (plural, code) in [("csidrivers", 200), ("csinodes", 403), ("volumeattachments", 403)] {
        let path = format!("{STORAGE}/{plural}");
        assert_eq!(own.get(&path).await?.code, code, "{plural}");
        assert_eq!(own.delete(&path, &json!({})).await?.code, 403, "{plural}");
    }
    let attached = json!({"status": {"attached": true}});
    assert_eq!(
        own.patch(&format!("{attachments}/a/status"), MERGE, &attached)
            .await?
            .code,
        403
    );

    create(&own, "/api/v1/nodes", named("n1")).await?;
    let report = json!({"metadata": {"labels": {"topology.disk.example.com/rack": "a", "topology.kubernetes.io/zone": "a"}},
        "status": {"volumesInUse": ["kubernetes.io/csi/disk^1"]}});
    assert_eq!(
        own.patch("/api/v1/nodes/n1/status", MERGE, &report).await?.code,
        200
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_volume_gives_its_node_secrets_tokens_and_the_resize_status() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    for name in ["disk", "inline", "unused"] {
        let driver = json!({"metadata": {"name": name}, "spec": {"tokenRequests": [{"audience": name}]}});
        create(&admin, &format!("{STORAGE}/csidrivers"), driver).await?;
    }
    // Each node has a pod whose claim names the volume, which is bound to that of n1.
    let claims = format!("{DEFAULT}/persistentvolumeclaims");
    let mut pods = Vec::new();
    for name in ["n1", "n2"] {
        let claim = json!({"metadata": {"name": name},
            "spec": {"volumeName": "v", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        create(&admin, &claims, claim).await?;
        let pod = json!({"metadata": {"name": name}, "spec": {"nodeName": name, "containers": [{"name": "c", "image": "a"}], "volumes": [
            {"name": "a", "persistentVolumeClaim": {"claimName": name}},
            {"name": "b", "csi": {"driver": "inline", "nodePublishSecretRef": {"name": name}}}]}});
        pods.push(create(&admin, &format!("{DEFAULT}/pods"), pod).await?);
    }
    let secret = |name| json!({"namespace": "kube-system", "name": name});
    let uid = admin.get(&format!("{claims}/n1")).await?.json()["metadata"]["uid"].clone();
    let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "claimRef": {"namespace": "default", "name": "n1", "uid": uid},
        "csi": {"driver": "disk", "volumeHandle": "1", "nodeStageSecretRef": secret("stage"), "nodePublishSecretRef": secret("publish"),
            "nodeExpandSecretRef": secret("expand"), "controllerPublishSecretRef": secret("admin"), "controllerExpandSecretRef": secret("admin")}}});
    create(&admin, "/api/v1/persistentvolumes", volume).await?;
    let own = node(&cluster, "n1")?;
    let other = node(&cluster, "n2")?;

    // No Secret exists, so 404 means allowed.
    for (namespace, name, code) in [
        ("kube-system", "stage", 404),
        ("kube-system", "publish", 404),
        ("kube-system", "expand", 404),
        ("default", "n1", 404),
        ("kube-system", "admin", 403),
        ("default", "stage", 403),
        ("kube-system", "n1", 403),
    ] {
        let path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
        assert_eq!(
            (own.get(&path).await?.code, other.get(&path).await?.code),
            (code, 403),
            "{path}"
        );
    }

    let ask = async |node: &Client, pod: &Value, audience: &str| {
        let name = &pod["metadata"]["name"];
        let uid = &pod["metadata"]["uid"];
        let request = json!({"spec": {"audiences": [audience], "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}}});
        anyhow::Ok(
            node.post(&format!("{DEFAULT}/serviceaccounts/default/token"), &request)
                .await?
                .code,
        )
    };
    assert_eq!(ask(&own, &pods[0], "disk").await?, 201);
    assert_eq!(ask(&own, &pods[0], "inline").await?, 201);
    assert_eq!(ask(&own, &pods[0], "unused").await?, 403);
    assert_eq!(ask(&other, &pods[1], "disk").await?, 403);

    let resized = json!({"status": {"capacity": {"storage": "2Gi"}, "allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}}});
    for (node, path, patch, code) in [
        (&own, "n1/status", &resized, 200),
        (&own, "n1", &resized, 403),
        (&other, "n1/status", &resized, 403),
        (&other, "n2/status", &resized, 403),
        (&own, "n1/status", &json!({"status": {"phase": "Lost"}}), 403),
        (&own, "n1/status", &json!({"metadata": {"finalizers": null}}), 403),
        (
            &own,
            "n1/status",
            &json!({"metadata": {"annotations": {"a": "b"}}}),
            403,
        ),
    ] {
        assert_eq!(
            node.patch(&format!("{claims}/{path}"), MERGE, patch).await?.code,
            code,
            "{path} {patch}"
        );
    }
    cluster.stop().await;
    Ok(())
}
