//! Kinds that third-party controllers act on, and the warning about kinds that nothing acts on.

use serde_json::{Value, json};

use super::{MERGE, create};
use crate::support::Cluster;

const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const HPAS_V1: &str = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
const HPAS_V2: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";

fn ingress(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ingress_gets_the_default_class_or_a_warning() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let built_in = admin.post(INGRESSES, &ingress("built-in")).await?;
    assert_eq!(built_in.json()["spec"]["ingressClassName"], "skiff");
    let class = json!({"metadata": {"name": "traefik", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}},
        "spec": {"controller": "traefik.io/ingress-controller"}});
    create(&admin, CLASSES, class).await?;
    let third_party = admin.post(INGRESSES, &ingress("third-party")).await?;
    assert_eq!(third_party.json()["spec"]["ingressClassName"], "traefik");
    admin.delete(CLASSES, &json!({})).await?;

    let first = admin.post(INGRESSES, &ingress("first")).await?;
    assert!(
        first.warnings().contains("no IngressClass exists"),
        "{:?}",
        first.body
    );
    let class = json!({"metadata": {"name": "edge", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}},
        "spec": {"controller": "example.com/edge"}});
    create(&admin, CLASSES, class).await?;
    let second = admin.post(INGRESSES, &ingress("second")).await?;
    assert_eq!(second.json()["spec"]["ingressClassName"], "edge");
    assert_eq!(second.warnings(), "");

    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    let patch = json!({"status": status, "spec": {"ingressClassName": "other"}});
    let patched = admin
        .patch(&format!("{INGRESSES}/second/status"), MERGE, &patch)
        .await?
        .json();
    assert_eq!(
        (&patched["status"], &patched["spec"]),
        (&status, &second.json()["spec"])
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_autoscaler_loses_nothing_through_v1() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let metrics = json!([
        {"type": "Object", "object": {"describedObject": {"kind": "Service", "name": "web"},
            "metric": {"name": "hits"}, "target": {"type": "Value", "value": "1k"}}},
        {"type": "External", "external": {"metric": {"name": "queue", "selector": {"matchLabels": {"a": "b"}}},
            "target": {"type": "AverageValue", "averageValue": "5"}}},
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 60}}}]);
    let object = json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 3, "metrics": metrics, "behavior": {},
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    let created = admin.post(HPAS_V2, &object).await?;
    assert_eq!((created.code, created.warnings()), (201, String::new()));

    let mut v1 = admin.get(HPAS_V1).await?.json()["items"][0].clone();
    assert_eq!(v1["spec"]["targetCPUUtilizationPercentage"], 60);
    v1["spec"]["maxReplicas"] = json!(5);
    let updated = admin.put(&format!("{HPAS_V1}/web"), &v1).await?;
    assert_eq!(
        updated.json()["apiVersion"],
        "autoscaling/v1",
        "{:?}",
        updated.body
    );
    let v2 = admin.get(&format!("{HPAS_V2}/web")).await?.json();
    let mut expected = created.json()["spec"].clone();
    expected["maxReplicas"] = json!(5);
    assert_eq!(
        (&v2["spec"], v2["metadata"].get("annotations")),
        (&expected, None)
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_review_has_no_table() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    for (accept, code) in [
        ("application/json;as=Table;v=v1;g=meta.k8s.io", 406),
        (
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
            201,
        ),
    ] {
        let headers = [("accept", accept), ("content-type", "application/json")];
        assert_eq!(
            admin.send("POST", path, &headers, "{}".to_owned()).await?.code,
            code
        );
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_of_a_proxy_redirects_only_reads() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    for (method, code) in [("GET", 301), ("HEAD", 301), ("POST", 404), ("OPTIONS", 404)] {
        let answer = admin.send(method, "/api/v1/namespaces/default/pods/absent/proxy", &[], "");
        assert_eq!(answer.await?.code, code, "{method}");
    }
    Ok(())
}
