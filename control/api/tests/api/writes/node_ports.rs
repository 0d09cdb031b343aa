//! The numbers that load balancers, external IPs and host ports share with node ports.

use serde_json::{Value, json};

use super::DEFAULT;
use crate::support::{Answer, Client, Cluster, eventually, put_raw};

const MERGE: &str = "merge-patch+json";
const RED: &str = "/api/v1/namespaces/kube-public/services";

fn ports(numbers: impl IntoIterator<Item = u16>) -> Value {
    let port = |number: u16| json!({"name": format!("p{number}"), "port": number});
    numbers.into_iter().map(port).collect()
}

/// Returns a LoadBalancer without node ports.
fn balancer(name: &str, numbers: impl IntoIterator<Item = u16>) -> Value {
    json!({"metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports(numbers)}})
}

/// Creates a Service with this node port in the namespace `default`, and returns the status code.
async fn take(client: &Client, number: u16) -> anyhow::Result<u16> {
    let service = json!({"metadata": {"generateName": "blue-"},
        "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]}});
    Ok(client.post(&format!("{DEFAULT}/services"), &service).await?.code)
}

#[track_caller]
fn assert_refused(answer: &Answer, text: &str) {
    let message = answer.json()["message"].to_string();
    assert!(message.contains(text), "{} {message}", answer.code);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_number_is_either_a_node_port_or_the_port_of_a_load_balancer_or_external_ip() -> anyhow::Result<()>
{
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    assert_eq!(client.post(RED, &balancer("a", [30001])).await?.code, 201);
    assert_eq!(take(&client, 30001).await?, 422);
    let mut checked = balancer("checked", [80]);
    checked["spec"]["externalTrafficPolicy"] = json!("Local");
    checked["spec"]["healthCheckNodePort"] = json!(30001);
    assert_refused(&client.post(RED, &checked).await?, "already allocated");

    assert_eq!(take(&client, 30002).await?, 201);
    assert_refused(
        &client.post(RED, &balancer("b", [30002])).await?,
        "already allocated",
    );
    let inside = json!({"metadata": {"name": "inside"}, "spec": {"ports": ports([30002])}});
    assert_eq!(client.post(RED, &inside).await?.code, 201);
    let external = json!({"spec": {"externalIPs": ["192.0.2.1"]}});
    assert_refused(
        &client.patch(&format!("{RED}/inside"), MERGE, &external).await?,
        "already allocated",
    );

    // A Service may use its own number in both ways, and releases it with its last use.
    let path = format!("{RED}/a");
    for (port, code) in [
        (json!({"port": 30001, "nodePort": 30001}), 422),
        (json!({"port": 30001, "nodePort": 30003}), 422),
        (json!({"port": 30004, "nodePort": 30003}), 201),
    ] {
        let changed = client
            .patch(&path, MERGE, &json!({"spec": {"ports": [port]}}))
            .await?;
        assert_eq!(changed.code, 200, "{:?}", changed.body);
        assert_eq!(take(&client, 30001).await?, code, "{port}");
    }
    client.delete(&path, &json!({})).await?;
    assert_eq!(take(&client, 30004).await?, 201);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_holds_few_numbers_of_node_ports_even_by_concurrent_writes() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    assert_refused(
        &client.post(RED, &balancer("all", 30000..=32767)).await?,
        "only 16",
    );
    let services = [0, 1, 2, 3].map(|n| balancer(&format!("s{n}"), 30000 + 8 * n..30008 + 8 * n));
    let answers = futures::future::try_join_all(services.iter().map(|one| client.post(RED, one))).await?;
    assert_eq!(answers.iter().filter(|answer| answer.code == 201).count(), 2);
    let elsewhere = client
        .post(&format!("{DEFAULT}/services"), &balancer("a", [31000]))
        .await?;
    assert_eq!(elsewhere.code, 201);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_balancer_of_an_earlier_release_gets_its_free_numbers_within_the_limit() -> anyhow::Result<()>
{
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    assert_eq!(take(&client, 30000).await?, 201);
    let mut stored = client.post(RED, &balancer("old", [80])).await?.json();
    let port = |n: u16| json!({"name": format!("p{n}"), "port": n, "protocol": "TCP", "targetPort": 80});
    stored["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("resourceVersion");
    stored["spec"]["ports"] = (30000..30020).map(port).collect();
    put_raw(
        &cluster.store,
        "/registry/core/services/kube-public/old",
        stored.to_string(),
    )
    .await?;

    let second = Cluster::start_over(&cluster.store).await?;
    let client = second.admin()?;
    eventually("it is ready", async || {
        Ok(client.get("/readyz").await?.code == 200)
    })
    .await?;
    assert_eq!(take(&client, 30015).await?, 422);
    assert_eq!(take(&client, 30016).await?, 201);
    // It can still be changed, and its deletion releases only its own numbers.
    let path = format!("{RED}/old");
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(client.patch(&path, MERGE, &label).await?.code, 200);
    client.delete(&path, &json!({})).await?;
    for (number, code) in [(30000, 422), (30015, 201), (30016, 422)] {
        assert_eq!(take(&client, number).await?, code, "{number}");
    }
    second.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_pod_gets_no_host_port_in_the_range_of_node_ports() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    super::service_account(&client).await?;
    let container = |name: &str, port: u16| json!({"name": name, "image": "i", "ports": [{"containerPort": port, "hostPort": port}]});
    let mut sidecar = container("sidecar", 30000);
    sidecar["restartPolicy"] = json!("Always");
    let plain = container("main", 32768);
    for (spec, code) in [
        (json!({"containers": [container("main", 32767)]}), 403),
        (json!({"containers": [plain], "initContainers": [sidecar]}), 403),
        (
            json!({"containers": [plain], "initContainers": [container("once", 30000)]}),
            201,
        ),
        (
            json!({"containers": [container("main", 30000)], "hostNetwork": true}),
            201,
        ),
    ] {
        let pod = json!({"metadata": {"generateName": "p-"}, "spec": spec});
        let answer = client.post(&format!("{DEFAULT}/pods"), &pod).await?;
        assert_eq!(answer.code, code, "{spec}: {:?}", answer.body);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_range_applies_to_new_ports_and_the_former_ones_stay_until_they_are_released()
-> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    super::service_account(&client).await?;
    let mut old = balancer("old", [30001]);
    old["spec"]["ports"][0]["nodePort"] = json!(30002);
    assert_eq!(client.post(RED, &old).await?.code, 201);

    let range = "2000-2001".parse()?;
    let second = Cluster::start_over_with(&cluster.store, |config| config.profile.node_ports = range).await?;
    let changed = second.admin()?;
    assert_eq!(take(&changed, 30003).await?, 422);
    assert_eq!(take(&changed, 2000).await?, 201);
    let any = json!({"metadata": {"name": "any"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    assert_eq!(
        changed.post(RED, &any).await?.json()["spec"]["ports"][0]["nodePort"],
        2001
    );
    for (port, code) in [(2000, 403), (30003, 201)] {
        let container =
            json!({"name": "a", "image": "i", "ports": [{"containerPort": 80, "hostPort": port}]});
        let pod = json!({"metadata": {"generateName": "p-"}, "spec": {"containers": [container]}});
        assert_eq!(changed.post(&format!("{DEFAULT}/pods"), &pod).await?.code, code);
    }

    let path = format!("{RED}/old");
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(take(&client, 30002).await?, 422);
    let labelled = changed.patch(&path, MERGE, &label).await?.json();
    assert_eq!(labelled["spec"]["ports"][0]["nodePort"], 30002);
    changed.delete(&path, &json!({})).await?;
    for number in [30001, 30002] {
        assert_eq!(take(&client, number).await?, 201, "{number}");
    }
    second.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_the_built_in_load_balancer_end_when_it_is_disabled() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    let mut private = balancer("private", [80]);
    private["metadata"]["annotations"] = json!({"networking.gke.io/load-balancer-type": "Internal"});
    private["spec"]["loadBalancerIP"] = json!("192.0.2.1");
    assert_refused(&client.post(RED, &private).await?, "no private load balancers");

    let (namespace, name) = skiff_protocol::names::load_balancer::DISABLED_MARKER;
    let marker = json!({"metadata": {"name": name}, "spec": {"clusterIP": "None"}});
    let path = format!("/api/v1/namespaces/{namespace}/services");
    assert_eq!(client.post(&path, &marker).await?.code, 201);
    let answer = client.post(RED, &private).await?;
    assert_eq!((answer.code, &*answer.warnings()), (201, ""));
    cluster.stop().await;
    Ok(())
}
