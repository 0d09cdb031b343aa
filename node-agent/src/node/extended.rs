//! Extended resources: the node's devices, and entries that a client patches into the Node's
//! `status.capacity`. Source: Kubernetes, "Advertise Extended Resources for a Node".
//!
//! The Node object is the only record of the patched entries. The agent's own status patches merge by key, so
//! those entries survive them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, NodeStatus};
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::{Map, Value, json};
use skiff_devices::{Devices, Report};
use skiff_node_client::NodeContext;
use skiff_pod_spec::quantity;
use skiff_protocol::names::device_defects;
use tracing::warn;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The resources that the agent measures itself.
const MEASURED_RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pods"];

/// Keeps the extended resources in `status.capacity` and `status.allocatable`, and emits an event for each
/// new problem with a device.
#[tracing::instrument(name = "extended_resources", skip_all)]
pub(super) async fn keep_up_to_date(context: Arc<NodeContext>, devices: Devices) {
    let api: Api<Node> = Api::all(context.client.clone());
    let mut nodes = context.object.subscribe();
    let mut reports = devices.report();
    let mut emitted = BTreeSet::new();
    loop {
        let node = nodes.borrow_and_update().clone();
        let report = reports.borrow_and_update().clone();
        if let Some(node) = &node {
            for problem in report.problems.difference(&emitted) {
                warn!(problem, "devices are not offered as configured");
                context
                    .events
                    .warn_node(node, device_defects::REASON, problem.clone());
            }
            emitted.clone_from(&report.problems);
        }
        let changes = node
            .as_ref()
            .and_then(|node| Some(changes(node.status.as_ref()?, &report)));
        let defects = (!report.defects.is_empty()).then(|| json!(report.defects).to_string());
        let has_defects =
            |node: &Arc<Node>| node.annotations().get(device_defects::ANNOTATION) == defects.as_ref();
        if changes == Some(Value::Null) && node.as_ref().is_some_and(has_defects) {
            devices.note_reported(&report);
        } else if let Some((node, changes)) = node.zip(changes) {
            let mut patch = json!({"metadata": {
                "resourceVersion": node.metadata.resource_version,
                "annotations": {device_defects::ANNOTATION: defects},
            }});
            if !changes.is_null() {
                patch["status"] = changes;
            }
            let patch = Patch::Merge(patch);
            let name = &context.name;
            match api.patch_status(name, &PatchParams::default(), &patch).await {
                Ok(_) => {}
                // The watch delivers the newer Node.
                Err(kube::Error::Api(answer)) if matches!(answer.code, 404 | 409) => {}
                Err(error) => {
                    warn!(%error, "failed to report extended resources");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
        }
        tokio::select! {
            Ok(()) = nodes.changed() => {}
            Ok(()) = reports.changed() => {}
            else => return,
        }
    }
}

/// Returns the merge patch for `status`; null if it is up to date.
fn changes(status: &NodeStatus, devices: &Report) -> Value {
    let mut patch = Value::Null;
    for (name, amount) in allocatable_changes(status) {
        if !devices.resources.contains_key(&name) {
            patch["allocatable"][name] = amount;
        }
    }
    for (name, count) in &devices.resources {
        for (field, stored, wanted) in [
            ("capacity", &status.capacity, count.capacity),
            ("allocatable", &status.allocatable, count.allocatable),
        ] {
            // Amounts are compared by value, because the server stores 1000 as `1k`.
            if stored.as_ref().and_then(|all| quantity::value(all.get(name)?)) != wanted.try_into().ok() {
                patch[field][name] = wanted.to_string().into();
            }
        }
    }
    patch
}

/// Returns the merge patch for `status.allocatable`; empty if it is up to date.
fn allocatable_changes(status: &NodeStatus) -> Map<String, Value> {
    let capacity = status.capacity.as_ref();
    let allocatable = status.allocatable.as_ref();
    let names = capacity.into_iter().chain(allocatable).flat_map(|all| all.keys());
    names
        .filter(|name| !MEASURED_RESOURCES.contains(&name.as_str()))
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
