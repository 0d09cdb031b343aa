//! Asks the server what the user may do, as `kubectl auth can-i` does.

use http::Method;
use serde_json::{Value, json};

use crate::{
    api::{Api, Failure, JSON, Resource},
    object::Object as _,
};

const VERSION: &str = "authorization.k8s.io/v1";

/// Returns whether the request with these `resourceAttributes` is allowed.
pub async fn allows(api: Api, attributes: Value) -> Result<bool, Failure> {
    let status = review(
        &api,
        "SelfSubjectAccessReview",
        json!({"resourceAttributes": attributes}),
    )
    .await?;
    Ok(status.is("allowed"))
}

/// Returns whether the user may create any kind of object in a namespace, or in the cluster.
pub async fn allows_creating(api: Api, namespace: String) -> Result<bool, Failure> {
    let status = review(&api, "SelfSubjectRulesReview", json!({"namespace": namespace})).await?;
    let creates = |rule: &Value| {
        // Every user may create reviews, and no object comes of them or of a subresource.
        let is_stored = |name: &str| !name.ends_with("reviews") && !name.contains('/');
        rule.items("verbs")
            .iter()
            .any(|verb| verb == "create" || verb == "*")
            && rule
                .items("resources")
                .iter()
                .filter_map(Value::as_str)
                .any(is_stored)
    };
    // An authorizer such as a webhook cannot list its rules.
    Ok(status.is("incomplete") || status.items("resourceRules").iter().any(creates))
}

async fn review(api: &Api, kind: &str, spec: Value) -> Result<Value, Failure> {
    let path = Resource::new(VERSION, &format!("{}s", kind.to_lowercase())).collection("");
    let review = json!({"apiVersion": VERSION, "kind": kind, "spec": spec});
    Ok(api.write(Method::POST, &path, JSON, &review).await?["status"].clone())
}
