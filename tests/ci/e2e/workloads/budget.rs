//! PodDisruptionBudgets for the pods of an operator.

use anyhow::Result;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::json;
use skiff_tests::Cluster;

skiff_tests::cases! {
    shared: a_budget_reads_the_scale_of_a_custom_owner;
}

fn a_budget_reads_the_scale_of_a_custom_owner(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    // The kind has the name of a built-in one, as in OpenKruise.
    let group = format!("{}.budget.test", ns.name());
    let definition = format!("statefulsets.{group}");
    ns.apply(&[json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": definition},
        "spec": {"group": group, "scope": "Namespaced", "names": {"plural": "statefulsets", "kind": "StatefulSet"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
                "subresources": {"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}}}]}})])?;
    ns.kubectl(format!("wait crd/{definition} --for=condition=Established"))
        .succeeds()?;
    let version = format!("{group}/v1");
    ns.apply(&[json!({"apiVersion": version, "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {"size": 5}})])?;
    let uid = ns
        .kubectl(format!("get {definition} db -o jsonpath={{.metadata.uid}}"))
        .succeeds()?;
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "db-0", "labels": {"app": "db"}, "ownerReferences": [
                {"apiVersion": version, "kind": "StatefulSet", "name": "db", "uid": uid, "controller": true}]},
            "spec": {"schedulerName": "none", "containers": [{"name": "main", "image": cluster.image("v1")?}]}}),
        json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "db"},
            "spec": {"maxUnavailable": "40%", "selector": {"matchLabels": {"app": "db"}}}}),
    ])?;
    ns.wait(
        "db",
        "to expect five pods and need three",
        |budget: Option<&PodDisruptionBudget>| {
            let status = &json!(budget)["status"];
            status["expectedPods"] == 5 && status["desiredHealthy"] == 3
        },
    )?;
    ns.kubectl(format!("delete crd {definition}"))
        .succeeds()
        .map(drop)
}
