//! The view that a node has of other nodes, their pods, and Services.
//!
//! Network policies need the labels, addresses and named ports of every pod, so the Node authorizer lets a
//! node read all pods. The node gets those fields only, unless it asks for its own pods or RBAC allows it to
//! read pods.
//!
//! Every node also watches all Nodes, for the tunnel. It gets what the tunnel needs, and no event for a
//! change of anything else: otherwise each status report would be sent to every node.
//!
//! A node's view of Services leaves out the bookkeeping of their writers, which is about half of each
//! Service.

mod lists;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json, value::RawValue};
use skiff_resources::{Resource, selector::FieldSelector};
use skiff_store::{Event, Filter};

pub(crate) use self::lists::SharedLists;
use crate::{
    request::{Call, accept::Shape},
    response::takes_gzip,
    storage::{Object, Storage},
};

/// The name of the node that makes a call, if it may see only its own pods whole.
pub(crate) fn restricted_node<'a>(storage: &Storage, call: &'a Call, resource: &Resource) -> Option<&'a str> {
    if !resource.is("", "pods") {
        return None;
    }
    node_without_role(storage, call)
}

/// The name of the node that makes a call, unless RBAC allows the call too.
fn node_without_role<'a>(storage: &Storage, call: &'a Call) -> Option<&'a str> {
    let node = call.user.node()?;
    let by_role = storage
        .authorizer()
        .policy()
        .authorize(&call.user, &call.info.attributes());
    (!by_role.is_allowed()).then_some(node)
}

/// Whether a list or watch with this field selector is to be redacted.
pub(crate) fn applies(
    storage: &Storage,
    call: &Call,
    resource: &Resource,
    shape: Shape,
    field_selector: &str,
) -> bool {
    if resource.is("", "services") {
        // An uncompressed list is not shared between nodes, so sending the stored bytes is cheaper than
        // redacting them.
        let is_shared = call.info.verb == "watch"
            || (matches!(shape, Shape::Object) && takes_gzip(call.request.headers()));
        return is_shared && node_without_role(storage, call).is_some();
    }
    let own_field = if resource.is("", "pods") {
        "spec.nodeName"
    } else if resource.is("", "nodes") && matches!(shape, Shape::Object) {
        // Nodes are not secret, so tables keep their columns.
        "metadata.name"
    } else {
        return false;
    };
    node_without_role(storage, call).is_some_and(|node| {
        !FieldSelector::parse(field_selector).is_ok_and(|fields| fields.exact(own_field) == Some(node))
    })
}

/// Redacts the items of a list.
pub(crate) fn items(storage: &Storage, resource: &Resource, items: &mut [Object]) {
    if !resource.is("", "nodes") {
        for item in items {
            item.bytes = object(resource, &item.bytes);
        }
        return;
    }
    let nodes = storage.store().count(&crate::storage::prefix(resource, ""));
    let mut cache = storage.redacted_nodes().lock();
    // Deletions are not tracked: start again when most entries are of deleted Nodes.
    if cache.len() > 2 * nodes {
        cache.clear();
    }
    for Object { entry, bytes } in items {
        let (revision, redacted) = cache.entry(entry.key.clone()).or_default();
        if *revision != entry.mod_revision {
            *revision = entry.mod_revision;
            *redacted = object(resource, bytes);
        }
        *bytes = redacted.clone();
    }
}

/// Redacts the JSON of a pod, Node or Service.
pub(crate) fn object(resource: &Resource, json: &[u8]) -> Bytes {
    if resource.is("", "nodes") {
        return Peer::parse(json).to_bytes();
    }
    if resource.is("", "services") {
        // Services are redacted only to save bytes, so the whole object is a safe fallback.
        return service(json).unwrap_or_else(|_| json.to_vec()).into();
    }
    // The JSON was verified. If it did not parse, nothing of the pod would be shown.
    let pod = pod(&serde_json::from_slice(json).unwrap_or_default());
    pod.to_string().into()
}

/// Returns the filter for a redacted watch of all Nodes or all Services, which every node has.
pub(crate) fn filter(resource: &Resource) -> Option<Filter> {
    let passes: fn(&Event) -> bool = if resource.is("", "nodes") {
        changes_peer
    } else if resource.is("", "services") {
        |_| true
    } else {
        return None;
    };
    let prefix = crate::storage::prefix(resource, "");
    Some(Filter {
        name: prefix.clone(),
        prefix,
        passes,
    })
}

fn changes_peer(event: &Event) -> bool {
    event.deleted
        || event
            .previous
            .as_ref()
            .is_none_or(|old| !is_same_peer(&old.value, &event.entry.value))
}

fn is_same_peer(old: &[u8], new: &[u8]) -> bool {
    Peer::parse(old).unversioned() == Peer::parse(new).unversioned()
}

/// Whether two versions of a pod or Node look the same once redacted, apart from the resource version.
pub(crate) fn hides_change(resource: &Resource, old: &[u8], new: &[u8]) -> bool {
    if resource.is("", "nodes") {
        return is_same_peer(old, new);
    }
    if resource.is("", "services") {
        return false;
    }
    let unversioned = |json| {
        let mut pod = pod(&serde_json::from_slice(json).unwrap_or_default());
        pod["metadata"]["resourceVersion"].take();
        pod
    };
    unversioned(old) == unversioned(new)
}

