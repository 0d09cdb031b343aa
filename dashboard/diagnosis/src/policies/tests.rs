//! Tests that a blocking policy is named, and that the printed rule ends the problem.

use serde_json::{Value, json};

use crate::tests::diagnose_namespace;

fn metadata(namespace: &str, name: &str) -> Value {
    json!({"namespace": namespace, "name": name, "uid": format!("{namespace}/{name}"), "labels": {"app": name}})
}

/// Returns a cluster with the Service `web` and its pod in the namespaces `n` and `sso`, and with one policy
/// that denies everything in one direction.
fn cluster(namespace: &str, direction: &str) -> Value {
    let pod = |namespace| {
        json!({"metadata": metadata(namespace, "web"),
            "spec": {"containers": [{"ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}]}]},
            "status": {"podIP": "10.0.0.2", "conditions": [{"type": "Ready", "status": "True"}]}})
    };
    let service = |namespace| {
        json!({"metadata": metadata(namespace, "web"),
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http", "protocol": "TCP"}]}})
    };
    json!({
        "pods": [pod("n"), pod("sso")],
        "services": [service("n"), service("sso")],
        "kube-system": super::bare_namespace("kube-system").as_ref(),
        "ingressclasses": [{"metadata": {"name": "skiff"}, "spec": {"controller": "skiff.dev/ingress"}}],
        "networkpolicies": [{"metadata": metadata(namespace, "deny"), "spec": {"podSelector": {}, "policyTypes": [direction]}}],
    })
}

fn ingress(class: &str) -> Value {
    json!({"metadata": metadata("n", "site"),
        "spec": {"ingressClassName": class, "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}})
}

async fn diagnose(answers: &Value) -> String {
    diagnose_namespace("n", answers.clone()).await.join("\n")
}

/// Checks that the diagnosis has `finding`, and that the patch which it prints ends that. Returns the patch.
async fn mend(mut answers: Value, finding: &str) -> String {
    let text = diagnose(&answers).await;
    assert!(text.contains(finding), "{text}");
    let (_, rest) = text.split_once("--type json -p '").unwrap();
    let (patch, _) = rest.split_once('\'').unwrap();
    let steps: Value = serde_json::from_str(patch).unwrap();
    let list = steps[0]["path"].as_str().unwrap().strip_prefix("/spec/").unwrap();
    answers["networkpolicies"][0]["spec"][list] = steps[0]["value"].clone();
    let text = diagnose(&answers).await;
    assert!(!text.contains("NetworkPolicy"), "{text}");
    patch.to_owned()
}

#[tokio::test]
async fn a_policy_that_blocks_the_ingress_is_named_also_while_the_service_has_no_pod() {
    const FINDING: &str = "NetworkPolicy deny does not admit the built-in Ingress to Service web.";
    let mut answers = cluster("n", "Ingress");
    answers["ingresses"] = json!([ingress("other")]);
    assert!(!diagnose(&answers).await.contains(FINDING));

    answers["ingresses"] = json!([ingress("skiff")]);
    let patch = mend(answers.clone(), FINDING).await;
    assert!(
        patch.contains("skiff-ingress") && patch.contains("8080"),
        "{patch}"
    );

    let pods = std::mem::replace(&mut answers["pods"], json!([]));
    answers["deployments"] = json!([{"metadata": metadata("n", "app"), "spec": {"template": pods[0]}}]);
    assert_eq!(mend(answers, FINDING).await, patch);
}

#[tokio::test]
async fn a_policy_that_blocks_the_gateway_is_named() {
    let mut answers = cluster("n", "Ingress");
    answers["httproutes"] = json!([{"metadata": metadata("n", "site"),
        "spec": {"rules": [{"backendRefs": [{"name": "web", "port": 80}]}]},
        "status": {"parents": [{"controllerName": "skiff.dev/gateway"}]}}]);
    mend(answers, "NetworkPolicy deny does not admit the built-in Gateway").await;
}

#[tokio::test]
async fn the_server_of_an_auth_url_in_another_namespace_needs_a_rule_of_its_own() {
    let mut answers = cluster("sso", "Ingress");
    let mut site = ingress("skiff");
    site["metadata"]["annotations"] =
        json!({"nginx.ingress.kubernetes.io/auth-url": "http://web.sso.svc.cluster.local/check?rd=$uri"});
    answers["ingresses"] = json!([site]);
    let patch = mend(answers, "its auth-url to Service web in sso.").await;
    assert!(patch.contains("skiff.auth-url"), "{patch}");
}

#[tokio::test]
async fn a_policy_that_blocks_dns_at_either_end_is_named() {
    mend(
        cluster("n", "Egress"),
        "NetworkPolicy deny keeps Pod web in n from cluster DNS.",
    )
    .await;
    mend(
        cluster("kube-system", "Ingress"),
        "NetworkPolicy deny in kube-system keeps Pod web",
    )
    .await;
}
