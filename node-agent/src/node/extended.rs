//! Extended resources: entries that a client patches into the Node's `status.capacity` become allocatable.
//! Source: Kubernetes, "Advertise Extended Resources for a Node".
//!
//! The Node object is their only record. The agent's own status patches merge by key, so the entries survive them.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::{Map, Value, json};
use skiff_node_client::NodeContext;
use tracing::warn;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The resources that the agent measures itself.
const MEASURED: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pods"];

/// Keeps `status.allocatable` in line with `status.capacity`.
pub(super) async fn keep_allocatable(context: Arc<NodeContext>) {
    let api: Api<Node> = Api::all(context.client.clone());
    let mut nodes = context.object.subscribe();
    loop {
        let node = nodes.borrow_and_update().clone();
        if let Some(node) = node
            && let Some(changes) = node.status.as_ref().map(allocatable_changes)
            && !changes.is_empty()
        {
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": node.metadata.resource_version},
                "status": {"allocatable": changes},
            }));
            let name = &context.name;
            match api.patch_status(name, &PatchParams::default(), &patch).await {
                Ok(_) => {}
                // The watch delivers the newer Node.
                Err(kube::Error::Api(answer)) if matches!(answer.code, 404 | 409) => {}
                Err(error) => {
                    warn!(%error, "failed to make extended resources allocatable");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
        }
        if nodes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the merge patch for `status.allocatable`; empty if it is up to date.
fn allocatable_changes(status: &NodeStatus) -> Map<String, Value> {
    let (capacity, allocatable) = (status.capacity.as_ref(), status.allocatable.as_ref());
    let names = capacity.into_iter().chain(allocatable).flat_map(|all| all.keys());
    names
        .filter(|name| !MEASURED.contains(&name.as_str()))
        .filter_map(|name| {
            let wanted = capacity.and_then(|all| all.get(name));
            (wanted != allocatable.and_then(|all| all.get(name))).then(|| (name.clone(), json!(wanted)))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocatable_follows_added_changed_and_removed_capacity() {
        let status = json!({
            "capacity": {"cpu": "4", "a.test/new": "1", "a.test/more": "3", "a.test/same": "2"},
            "allocatable": {"cpu": "2", "a.test/gone": "1", "a.test/more": "2", "a.test/same": "2"},
        });
        assert_eq!(
            Value::Object(allocatable_changes(&serde_json::from_value(status).unwrap())),
            json!({"a.test/new": "1", "a.test/more": "3", "a.test/gone": null})
        );
    }
}
