//! The built-in metrics APIs over mock nodes, and the autoscaler over built-in and aggregated metrics.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use serde_json::{Value, json};
use skiff_resources::{
    quantity::Quantity,
    value::{list, text},
};

use super::{
    MERGE,
    aggregation::{API_SERVICES, front_proxy_ca, register},
    cluster, create, definition, establish,
    extension_server::ExtensionServer,
    mock_node, version,
};
use crate::{
    in_process::answers,
    support::{Client, Cluster, eventually},
};

const DEFAULT: &str = "/api/v1/namespaces/default";
const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const CUSTOM: &str = "/apis/custom.metrics.k8s.io/v1beta2/namespaces/default";
const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// Creates a running pod with the label `app: web`, and returns its uid.
async fn run_pod(admin: &Client, name: &str, node: &str, ip: &str) -> anyhow::Result<Value> {
    admin
        .post(
            &format!("{DEFAULT}/serviceaccounts"),
            &json!({"metadata": {"name": "default"}}),
        )
        .await?;
    let pod = json!({"metadata": {"name": name, "labels": {"app": "web", "name": name}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}});
    let pod = create(admin, &format!("{DEFAULT}/pods"), pod).await?;
    let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}]}});
    let patched = admin
        .patch(&format!("{DEFAULT}/pods/{name}/status"), MERGE, &status)
        .await?;
    anyhow::ensure!(patched.code == 200, "{:?}", patched.body);
    Ok(pod["metadata"]["uid"].clone())
}

/// A summary in which the node and each pod use 250m and 2Mi.
fn summary(uids: &[Value]) -> Value {
    let stats = json!({"name": "c", "cpu": {"time": "2030-01-01T00:00:00Z", "usageNanoCores": 250_000_000, "windowSeconds": 23}, "memory": {"workingSetBytes": 2 << 20}});
    let pods = Vec::from_iter(
        uids.iter()
            .map(|uid| json!({"podRef": {"uid": uid}, "containers": [stats]})),
    );
    json!({"node": stats, "pods": pods})
}

