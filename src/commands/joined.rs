//! Finds out whether other machines belong to this machine's cluster, which may run or be stopped.

use std::time::Duration;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use skiff_control::members::identity::Identity;
use skiff_protocol::names::{node::CONTROL_PLANE, pki::NODE_KEY};

use crate::{executor, join::NodeCredentials, kubeconfig, paths::Paths, requests, topology::Layout};

const NODES_PREFIX: &str = "/registry/core/nodes/";
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether another server or a worker has joined.
pub fn has_other_machines(paths: &Paths) -> Result<bool> {
    if Layout::exists(&paths.data) {
        return Ok(false);
    }
    let identity = Identity::load(&paths.data)?;
    if identity.is_some_and(|own| own.joined || own.members.iter().any(|member| member.id != own.id)) {
        return Ok(true);
    }
    let own = NodeCredentials::load(paths)?.map(|own| own.node);
    Ok(nodes(paths)?.iter().any(|node| is_worker(node, own.as_deref())))
}

fn nodes(paths: &Paths) -> Result<Vec<Node>> {
    if let Some(store) = super::snapshot::stopped(paths)? {
        let values = store.values(NODES_PREFIX).into_values();
        let nodes = values.map(|value| serde_json::from_slice(&value).context("decode a Node"));
        return nodes.collect();
    }
    executor::runtime()?.block_on(async {
        let client = kubeconfig::client(paths).await?;
        let listed = tokio::time::timeout(LIST_TIMEOUT, requests::list(&client)).await;
        listed.context("list the nodes")?
    })
}

/// Whether an agent of another machine has registered a Node. The only server's machine may have left Nodes
/// under earlier names, and a Node that a user has created has no key.
fn is_worker(node: &Node, own_name: Option<&str>) -> bool {
    node.metadata.name.as_deref() != own_name
        && node.annotations().contains_key(NODE_KEY)
        && !node.labels().contains_key(CONTROL_PLANE)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_node_of_another_agent_counts_as_a_machine() {
        let key = json!({NODE_KEY: "k"});
        for (metadata, expected) in [
            (json!({"name": "worker", "annotations": key}), true),
            (json!({"name": "laptop", "annotations": key}), false),
            (
                json!({"name": "renamed", "annotations": key, "labels": {CONTROL_PLANE: ""}}),
                false,
            ),
            (json!({"name": "made-up"}), false),
        ] {
            let node = serde_json::from_value(json!({"metadata": metadata})).unwrap();
            assert_eq!(is_worker(&node, Some("laptop")), expected, "{metadata}");
        }
    }
}
