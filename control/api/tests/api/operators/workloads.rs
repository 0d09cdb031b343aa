//! Priorities, evictions, and the status of workloads and autoscalers.

use serde_json::{Value, json};

use super::{MERGE, cluster, create};
use crate::support::{Client, Cluster, eventually};

const DEFAULT: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// Starts a server without controllers, which admits pods in `default`.
async fn server() -> anyhow::Result<(Cluster, Client)> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let account = json!({"metadata": {"name": "default"}});
    create(&admin, &format!("{DEFAULT}/serviceaccounts"), account).await?;
    Ok((cluster, admin))
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_the_priority_of_its_class_or_of_the_only_default() -> anyhow::Result<()> {
    let (cluster, admin) = server().await?;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let low =
        json!({"metadata": {"name": "low"}, "value": 1, "globalDefault": true, "preemptionPolicy": "Never"});
    create(&admin, classes, low).await?;
    let high =
        |is_default: bool| json!({"metadata": {"name": "high"}, "value": 9, "globalDefault": is_default});
    assert_eq!(admin.post(classes, &high(true)).await?.code, 403);
    create(&admin, classes, high(false)).await?;

    let mut named = pod("named");
    named["spec"]["priorityClassName"] = json!("high");
    for (pod, expected) in [
        (pod("plain"), json!(["low", 1, "Never"])),
        (named, json!(["high", 9, "PreemptLowerPriority"])),
    ] {
        let created = create(&admin, PODS, pod).await?;
        let found =
            ["priorityClassName", "priority", "preemptionPolicy"].map(|field| &created["spec"][field]);
        assert_eq!(json!(found), expected);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_follows_the_policy_for_unhealthy_pods_and_its_delete_options() -> anyhow::Result<()> {
    let (cluster, admin) = server().await?;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    for (name, policy, code, grace) in [
        ("a", "IfHealthyBudget", 429, None),
        ("b", "AlwaysAllow", 201, Some(7)),
    ] {
        let mut unready = pod(name);
        unready["spec"]["nodeName"] = json!("n1");
        create(&admin, PODS, unready).await?;
        let running = json!({"status": {"phase": "Running"}});
        admin
            .patch(&format!("{PODS}/{name}/status"), MERGE, &running)
            .await?;
        let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": name}}, "unhealthyPodEvictionPolicy": policy});
        create(&admin, budgets, json!({"metadata": {"name": name}, "spec": spec})).await?;
        let unhealthy = json!({"status": {"observedGeneration": 1, "desiredHealthy": 1, "expectedPods": 1}});
        admin
            .patch(&format!("{budgets}/{name}/status"), MERGE, &unhealthy)
            .await?;

        let eviction = json!({"metadata": {"name": name}, "deleteOptions": {"gracePeriodSeconds": 7}});
        let answer = admin.post(&format!("{PODS}/{name}/eviction"), &eviction).await?;
        assert_eq!(answer.code, code, "{:?}", answer.body);
        let live = admin.get(&format!("{PODS}/{name}")).await?.json();
        assert_eq!(live["metadata"]["deletionGracePeriodSeconds"].as_i64(), grace);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_pod_becomes_a_condition_of_its_workload() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let apps = "/apis/apps/v1/namespaces/default";
    for (path, name, selector) in [
        (
            format!("{apps}/replicasets"),
            "rs",
            json!({"matchLabels": {"app": "rs"}}),
        ),
        (
            format!("{DEFAULT}/replicationcontrollers"),
            "rc",
            json!({"app": "rc"}),
        ),
    ] {
        let mut template = pod(name);
        template["spec"]["priorityClassName"] = json!("absent");
        let spec = json!({"selector": selector, "template": template});
        create(&admin, &path, json!({"metadata": {"name": name}, "spec": spec})).await?;
        let condition = async || {
            let object = admin.get(&format!("{path}/{name}")).await?.json();
            anyhow::Ok(object["status"]["conditions"][0].clone())
        };
        eventually("the condition", async || Ok(condition().await?.is_object())).await?;
        let found = condition().await?;
        assert_eq!(
            ["type", "status", "reason"].map(|field| &found[field]),
            ["ReplicaFailure", "True", "FailedCreate"]
        );
        assert!(
            found["message"].as_str().unwrap().contains("is forbidden"),
            "{found}"
        );
        assert!(found["lastTransitionTime"].is_string(), "{found}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_autoscaler_of_v1_is_the_same_object_as_in_v2() -> anyhow::Result<()> {
    let (cluster, admin) = server().await?;
    let v1 = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    let v2 = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/web";
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec = json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 5, "targetCPUUtilizationPercentage": 60});
    create(&admin, v1, json!({"metadata": {"name": "web"}, "spec": spec})).await?;
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 60}}});
    let stored = admin.get(v2).await?.json();
    assert_eq!(
        stored["spec"],
        json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 5, "metrics": [metric]})
    );
    assert_eq!(stored["metadata"]["generation"], 1);

    let mut expected = json!({"currentReplicas": 2, "desiredReplicas": 3, "observedGeneration": 1,
        "lastScaleTime": "2026-01-01T00:00:00Z"});
    let mut status = expected.clone();
    status["currentMetrics"] =
        json!([{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 90}}}]);
    status["conditions"] = json!([{"type": "AbleToScale", "status": "True"}]);
    let written = admin
        .patch(&format!("{v2}/status"), MERGE, &json!({"status": status}))
        .await?;
    assert_eq!(written.code, 200, "{:?}", written.body);
    let read = admin.get(&format!("{v1}/web")).await?.json();
    expected["currentCPUUtilizationPercentage"] = json!(90);
    assert_eq!(read["status"], expected);
    for (key, part) in [
        ("conditions", "AbleToScale"),
        ("current-metrics", r#""currentAverageUtilization":90"#),
    ] {
        let annotation = &read["metadata"]["annotations"][format!("autoscaling.alpha.kubernetes.io/{key}")];
        assert!(annotation.as_str().unwrap().contains(part), "{annotation}");
    }
    cluster.stop().await;
    Ok(())
}