async fn names(client: &Client, path: &str) -> anyhow::Result<Vec<String>> {
    let answer = client.get(path).await?;
    anyhow::ensure!(answer.code == 200, "{path}: {:?}", answer.body);
    let name = |item: &Value| text(item, "metadata.name").to_owned();
    Ok(list(&answer.json(), "items").iter().map(name).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_comes_from_each_pods_own_node_and_silent_nodes_are_left_out() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let uids = [
        run_pod(&admin, "a", "new", "10.0.0.1").await?,
        run_pod(&admin, "b", "old", "10.0.0.2").await?,
    ];
    let fetches = Arc::new(AtomicUsize::new(0));
    let counted = fetches.clone();
    mock_node::start(&cluster, "new", move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        Some(summary(&uids))
    })
    .await?;
    mock_node::start(&cluster, "old", |_| None).await?;
    create(&admin, "/api/v1/nodes", json!({"metadata": {"name": "off"}})).await?;
    assert!(
        names(&admin, &format!("{METRICS}/pods?labelSelector=name%3Db"))
            .await?
            .is_empty()
    );
    assert_eq!(fetches.load(Ordering::Relaxed), 0);

    let nodes = format!("{METRICS}/nodes");
    let pods = format!("{METRICS}/pods");
    let (nodes, pods) = tokio::try_join!(names(&admin, &nodes), names(&admin, &pods))?;
    assert_eq!((nodes, pods), (vec!["new".into()], vec!["a".into()]));
    assert_eq!(fetches.load(Ordering::Relaxed), 1);
    let pods = format!("{METRICS}/namespaces/default/pods");
    assert!(
        names(&admin, &format!("{pods}?fieldSelector=metadata.name!%3Da"))
            .await?
            .is_empty()
    );
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.send("GET", &format!("{pods}/a"), &accept, "").await?.json();
    assert_eq!(table["rows"][0]["cells"], json!(["a", "250m", "2Mi", "23s"]));
    for (rest, code) in [
        ("/b", 404),
        ("/a/log", 404),
        ("?watch=true", 405),
        ("?labelSelector=,", 400),
    ] {
        assert_eq!(admin.get(&format!("{pods}{rest}")).await?.code, code, "{rest}");
    }
    assert_eq!(admin.delete(&format!("{pods}/a"), &json!({})).await?.code, 405);

    let viewer = cluster.client(Some(&cluster.identity("viewer", &[])?))?;
    assert_eq!(viewer.get(&pods).await?.code, 403);
    let binding = json!({"metadata": {"name": "view"}, "subjects": [{"kind": "User", "name": "viewer"}],
        "roleRef": {"kind": "ClusterRole", "name": "view"}});
    create(
        &admin,
        "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings",
        binding,
    )
    .await?;
    answers(&viewer, &pods, 200).await?;
    assert_eq!(viewer.get(&format!("{METRICS}/pods")).await?.code, 403);
    assert_eq!(
        viewer
            .get(&format!("{CUSTOM}/services/none/active_connections"))
            .await?
            .code,
        404
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_is_summed_over_nodes() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let start = Instant::now();
    run_pod(&admin, "a", "n1", "10.0.0.1").await?;
    for name in ["web", "idle"] {
        let service = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
        create(&admin, &format!("{DEFAULT}/services"), service).await?;
    }
    let ingress = json!({"metadata": {"name": "site"}, "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}});
    create(
        &admin,
        "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
        ingress,
    )
    .await?;
    let report = move |path: &str| {
        let count = 1_000_000 + start.elapsed().as_millis() as u64;
        Some(match path {
            "/ingress" => {
                json!({"routes": [{"ingress": "default/site", "service": "default/web", "requests": count}]})
            }
            _ => {
                json!({"ports": [{"service": "default/web", "port": 80, "protocol": "tcp", "connections": count, "inFlight": 3,
                "backends": [{"address": "10.0.0.1:8080", "connections": count, "inFlight": 2}]}]})
            }
        })
    };
    for node in ["n1", "n2"] {
        mock_node::start(&cluster, node, report).await?;
    }
    let rate = 1000..=4000;
    for (path, expected) in [
        ("services/web/connections_per_second", rate.clone()),
        ("services/web/requests_per_second", rate.clone()),
        (
            "ingresses.networking.k8s.io/site/requests_per_second",
            rate.clone(),
        ),
        ("pods/*/connections_per_second?labelSelector=app%3Dweb", rate),
        ("services/web/active_connections", 6..=6),
        ("pods/a/active_connections", 4..=4),
        ("services/idle/connections_per_second", 0..=0),
    ] {
        let values = admin.get(&format!("{CUSTOM}/{path}")).await?.json();
        let value = Quantity::from_value(&values["items"][0]["value"]);
        assert!(
            value.is_ok_and(|value| expected.contains(&value.to_units())),
            "{path}: {values}"
        );
        assert!(values["items"][0]["describedObject"]["kind"].is_string());
    }
    for path in [
        "services/idle/requests_per_second",
        "services/web/bytes",
        "services/web/active_connections?metricLabelSelector=port%3D80",
    ] {
        assert_eq!(admin.get(&format!("{CUSTOM}/{path}")).await?.code, 404, "{path}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_is_unknown_while_a_ready_node_does_not_report() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    create(&admin, &format!("{DEFAULT}/services"), service).await?;
    let routes = json!({"routes": [{"ingress": "default/site", "service": "default/web", "requests": 1}]});
    mock_node::start(&cluster, "serving", move |_| Some(routes.clone())).await?;
    mock_node::start(&cluster, "not-found", |_| None).await?;
    create(&admin, "/api/v1/nodes", json!({"metadata": {"name": "silent"}})).await?;
    let old = "2020-01-01T00:00:00Z";
    let now = &*format!("{:.0}", jiff::Timestamp::now());
    for (node, ready, since, code) in [
        ("silent", "True", now, 200),
        ("not-found", "True", old, 503),
        ("not-found", "False", old, 200),
        ("silent", "True", old, 503),
        ("silent", "False", old, 200),
        ("silent", "Unknown", old, 200),
    ] {
        let status = json!({"status": {"conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]}});
        let patched = admin
            .patch(&format!("/api/v1/nodes/{node}/status"), MERGE, &status)
            .await?;
        assert_eq!(patched.code, 200);
        let answer = admin
            .get(&format!("{CUSTOM}/services/web/requests_per_second"))
            .await?;
        assert_eq!(answer.code, code, "{node} {ready} {since}: {:?}", answer.body);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_external_metric_does_not_fail_the_others() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let group = "external.metrics.k8s.io";
    let server = ExtensionServer::start(&front_proxy_ca(&admin).await?).await?;
    register(&admin, &server, group).await?;
    let user = skiff_auth::User {
        name: "autoscaler".into(),
        ..Default::default()
    };
    let extensions = cluster.server.extensions();
    let began = std::time::Instant::now();
    let slow = extensions
        .metrics(&user, group, &["hangs.example.com"], &[])
        .await;
    assert!(format!("{slow:?}").contains("timed out"), "{slow:?}");
    assert!(
        began.elapsed().as_secs() >= 60,
        "an adapter gets as long as in Kubernetes"
    );
    let other = extensions.metrics(&user, group, &["other"], &[]).await;
    assert!(other.is_ok(), "{other:?}");
    cluster.stop().await;
    Ok(())
}

async fn metrics_versions(admin: &Client) -> anyhow::Result<Vec<String>> {
    let groups = admin.get("/apis").await?.json();
    let versions = list(&groups, "groups")
        .iter()
        .flat_map(|group| list(group, "versions"));
    let versions = versions.map(|version| text(version, "groupVersion").to_owned());
    Ok(versions
        .filter(|version| version.contains("metrics.k8s.io"))
        .collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_yields_to_an_api_service_and_can_be_disabled() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let built_in = [
        "custom.metrics.k8s.io/v1beta2",
        "custom.metrics.k8s.io/v1beta1",
        "metrics.k8s.io/v1",
        "metrics.k8s.io/v1beta1",
    ];
    assert_eq!(metrics_versions(&admin).await?, built_in);
    assert_eq!(
        admin.get(METRICS).await?.json()["resources"][1]["kind"],
        "PodMetrics"
    );
    for version in &built_in[2..] {
        let listed = admin.get(&format!("/apis/{version}/nodes")).await?.json();
        assert_eq!(listed["apiVersion"], *version);
    }

    let server = ExtensionServer::start(&front_proxy_ca(&admin).await?).await?;
    register(&admin, &server, "custom.metrics.k8s.io").await?;
    assert_eq!(
        metrics_versions(&admin).await?,
        ["custom.metrics.k8s.io/v1", built_in[2], built_in[3]]
    );
    assert_eq!(
        admin
            .get(&format!("{CUSTOM}/pods/*/active_connections"))
            .await?
            .code,
        404
    );
    admin
        .delete(&format!("{API_SERVICES}/v1.custom.metrics.k8s.io"), &json!({}))
        .await?;
    assert_eq!(metrics_versions(&admin).await?, built_in);

    let disable = |config: &mut skiff_api::Config| config.disabled = vec![skiff_api::Component::Metrics];
    let other = Cluster::start_over_with(cluster.server.registry().store(), disable).await?;
    assert!(metrics_versions(&other.admin()?).await?.is_empty());
    assert_eq!(other.admin()?.get(&format!("{METRICS}/nodes")).await?.code, 404);
    cluster.stop().await;
    Ok(())
}

async fn has_condition(admin: &Client, autoscaler: &str, reason: &str) -> anyhow::Result<()> {
    eventually(&format!("{autoscaler} has the reason {reason}"), async || {
        let object = admin.get(&format!("{AUTOSCALERS}/{autoscaler}")).await?.json();
        Ok(list(&object, "status.conditions")
            .iter()
            .any(|condition| condition["reason"] == reason))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_resource_is_scaled_on_built_in_and_external_metrics() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let mut scalable = version(
        "v1",
        true,
        json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
    );
    scalable["subresources"] = json!({"scale": {"specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".spec.selector"}});
    establish(&admin, definition("Widget", json!([scalable]))).await?;
    let uids = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let known = uids.clone();
    mock_node::start(&cluster, "n1", move |_| Some(summary(&known.lock()))).await?;
    let uid = run_pod(&admin, "a", "n1", "10.0.0.1").await?;
    uids.lock().push(uid);
    for (name, selector) in [("w", "app=web"), ("twin", "name=a"), ("bare", "")] {
        create(&admin, WIDGETS, json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"replicas": 1, "selector": selector}})).await?;
    }
    let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Mi"}}});
    let autoscale = async |name: &str| {
        let target = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": name});
        let spec = json!({"scaleTargetRef": target, "maxReplicas": 9, "metrics": [memory]});
        create(
            &admin,
            AUTOSCALERS,
            json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await
    };
    let has_replicas = async |replicas: i64| {
        eventually(&format!("{replicas} replicas"), async || {
            Ok(admin.get(&format!("{WIDGETS}/w")).await?.json()["spec"]["replicas"] == replicas)
        })
        .await
    };
    autoscale("w").await?;
    has_replicas(2).await?;

    let server = ExtensionServer::start(&front_proxy_ca(&admin).await?).await?;
    register(&admin, &server, "external.metrics.k8s.io").await?;
    let queue = json!({"type": "External", "external": {"metric": {"name": "queue", "selector": {"matchLabels": {"q": "jobs"}}},
        "target": {"type": "AverageValue", "averageValue": "10"}}});
    admin
        .patch(
            &format!("{AUTOSCALERS}/w"),
            MERGE,
            &json!({"spec": {"metrics": [memory, queue]}}),
        )
        .await?;
    has_replicas(4).await?;
    // The extension API server would ask this before it answers.
    let review = json!({"spec": {"user": "system:serviceaccount:kube-system:horizontal-pod-autoscaler",
        "resourceAttributes": {"verb": "list", "group": "external.metrics.k8s.io", "resource": "queue", "namespace": "default"}}});
    let review = create(
        &admin,
        "/apis/authorization.k8s.io/v1/subjectaccessreviews",
        review,
    )
    .await?;
    assert_eq!(review["status"]["allowed"], true);

    for (name, reason) in [
        ("twin", "AmbiguousSelector"),
        ("bare", "InvalidSelector"),
        ("absent", "FailedGetScale"),
    ] {
        autoscale(name).await?;
        has_condition(&admin, name, reason).await?;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_is_scaled_on_a_metric_of_its_pods() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let backend = json!({"address": "10.0.0.1:8080", "connections": 3, "inFlight": 3});
    let report = json!({"ports": [{"service": "default/web", "port": 80, "protocol": "tcp",
        "connections": 3, "inFlight": 3, "backends": [backend]}]});
    mock_node::start(&cluster, "n1", move |_| Some(report.clone())).await?;
    run_pod(&admin, "a", "n1", "10.0.0.1").await?;
    // The workload adopts that pod.
    let workloads = format!("{DEFAULT}/replicationcontrollers");
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    create(
        &admin,
        &workloads,
        json!({"metadata": {"name": "web"}, "spec": {"template": template}}),
    )
    .await?;
    let metric = json!({"type": "Pods", "pods": {"metric": {"name": "active_connections"},
        "target": {"type": "AverageValue", "averageValue": "1"}}});
    let spec = json!({"scaleTargetRef": {"apiVersion": "v1", "kind": "ReplicationController", "name": "web"},
        "maxReplicas": 9, "metrics": [metric]});
    create(
        &admin,
        AUTOSCALERS,
        json!({"metadata": {"name": "web"}, "spec": spec}),
    )
    .await?;
    eventually("three replicas", async || {
        Ok(admin.get(&format!("{workloads}/web")).await?.json()["spec"]["replicas"] == 3)
    })
    .await?;
    cluster.stop().await;
    Ok(())
}
