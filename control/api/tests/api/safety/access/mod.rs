//! ServiceAccounts, impersonation, roles and reviews, and their traces in the audit log.

mod accounts;
mod audit;
mod impersonation;
mod reviews;
mod revocation;
mod roles;

use serde_json::{Value, json};

use super::{DEFAULT, MERGE, RBAC, cluster, create, grant, named};
use crate::support::{Answer, Client, Cluster, eventually};

const JSON: (&str, &str) = ("content-type", "application/json");

fn user(cluster: &Cluster, name: &str) -> anyhow::Result<Client> {
    cluster.client(Some(&cluster.identity(name, &[])?))
}

/// Returns a rule for one verb. Without names it covers all objects.
fn rule(verb: &str, group: &str, resource: &str, names: &[&str]) -> Value {
    json!({"verbs": [verb], "apiGroups": [group], "resources": [resource], "resourceNames": names})
}

/// Gives a user some rules in the whole cluster, and waits until they are in force.
async fn allow(admin: &Client, user: &str, rules: &[Value]) -> anyhow::Result<()> {
    // The policy is built from all roles at once, so a marker that is granted last vouches for the rest.
    let marker = skiff_resources::names::generate("marker-");
    let marker_rule = json!({"verbs": ["get"], "nonResourceURLs": [format!("/{marker}")]});
    for (index, rule) in rules.iter().chain([&marker_rule]).enumerate() {
        grant(admin, &format!("{marker}-{index}"), user, rule.clone()).await?;
    }
    let review =
        json!({"user": user, "nonResourceAttributes": {"verb": "get", "path": format!("/{marker}")}});
    eventually("the rules are in force", async || {
        Ok(access(admin, review.clone()).await?["allowed"] == true)
    })
    .await
}

/// Returns the status of a SubjectAccessReview.
async fn access(admin: &Client, spec: Value) -> anyhow::Result<Value> {
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    Ok(create(admin, path, json!({"spec": spec})).await?["status"].take())
}

/// Returns a new token of the ServiceAccount `default`.
async fn token(admin: &Client, spec: Value) -> anyhow::Result<String> {
    let path = format!("{DEFAULT}/serviceaccounts/default/token");
    let issued = create(admin, &path, json!({"spec": spec})).await?;
    Ok(issued["status"]["token"].as_str().unwrap().to_owned())
}

/// Returns a pod with one container, and with these further fields in its spec.
fn pod(name: &str, fields: Value) -> Value {
    let mut pod = json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    for (field, value) in fields.as_object().into_iter().flatten() {
        pod["spec"][field] = value.clone();
    }
    pod
}

/// Returns the message of a refusal, which is empty for a success.
fn refusal(answer: &Answer) -> String {
    answer.json()["message"].as_str().unwrap_or_default().to_owned()
}
