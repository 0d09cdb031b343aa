//! Takes over the managed fields that this node wrote as `unknown` up to 0.4.0.
//!
//! A server hands most of them over at the node's next write, so objects that may never change again get an
//! empty patch. The agent itself moves the fields that only it can tell from other clients': its labels and
//! the capacity of its devices. It does that last, so an agent that is killed before then starts over.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::CSINode,
};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use skiff_node_client::{NodeContext, retry};
use skiff_pod_spec::pod;
use skiff_protocol::{
    earlier_releases::{FieldPath, field_path, hand_over, has_former_manager},
    names::local_volume,
    volume::MEMBER_PREFIX,
};
use tracing::warn;

use super::{Reporter, status};

/// Ends after one request on a node that has no such fields.
#[tracing::instrument(skip_all)]
pub(super) async fn take_over_fields(reporter: Arc<Reporter>) {
    // The Node exists once the watch has seen it. The watched copy has no managed fields.
    let _ = reporter.node.object.subscribe().wait_for(Option::is_some).await;
    let mut backoff = retry::backoff(Duration::from_secs(300));
    while let Err(error) = take_over(&reporter).await {
        warn!(%error, "failed to take over the managed fields of an earlier release");
        tokio::time::sleep(backoff.next_jittered()).await;
    }
}

fn label(key: &str) -> FieldPath {
    field_path(["metadata", "labels", key])
}

async fn take_over(reporter: &Reporter) -> kube::Result<()> {
    let client = &reporter.node.client;
    let name = &reporter.node.name;
    let params = PatchParams::default();
    let nodes: Api<Node> = Api::all(client.clone());
    let labels = status::labels(name, &reporter.config.labels);
    let mut labels = Vec::from_iter(labels.keys().map(|key| label(key)));
    let before = nodes.get(name).await?;
    if !hand_over(&mut json!(before), "", &labels) {
        return Ok(());
    }
    touch_pods(&reporter.node).await?;
    touch_volumes(&reporter.node).await?;
    let csi_nodes: Api<CSINode> = Api::all(client.clone());
    if let Some(csi_node) = csi_nodes.get_opt(name).await? {
        let topology = csi_node.spec.drivers.iter();
        let topology = topology.flat_map(|driver| driver.topology_keys.iter().flatten());
        labels.extend(topology.map(|key| label(key)));
        unless_refused(csi_nodes.patch(name, &params, &nothing()).await)?;
    }
    let devices = reporter.devices.report().borrow().clone();
    let capacity = devices.resources.keys();
    let capacity = Vec::from_iter(capacity.map(|name| field_path(["status", "capacity", name.as_str()])));
    let node = nodes.get(name).await?;
    let mut node = json!(node);
    hand_over(&mut node, "", &labels);
    hand_over(&mut node, "status", &capacity);
    let patch = json!({"metadata": {
        "resourceVersion": node["metadata"]["resourceVersion"],
        "managedFields": node["metadata"]["managedFields"],
    }});
    nodes.patch(name, &params, &Patch::Merge(patch)).await?;
    Ok(())
}

/// Touches the status of the node's pods, and of the claims that the node may have expanded for them.
async fn touch_pods(node: &NodeContext) -> kube::Result<()> {
    let params = PatchParams::default();
    let own = ListParams::default().fields(&format!("spec.nodeName={}", node.name));
    for pod in Api::<Pod>::all(node.client.clone()).list(&own).await? {
        let pods: Api<Pod> = Api::namespaced(node.client.clone(), pod::namespace(&pod));
        if has_former_manager(&json!({"metadata": pod.metadata})) {
            unless_refused(pods.patch_status(pod::name(&pod), &params, &nothing()).await)?;
        }
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(node.client.clone(), pod::namespace(&pod));
        let volumes = pod.spec.and_then(|spec| spec.volumes).unwrap_or_default();
        for volume in volumes {
            if let Some(claim) = volume.persistent_volume_claim {
                unless_refused(claims.patch_status(&claim.claim_name, &params, &nothing()).await)?;
            }
        }
    }
    Ok(())
}

/// Touches the PersistentVolumes of which the node has a copy.
async fn touch_volumes(node: &NodeContext) -> kube::Result<()> {
    let volumes: Api<PersistentVolume> = Api::all(node.client.clone());
    let params = PatchParams::default();
    for selector in [
        format!("{}={}", local_volume::NODE_LABEL, node.name),
        format!("{MEMBER_PREFIX}{}", node.name),
    ] {
        let selected = ListParams::default().labels(&selector);
        let found = unless_refused(volumes.list(&selected).await)?;
        for volume in found.map(|list| list.items).unwrap_or_default() {
            unless_refused(volumes.patch(&volume.name_any(), &params, &nothing()).await)?;
        }
    }
    Ok(())
}

fn nothing() -> Patch<Value> {
    Patch::Merge(json!({}))
}

/// Skips an object that is gone, or that this node may not write, because a retry would not help.
fn unless_refused<T>(answer: kube::Result<T>) -> kube::Result<Option<T>> {
    match answer {
        Ok(object) => Ok(Some(object)),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404 | 422) => Ok(None),
        Err(error) => Err(error),
    }
}
