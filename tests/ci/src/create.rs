//! Creates objects as `kubectl apply` would, without the CPU time of starting kubectl and of its OpenAPI
//! download.

use anyhow::{Context, Result};
use kube::{
    Client,
    api::{DynamicObject, GroupVersionKind, TypeMeta},
    core::Resource,
    discovery::{Scope, pinned_kind},
};
use serde_json::Value;

/// The annotation from which a later `kubectl apply` computes its three-way merge.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Creates an object, by default in `namespace`, and returns the line that kubectl prints for it.
///
/// # Errors
/// Fails if the request does, including when the object exists.
pub(crate) async fn create(client: &Client, namespace: &str, object: &Value) -> Result<String> {
    let types: TypeMeta = serde_json::from_value(object.clone())?;
    let (resource, capabilities) = pinned_kind(client, &GroupVersionKind::try_from(&types)?).await?;
    let name = object["metadata"]["name"].as_str().context("a name")?;
    let namespace = (capabilities.scope == Scope::Namespaced).then_some(namespace);
    let mut object = object.clone();
    if let Some(namespace) = namespace
        && object["metadata"]["namespace"].is_null()
    {
        object["metadata"]["namespace"] = namespace.into();
    }
    object["metadata"]["annotations"][LAST_APPLIED] = format!("{object}\n").into();
    let path = DynamicObject::url_path(&resource, namespace);
    let request = http::Request::post(format!(
        "{path}?fieldManager=kubectl-client-side-apply&fieldValidation=Strict"
    ))
    .header(http::header::CONTENT_TYPE, "application/json")
    .body(serde_json::to_vec(&object)?)?;
    client.request_text(request).await?;
    let kind = format!("{}.{}", resource.kind.to_lowercase(), resource.group);
    Ok(format!("{}/{name} created\n", kind.trim_end_matches('.')))
}