fn service(json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut service: BTreeMap<&str, &RawValue> = serde_json::from_slice(json)?;
    let mut metadata: Map<_, _> =
        serde_json::from_str(service.get("metadata").map_or("{}", |raw| raw.get()))?;
    metadata.remove("managedFields");
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
    let metadata = serde_json::value::to_raw_value(&metadata)?;
    service.insert("metadata", &metadata);
    serde_json::to_vec(&service)
}

/// The fields of a Node that other nodes need. It borrows from the JSON, because every agent lists all Nodes.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct Peer<'a> {
    api_version: &'a str,
    kind: &'a str,
    metadata: PeerMetadata<'a>,
    spec: PeerSpec<'a>,
    status: PeerStatus<'a>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
struct PeerMetadata<'a> {
    name: &'a str,
    resource_version: &'a str,
    annotations: PeerAnnotations<'a>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(bound(deserialize = "'de: 'a"))]
struct PeerAnnotations<'a> {
    #[serde(rename = "skiff.dev/tunnel-key", skip_serializing_if = "Option::is_none")]
    key: Option<&'a RawValue>,
    #[serde(rename = "skiff.dev/tunnel-endpoint", skip_serializing_if = "Option::is_none")]
    tunnel: Option<&'a RawValue>,
    #[serde(rename = "skiff.dev/relay-endpoint", skip_serializing_if = "Option::is_none")]
    relay: Option<&'a RawValue>,
    #[serde(rename = "skiff.dev/key", skip_serializing_if = "Option::is_none")]
    node_key: Option<&'a RawValue>,
    #[serde(rename = "skiff.dev/machine", skip_serializing_if = "Option::is_none")]
    machine: Option<&'a RawValue>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(bound(deserialize = "'de: 'a"))]
struct PeerSpec<'a> {
    #[serde(rename = "podCIDRs", skip_serializing_if = "Option::is_none")]
    pod_cidrs: Option<&'a RawValue>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(bound(deserialize = "'de: 'a"))]
struct PeerStatus<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    addresses: Option<&'a RawValue>,
}

impl<'a> Peer<'a> {
    fn parse(json: &'a [u8]) -> Self {
        // The JSON was verified. If it did not parse, nothing of the Node would be shown.
        serde_json::from_slice(json).unwrap_or_default()
    }

    fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn unversioned(mut self) -> Bytes {
        self.metadata.resource_version = "";
        self.to_bytes()
    }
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
    // The restart policy tells a sidecar, whose ports count, from another init container.
    let mut shown = pick(container, &["name", "restartPolicy"]);
    shown["ports"] = ports;
    shown
}

fn pick(object: &Value, fields: &[&str]) -> Value {
    let present = fields
        .iter()
        .filter_map(|field| Some(((*field).to_owned(), object.get(field)?.clone())));
    Value::Object(present.collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_keeps_the_named_ports_of_its_sidecars() {
        use skiff_objects::PodFacts as _;

        let port = |name| json!({"name": name, "containerPort": 80});
        let shown = pod(&json!({"spec": {"initContainers": [
            {"name": "sidecar", "restartPolicy": "Always", "ports": [port("kept")]},
            {"name": "setup", "ports": [port("gone")]},
        ]}}));
        assert_eq!(Vec::from_iter(shown.pod_ports()), [&port("kept")]);
    }

    #[test]
    fn a_service_loses_only_the_bookkeeping_of_its_writers() {
        let expected = json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"type": "NodePort"}});
        let mut stored = expected.clone();
        stored["metadata"]["managedFields"] = json!([{}]);
        stored["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"] = "{}".into();
        let shown = service(stored.to_string().as_bytes()).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&shown).unwrap(), expected);
    }

    #[test]
    fn a_peer_changes_with_its_addresses_but_not_with_its_heartbeat() {
        let node = |version: &str, endpoint: &str, conditions: Value| {
            let annotations = json!({"skiff.dev/tunnel-endpoint": endpoint, "other": version});
            let node = json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": "n", "uid": "u", "resourceVersion": version, "annotations": annotations},
                "spec": {"podCIDRs": ["10.0.0.0/24"], "taints": []}, "status": {"conditions": conditions}});
            node.to_string()
        };
        let unversioned = |node: &str| Peer::parse(node.as_bytes()).unversioned();
        let first = node("1", "a:1", json!([]));
        assert_eq!(
            unversioned(&first),
            unversioned(&node("2", "a:1", json!([{"type": "Ready"}])))
        );
        assert_ne!(unversioned(&first), unversioned(&node("2", "b:1", json!([]))));
        let shown: Value = serde_json::from_slice(&Peer::parse(first.as_bytes()).to_bytes()).unwrap();
        let metadata =
            json!({"name": "n", "resourceVersion": "1", "annotations": {"skiff.dev/tunnel-endpoint": "a:1"}});
        let expected = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"podCIDRs": ["10.0.0.0/24"]}, "status": {}});
        assert_eq!(shown, expected);
    }
}
