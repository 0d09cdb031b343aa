//! The semantics of writes: validation, dry run, field validation, services, finalizers, subresources,
//! authorization.

mod bodies;
mod canonical;
mod guards;
mod life;
mod members;
mod node_fields;
mod node_ports;
mod nodes;
mod pods;
mod quota;
mod rights;
mod services;

use serde_json::{Value, json};

use crate::support::Client;

const DEFAULT: &str = "/api/v1/namespaces/default";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

fn deployment(name: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": 2, "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}}})
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

async fn service_account(client: &Client) -> anyhow::Result<()> {
    let made = client
        .post(
            &format!("{DEFAULT}/serviceaccounts"),
            &json!({"metadata": {"name": "default"}}),
        )
        .await?;
    anyhow::ensure!(made.code == 201, "{:?}", made.body);
    Ok(())
}
