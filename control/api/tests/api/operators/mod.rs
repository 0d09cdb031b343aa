//! The API that operators extend: custom resources, admission webhooks and policies, and aggregation.

mod aggregated_objects;
mod aggregation;
mod audit;
mod built_in;
mod certificates;
mod custom;
mod definitions;
mod extension_server;
mod fields;
mod kinds;
mod lifecycle;
mod lifetimes;
mod matching;
mod metrics;
mod mock_node;
mod namespaces;
mod oidc;
mod policies;
mod route_claims;
mod service_cidrs;
mod signers;
mod views;
mod webhook_server;
mod webhooks;
mod workloads;

use serde_json::{Value, json};
use tokio_util::sync::DropGuard;

use crate::{
    in_process,
    support::{Client, Cluster, eventually},
};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MERGE: &str = "merge-patch+json";

/// A server with its controllers, which run until the guard is dropped, and its administrator.
pub(crate) async fn cluster() -> anyhow::Result<(Cluster, Client, DropGuard)> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let controllers = in_process::start_controllers(&cluster);
    Ok((cluster, admin, controllers))
}

/// Creates an object that must be accepted.
async fn create(client: &Client, path: &str, object: Value) -> anyhow::Result<Value> {
    let answer = client.post(path, &object).await?;
    anyhow::ensure!(answer.code == 201, "{path}: {:?}", answer.body);
    Ok(answer.json())
}

/// A namespaced definition in the group `example.com`, whose plural is the kind's with an `s`.
fn definition(kind: &str, versions: Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    json!({"metadata": {"name": format!("{plural}.example.com")},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}})
}

/// A served version with this schema of `spec`, and any `status`.
fn version(name: &str, storage: bool, spec: Value) -> Value {
    let status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({"name": name, "served": true, "storage": storage,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}}})
}

/// Creates a definition and waits until it is established.
pub(crate) async fn establish(admin: &Client, definition: Value) -> anyhow::Result<()> {
    let created = create(admin, CRDS, definition).await?;
    let path = format!(
        "{CRDS}/{}",
        created["metadata"]["name"].as_str().unwrap_or_default()
    );
    eventually("it is established", async || {
        Ok(skiff_resources::custom::is_established(
            &admin.get(&path).await?.json(),
        ))
    })
    .await
}
