//! The view that a node has of other nodes' pods.
//!
//! Network policies need the labels, addresses and named ports of every pod, so the Node authorizer lets a node read all
//! pods. The node gets those fields only, unless it asks for its own pods or RBAC allows it to read pods.

use serde_json::{Map, Value, json};
use skiff_resources::{Resource, selector::FieldSelector};

use crate::{request::Call, storage::Storage};

/// The name of the node that makes a call, if it may see only its own pods whole.
pub(crate) fn restricted_node<'a>(storage: &Storage, call: &'a Call, resource: &Resource) -> Option<&'a str> {
    let node = call.user.node().filter(|_| resource.is("", "pods"))?;
    let by_role = storage
        .authorizer()
        .policy()
        .authorize(&call.user, &call.info.attributes());
    (!by_role.is_allowed()).then_some(node)
}

/// Whether a list or watch with this field selector is to be redacted.
pub(crate) fn applies(storage: &Storage, call: &Call, resource: &Resource, field_selector: &str) -> bool {
    restricted_node(storage, call, resource).is_some_and(|node| {
        !FieldSelector::parse(field_selector).is_ok_and(|fields| fields.exact("spec.nodeName") == Some(node))
    })
}

/// The fields of a pod that network policies need, and those that a watch needs.
pub(crate) fn pod(pod: &Value) -> Value {
    let mut spec = pick(&pod["spec"], &["nodeName", "hostNetwork"]);
    for field in ["containers", "initContainers"] {
        if let Some(containers) = pod["spec"][field].as_array() {
            spec[field] = containers.iter().map(container).collect();
        }
    }
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": pick(&pod["metadata"], &["name", "namespace", "uid", "resourceVersion", "labels"]),
        "spec": spec,
        "status": pick(&pod["status"], &["phase", "podIP", "podIPs"]),
    })
}

fn container(container: &Value) -> Value {
    let ports = container["ports"].as_array().into_iter().flatten();
    let named = ports.filter(|port| port.get("name").is_some());
    let ports: Value = named
        .map(|port| pick(port, &["name", "containerPort", "protocol"]))
        .collect();
    json!({"name": container["name"], "ports": ports})
}

fn pick(object: &Value, fields: &[&str]) -> Value {
    let present = fields
        .iter()
        .filter_map(|field| Some(((*field).to_owned(), object.get(field)?.clone())));
    Value::Object(present.collect::<Map<_, _>>())
}
