//! The plain requests that commands send to the API.

use std::fmt::Debug;

use anyhow::{Context as _, Result};
use http::{Request, header};
use kube::{Api, Client, Resource, api::ListParams};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Fetches the JSON document at a path.
pub async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> kube::Result<T> {
    let request = Request::get(path).body(Vec::new());
    client.request(request.map_err(kube::Error::HttpError)?).await
}

/// Lists the objects of a kind in all namespaces.
pub async fn list<K>(client: &Client) -> Result<Vec<K>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let listed = Api::all(client.clone()).list(&ListParams::default()).await;
    let listed = listed.with_context(|| format!("list the {}", K::plural(&())))?;
    Ok(listed.items)
}

/// Applies an object under a name, with server-side apply. `query` names the field manager.
pub async fn apply(
    client: &Client,
    collection: &str,
    name: &str,
    query: &str,
    mut object: Value,
) -> Result<()> {
    object["metadata"] = json!({"name": name});
    let request = Request::patch(format!("{collection}/{name}?{query}"))
        .header(header::CONTENT_TYPE, "application/apply-patch+yaml")
        .body(serde_json::to_vec(&object)?)?;
    client.request_text(request).await?;
    Ok(())
}
