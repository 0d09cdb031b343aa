//! The records and refusals with which the API server keeps the Ingresses of a namespace safe from other
//! namespaces.

use serde_json::{Value, json};
use skiff_protocol::ingress::claims::ANNOTATION;

use super::{MERGE, cluster, create, definition, establish, version};

const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const ROUTES: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/kube-public/httproutes";

fn record(route: &Value) -> &str {
    route["metadata"]["annotations"][ANNOTATION]
        .as_str()
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_yields_only_the_names_that_an_ingress_of_another_namespace_had_first() -> anyhow::Result<()>
{
    let (cluster, admin, _controllers) = cluster().await?;
    let any = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    for kind in ["HTTPRoute", "Gateway"] {
        let mut served = definition(kind, json!([version("v1", true, any.clone())]));
        served["spec"]["group"] = json!("gateway.networking.k8s.io");
        served["metadata"] = json!({"name": format!("{}s.gateway.networking.k8s.io", kind.to_lowercase()),
            "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}});
        establish(&admin, served).await?;
    }
    let route = |name: &str, hosts: &[&str]| {
        json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "spec": {"hostnames": hosts},
            "metadata": {"name": name, "annotations": {ANNOTATION: "forged=entry"}}})
    };
    assert_eq!(
        record(&create(&admin, ROUTES, route("first", &["first.test"])).await?),
        ""
    );
    let rules = ["first.test", "shop.test", "*.wild.example"].map(|host| json!({"host": host}));
    create(
        &admin,
        INGRESSES,
        json!({"metadata": {"name": "site"}, "spec": {"rules": rules}}),
    )
    .await?;

    let hosts = [
        "first.test",
        "shop.test",
        "*.test",
        "a.wild.example",
        "a.b.wild.example",
        "free.example",
    ];
    let late = admin.post(ROUTES, &route("late", &hosts)).await?;
    let expected = "*.test=default,a.wild.example=default,shop.test=default";
    assert_eq!(record(&late.json()), expected);
    assert!(late.warnings().contains("shop.test"), "{}", late.warnings());

    let late = format!("{ROUTES}/late");
    let first = format!("{ROUTES}/first");
    let erase = json!({"metadata": {"annotations": {ANNOTATION: null}}});
    assert_eq!(record(&admin.patch(&late, MERGE, &erase).await?.json()), expected);
    let edit = json!({"spec": {"hostnames": ["first.test", "shop.test"]}});
    assert_eq!(
        record(&admin.patch(&first, MERGE, &edit).await?.json()),
        "shop.test=default"
    );
    let listeners = json!([{"name": "a", "hostname": "*.example"}, {"name": "b", "hostname": "free.test"}, {"name": "c"}]);
    let gateway = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": "edge"},
        "spec": {"listeners": listeners}});
    create(&admin, &ROUTES.replace("httproutes", "gateways"), gateway).await?;
    let inherit = json!({"spec": {"hostnames": null, "parentRefs": [{"name": "edge"}]}});
    assert_eq!(
        record(&admin.patch(&first, MERGE, &inherit).await?.json()),
        "*.example=default"
    );
    admin.delete(&format!("{INGRESSES}/site"), &json!({})).await?;
    assert_eq!(record(&admin.patch(&late, MERGE, &erase).await?.json()), "");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stored_ingresses_of_a_namespace_are_bounded_but_can_shrink() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let spec = |length: usize| {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path =
            json!({"path": format!("/{}", "a".repeat(length)), "pathType": "Exact", "backend": backend});
        json!({"rules": [{"http": {"paths": [path]}}]})
    };
    let ingress = |number| json!({"metadata": {"name": format!("i{number}")}, "spec": spec(1 << 20)});
    for number in 0..31 {
        create(&admin, INGRESSES, ingress(number)).await?;
    }
    let refused = admin.post(INGRESSES, &ingress(31)).await?;
    assert_eq!(refused.code, 403);
    assert!(refused.json()["message"].as_str().unwrap().contains("32 MiB"));
    create(&admin, &INGRESSES.replace("default", "kube-public"), ingress(31)).await?;
    let shrunk = admin
        .patch(&format!("{INGRESSES}/i0"), MERGE, &json!({"spec": spec(1)}))
        .await?;
    assert_eq!(shrunk.code, 200);
    create(&admin, INGRESSES, ingress(31)).await?;
    cluster.stop().await;
    Ok(())
}
