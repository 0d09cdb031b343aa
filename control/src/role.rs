//! Gives the node that shares this server's data directory its role. A node may not set that label itself.

use std::time::Duration;

use serde_json::json;
use skiff_api::{NODE_KEY, Registry, RequestContext, Status, Target, registry::Patch};
pub(crate) use skiff_protocol::names::node::{CONTROL_PLANE as LABEL, SERVER};
use skiff_resources::Part;
use skiff_store::{Store, key};

use crate::members::deleted_nodes;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A node on the same machine as a server.
pub struct LocalNode {
    /// The node's name.
    pub name: String,
    /// The hash of its key, which tells it from another machine that has taken the name.
    pub key: String,
}

/// Looks up the [`LocalNode`], which may join at any time.
pub type FindLocalNode = Box<dyn Fn() -> Option<LocalNode> + Send + Sync>;

/// Keeps the label on the local node, and this member's link to it. Never returns.
pub(crate) async fn keep(store: Store, registry: Registry, member: u64, find: FindLocalNode) {
    loop {
        let revision = store.revision();
        let node = find();
        let prefix = key::object("", "nodes", "", node.as_ref().map_or("", |node| &node.name));
        let labelled = match &node {
            Some(node) => claim(&store, &registry, node, member).await,
            None => Ok(()),
        };
        // A watch that fails is opened again after a delay.
        let has_changed = match (labelled, store.watch(&prefix, revision)) {
            (Ok(()), Ok(mut watch)) => watch.next().await.is_ok(),
            (Err(error), _) => {
                tracing::debug!(%error, "labelling the local node failed");
                false
            }
            (Ok(()), Err(_)) => false,
        };
        if !has_changed {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn claim(store: &Store, registry: &Registry, node: &LocalNode, member: u64) -> Result<(), Status> {
    label(registry, node, &member.to_string()).await?;
    Ok(deleted_nodes::link(store, member, node).await?)
}

async fn label(registry: &Registry, node: &LocalNode, member: &str) -> Result<(), Status> {
    let target = Target::new(registry.built_in("", "nodes")?, "", &node.name);
    let live = match registry.get_value(&target).await {
        Err(status) if status.code == 404 => return Ok(()),
        found => found?,
    };
    let metadata = &live["metadata"];
    let role = metadata["labels"][LABEL].as_str();
    let is_done = role.is_some() && metadata["annotations"][SERVER] == member;
    if metadata["annotations"][NODE_KEY] != node.key || is_done {
        return Ok(());
    }
    let patch = Patch::merge(
        &json!({"metadata": {"uid": metadata["uid"], "labels": {LABEL: role.unwrap_or_default()}, "annotations": {SERVER: member}}}),
    );
    registry
        .patch(&RequestContext::server(), &target, Part::Main, &patch)
        .await
        .map(drop)
}
