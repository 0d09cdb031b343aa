//! Copies the zone and region of a node to the pods that are placed on it (Kubernetes' `PodTopologyLabels`).

use serde_json::Value;
use skiff_formats::json::{make_object, text};
use skiff_objects::PodFacts as _;
use skiff_protocol::names::topology::ZONE;

use super::attributes::Attributes;

const LABELS: [&str; 2] = [ZONE, "topology.kubernetes.io/region"];

/// Labels a Binding, whose labels pass to its pod, or a new pod that names its node. The node's values
/// replace those of the object.
pub(super) fn copy_labels(attributes: &Attributes<'_>, object: &mut Value) {
    if !attributes.creates("pods") {
        return;
    }
    let name = match attributes.subresource() {
        "" => object.node_name(),
        "binding" if object["target"]["kind"] == "Node" => text(object, "target.name"),
        _ => return,
    };
    // An unreadable Node has no labels to copy, like one that has not registered yet.
    let Some(node) = attributes.storage.peek("", "nodes", "", name) else {
        return;
    };
    for key in LABELS {
        if let Some(value) = node["metadata"]["labels"].get(key)
            && let Some(labels) = make_object(object, "metadata.labels")
        {
            labels.insert(key.to_owned(), value.clone());
        }
    }
}
