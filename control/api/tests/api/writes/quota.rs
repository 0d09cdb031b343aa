//! ResourceQuota admission. No controller runs here, so `status.used` is admission's alone.

use futures::future::try_join_all;
use serde_json::{Value, json};

use super::{DEFAULT, members::Network, pod, service_account};
use crate::support::{Answer, Client, Cluster};

const MERGE: &str = "merge-patch+json";

async fn create(client: &Client, plural: &str, name: &str, spec: Value) -> anyhow::Result<u16> {
    let object = json!({"metadata": {"name": name}, "spec": spec});
    Ok(client.post(&format!("{DEFAULT}/{plural}"), &object).await?.code)
}

async fn create_map(client: &Client, name: &str) -> anyhow::Result<Answer> {
    let map = json!({"metadata": {"name": name}});
    client.post(&format!("{DEFAULT}/configmaps"), &map).await
}

async fn limit(client: &Client, name: &str, spec: Value) -> anyhow::Result<()> {
    assert_eq!(create(client, "resourcequotas", name, spec).await?, 201);
    Ok(())
}

async fn used(client: &Client, name: &str) -> anyhow::Result<Value> {
    let quota = client.get(&format!("{DEFAULT}/resourcequotas/{name}")).await?;
    Ok(quota.json()["status"]["used"].take())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_stored_object_is_charged_and_to_all_quotas_or_none() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let pods = format!("{DEFAULT}/pods");
    let dry = format!("{DEFAULT}/pods?dryRun=All");
    assert_eq!(admin.post(&pods, &pod("older")).await?.code, 201);
    limit(&admin, "a", json!({"hard": {"pods": "9"}})).await?;
    limit(&admin, "b", json!({"hard": {"pods": "2"}})).await?;
    assert_eq!(admin.post(&dry, &pod("p")).await?.code, 201);
    assert_eq!(admin.post(&pods, &pod("older")).await?.code, 409);
    assert_eq!(used(&admin, "a").await?, Value::Null);
    assert_eq!(admin.post(&pods, &pod("p")).await?.code, 201);
    for path in [&pods, &dry] {
        assert_eq!(
            admin.post(path, &pod("q")).await?.json()["message"],
            r#"pods "q" is forbidden: exceeded quota: b, requested: pods=1, used: pods=2, limited: pods=2"#
        );
        assert_eq!(admin.post(path, &pod("p")).await?.code, 409);
    }
    assert_eq!(used(&admin, "a").await?, json!({"pods": "2"}));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_are_charged_their_increase() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    limit(
        &admin,
        "q",
        json!({"hard": {"cpu": "2", "services.nodeports": "1"}}),
    )
    .await?;
    limit(
        &admin,
        "jobs",
        json!({"hard": {"pods": "0"}, "scopes": ["Terminating"]}),
    )
    .await?;
    let spec = |cpu: &str| json!({"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}}]});
    assert_eq!(create(&admin, "pods", "p", spec("1")).await?, 201);
    for name in ["a", "b"] {
        assert_eq!(
            create(&admin, "services", name, json!({"ports": [{"port": 80}]})).await?,
            201
        );
    }
    for (path, spec, code) in [
        ("pods/p/resize?dryRun=All", spec("3"), 403),
        ("pods/p/resize", spec("3"), 403),
        ("pods/p/resize", spec("2"), 200),
        ("pods/p", json!({"activeDeadlineSeconds": 5}), 403),
        ("services/a", json!({"type": "NodePort"}), 200),
        ("services/b", json!({"type": "NodePort"}), 403),
    ] {
        let url = format!("{DEFAULT}/{path}");
        let patch = json!({"spec": spec});
        let answer = admin.patch(&url, "strategic-merge-patch+json", &patch).await?;
        assert_eq!(answer.code, code, "{path}: {:?}", answer.body);
    }
    assert_eq!(
        used(&admin, "q").await?,
        json!({"cpu": "2", "services.nodeports": "1"})
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_creates_through_two_servers_fill_a_quota_exactly() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let stores = Network::default().three(dir.path()).await?;
    let servers = [
        Cluster::start_over(&stores[0]).await?,
        Cluster::start_over(&stores[2]).await?,
    ];
    let clients = [servers[0].admin()?, servers[1].admin()?];
    limit(&clients[0], "q", json!({"hard": {"configmaps": "70"}})).await?;
    let names: Vec<String> = (0..80).map(|number| format!("m{number}")).collect();
    let creates = names
        .iter()
        .zip(clients.iter().cycle())
        .map(|(name, client)| create_map(client, name));
    let answers = try_join_all(creates).await?;
    let count = |code| answers.iter().filter(|answer| answer.code == code).count();
    assert_eq!((count(201), count(403)), (70, 10));
    assert_eq!(used(&clients[1], "q").await?, json!({"configmaps": "70"}));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_behind_obeys_the_current_quota() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::default();
    let stores = network.three(dir.path()).await?;
    let servers = [
        Cluster::start_over(&stores[0]).await?,
        Cluster::start_over(&stores[1]).await?,
    ];
    let leader = servers[0].admin()?;
    let slow = servers[1].admin()?;
    let quota = format!("{DEFAULT}/resourcequotas/q");
    let set = |count: Value| json!({"spec": {"hard": {"configmaps": count}}});
    assert_eq!(create_map(&slow, "first").await?.code, 201);

    network.hold();
    limit(&leader, "q", json!({"hard": {"configmaps": "1"}})).await?;
    assert_eq!(
        network.behind(create_map(&slow, "a")).await?.code,
        403,
        "a new quota"
    );

    network.hold();
    assert_eq!(leader.patch(&quota, MERGE, &set(json!("2"))).await?.code, 200);
    assert_eq!(
        network.behind(create_map(&slow, "a")).await?.code,
        201,
        "a higher limit"
    );

    assert_eq!(slow.patch(&quota, MERGE, &set(Value::Null)).await?.code, 200);
    network.hold();
    assert_eq!(leader.patch(&quota, MERGE, &set(json!("2"))).await?.code, 200);
    assert_eq!(
        network.behind(create_map(&slow, "b")).await?.code,
        403,
        "a new limit"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_level_resize_needs_quota_and_a_node_that_applies_it() -> anyhow::Result<()> {
    const PATCH: &str = "strategic-merge-patch+json";
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    limit(&admin, "q", json!({"hard": {"cpu": "2"}})).await?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}});
    assert_eq!(admin.post("/api/v1/nodes", &node).await?.code, 201);
    let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let spec = json!({"nodeName": "n", "resources": cpu("1"), "containers": [{"name": "c", "image": "i"}]});
    assert_eq!(create(&admin, "pods", "p", spec).await?, 201);
    let feature = "InPlacePodLevelResourcesVerticalScaling";
    for (declared, amount, code) in [("Other", "2", 403), (feature, "3", 403), (feature, "2", 200)] {
        let status = json!({"status": {"declaredFeatures": [declared], "allocatable": {"cpu": "4"}}});
        assert_eq!(
            admin.patch("/api/v1/nodes/n/status", PATCH, &status).await?.code,
            200
        );
        let patch = json!({"spec": {"resources": cpu(amount)}});
        let answer = admin
            .patch(&format!("{DEFAULT}/pods/p/resize"), PATCH, &patch)
            .await?;
        assert_eq!(answer.code, code, "{:?}", answer.body);
    }
    cluster.stop().await;
    Ok(())
}
