//! Admission of pods.

use serde_json::{Value, json};

use super::{DEFAULT, pod, service_account};
use crate::support::Cluster;

const PATCH: &str = "strategic-merge-patch+json";

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_beyond_the_node_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let containers =
        |cpu: &str| json!([{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]);
    let bound = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": containers("1")}});
    assert_eq!(admin.post(&format!("{DEFAULT}/pods"), &bound).await?.code, 201);
    let path = format!("{DEFAULT}/pods/p/resize");
    let to = |cpu: &str| json!({"spec": {"containers": containers(cpu)}});
    let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "2"}}});
    assert_eq!(admin.post("/api/v1/nodes", &node).await?.code, 201);
    let fitting = admin.patch(&path, PATCH, &to("2")).await?;
    assert_eq!((fitting.code, fitting.warnings().as_str()), (200, ""));
    let beyond = admin.patch(&path, PATCH, &to("2001m")).await?;
    assert_eq!(beyond.code, 403);
    let status = beyond.json();
    assert_eq!(status["details"]["causes"][0]["reason"], "NodeCapacity");
    let message = status["message"].as_str().unwrap_or_default();
    assert!(
        message.ends_with("cpu, requested: 2001, allocatable: 2000"),
        "{message}"
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_can_do_without_its_token() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    for (name, is_mounted) in [("with", true), ("without", false)] {
        let mut object = pod(name);
        object["spec"]["automountServiceAccountToken"] = json!(is_mounted);
        let made = admin.post(&format!("{DEFAULT}/pods"), &object).await?;
        assert_eq!(made.code, 201);
        assert_eq!(made.json()["spec"]["volumes"] != Value::Null, is_mounted);
    }
    cluster.stop().await;
    Ok(())
}
