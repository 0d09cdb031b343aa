//! Tells the controller which volumes have a directory on this node, although no placement makes the node their member.
//!
//! The controller makes the node a member of each, and its worker then reports what the directory holds. The node takes its inventory at
//! each start, when a restore asks for it, and when it joins or leaves a volume. An unchanged inventory is not written.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::json;
use skiff_protocol::names::local_volume::NODE_LABEL;
use skiff_protocol::volume::{INVENTORY, MEMBER_PREFIX, NODE_LINEAGE};
use skiff_support::Backoff;
use skiff_support::chain;
use tokio::time::{sleep, timeout};

use crate::{
    context::{API_TIMEOUT, Context, unblock},
    error::Error,
};

/// The most names in an inventory, which keeps the annotation below 48 KiB.
const MAX_NAMES: usize = 1000;
/// The minimum time between two inventories, so that many changes share one.
const SPACING: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Runs until the agent ends.
pub(crate) async fn keep(context: Arc<Context>) {
    let mut node = context.node.object.subscribe();
    let mut backoff = Backoff::new(SPACING / 4, LONGEST_RETRY);
    node.wait_for(Option::is_some).await.ok();
    loop {
        let published = match publish(&context).await {
            Ok(published) => published,
            Err(error) => {
                tracing::debug!(error = chain(&error), "cannot take the inventory of volumes");
                sleep(backoff.next_delay()).await;
                continue;
            }
        };
        backoff.reset();
        sleep(SPACING).await;
        tokio::select! {
            _ = node.wait_for(|node| annotation(node.as_deref()) != published.as_ref()) => {}
            () = context.membership_changed.notified() => {}
        }
    }
}

fn annotation(node: Option<&Node>) -> Option<&String> {
    node?.annotations().get(INVENTORY)
}

/// Takes the inventory, writes it to the Node if it has changed, and returns the annotation's value.
async fn publish(context: &Context) -> Result<Option<String>, Error> {
    // The Node is read before the lists, so that no restore falls between them and the write.
    let (node, known) = (&context.node.name, context.node.object.borrow().clone());
    let store = context.store.clone();
    let mut names = unblock(move || store.own_names()).await.unwrap_or_else(|error| {
        tracing::warn!(error = chain(&error), "cannot list this node's volumes");
        BTreeSet::new()
    });
    // The memberships are listed even without any directory: the cluster may still count on a copy that a reinstallation has removed.
    let memberships = list(context, &format!("{MEMBER_PREFIX}{node}")).await?;
    names.retain(|name| !memberships.contains(name));
    if !names.is_empty() {
        let owned = list(context, &format!("{NODE_LABEL}={node}")).await?;
        names.retain(|name| !owned.contains(name));
    }
    if !memberships.is_empty() || !names.is_empty() {
        context.volumes.has_placement().cancel();
    }
    let value = (!names.is_empty()).then(|| Vec::from_iter(names.into_iter().take(MAX_NAMES)).join(" "));
    if annotation(known.as_deref()) != value.as_ref() {
        // The patch also sets `NODE_LINEAGE`, because a restored Node may be from before this agent was upgraded.
        let version = known.and_then(|node| node.resource_version());
        let patch = Patch::Merge(
            json!({"metadata": {"resourceVersion": version, "annotations": {INVENTORY: value, NODE_LINEAGE: "1"}}}),
        );
        let nodes: Api<Node> = Api::all(context.node.client.clone());
        timeout(API_TIMEOUT, nodes.patch(node, &PatchParams::default(), &patch)).await??;
    }
    Ok(value)
}

async fn list(context: &Context, selector: &str) -> Result<BTreeSet<String>, Error> {
    let params = ListParams::default().labels(selector);
    let listed = timeout(API_TIMEOUT, context.api().list_metadata(&params)).await??;
    Ok(listed.iter().map(|volume| volume.name_any()).collect())
}
