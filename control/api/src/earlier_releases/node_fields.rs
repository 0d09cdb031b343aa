//! The fields that nodes up to 0.4.0 wrote as the manager `unknown`.
//!
//! The lists describe those releases, so they never grow. They have only fields that a node sets again when
//! another client changes them.

use serde_json::Value;
use skiff_formats::json::{entries, list};
use skiff_protocol::{
    earlier_releases::{FieldPath, field_path, hand_over, has_former_manager},
    names::local_volume,
    volume::REPORT_PREFIX,
};
use skiff_resources::Resource;

const NODE_ANNOTATIONS: &str = "csi.volume.kubernetes.io/nodeid skiff.dev/authority skiff.dev/gateway \
    skiff.dev/ingress skiff.dev/key skiff.dev/late-claims skiff.dev/load-balancer-address \
    skiff.dev/load-balancers skiff.dev/lowest-port skiff.dev/missing-pool-addresses skiff.dev/relay-endpoint \
    skiff.dev/tunnel-endpoint skiff.dev/tunnel-key skiff.dev/volume-dir skiff.dev/volume-inventory \
    skiff.dev/volume-lineage skiff.dev/volume-protocol skiff/rootless \
    volumes.kubernetes.io/controller-managed-attach-detach";
const NODE_STATUS: &str = "addresses allocatable daemonEndpoints declaredFeatures images nodeInfo \
    runtimeHandlers volumesInUse";
const NODE_CAPACITY: &str = "cpu ephemeral-storage memory pods";
const NODE_CONDITIONS: &str =
    "CgroupLimits DiskPressure MemoryPressure PIDPressure Ready NodeEgress NodeTunnel NetworkOverlap";
const POD_STATUS: &str = "allocatedResources containerStatuses ephemeralContainerStatuses hostIP hostIPs \
    initContainerStatuses message observedGeneration phase podIP podIPs qosClass reason resources startTime";
const POD_CONDITIONS: &str = "AllContainersRestarting ContainersReady Initialized PodReadyToStartContainers \
    PodResizeInProgress PodResizePending PodScheduled Ready";

/// Gives `node`, which is writing `object` as the kubelet, the fields that it owned under an earlier release.
pub(crate) fn hand_over_node_fields(node: &str, resource: &Resource, object: &mut Value) {
    if resource.custom.is_some() || !has_former_manager(object) {
        return;
    }
    let mut main = Vec::new();
    let mut status = Vec::new();
    match &*resource.kind {
        "Node" => {
            main.extend(below(&["metadata", "annotations"], NODE_ANNOTATIONS));
            // A registration may own `spec` without any of its fields. No field has the empty name, so this
            // path takes no more than that.
            main.push(field_path(["spec", ""]));
            status.extend(below(&["status"], NODE_STATUS));
            status.extend(below(&["status", "capacity"], NODE_CAPACITY));
            status.extend(huge_pages(object));
            status.extend(conditions(NODE_CONDITIONS));
        }
        "Pod" => {
            status.extend(below(&["status"], POD_STATUS));
            status.extend(conditions(POD_CONDITIONS));
            let mut known = list(object, "status.conditions").iter();
            if known.any(|condition| condition["reason"] == "TerminationByKubelet") {
                status.extend(conditions("DisruptionTarget"));
            }
        }
        "Lease" | "CSINode" => {
            main.push(field_path(["spec"]));
            main.push(field_path(["metadata", "ownerReferences"]));
        }
        "PersistentVolume" => {
            let keys = format!("{} {REPORT_PREFIX}{node}", local_volume::CREATED);
            main.extend(below(&["metadata", "annotations"], &keys));
        }
        "PersistentVolumeClaim" => {
            status.extend(below(&["status"], "allocatedResourceStatuses capacity"));
        }
        _ => return,
    }
    hand_over(object, "", &main);
    hand_over(object, "status", &status);
}

/// Returns the paths of fields of `parent`. Spaces separate their `names`.
fn below(parent: &[&str], names: &str) -> Vec<FieldPath> {
    let path = |name| field_path(parent.iter().copied().chain([name]));
    names.split_whitespace().map(path).collect()
}

/// Returns the paths of conditions. Spaces separate their `types`.
fn conditions(types: &str) -> Vec<FieldPath> {
    let path = |kind: &str| {
        let mut path = field_path(["status", "conditions"]);
        path.push(format!(r#"k:{{"type":"{kind}"}}"#));
        path
    };
    types.split_whitespace().map(path).collect()
}

fn huge_pages(node: &Value) -> Vec<FieldPath> {
    entries(node, "status.capacity")
        .filter(|(name, _)| name.starts_with("hugepages-"))
        .map(|(name, _)| field_path(["status", "capacity", name]))
        .collect()
}
