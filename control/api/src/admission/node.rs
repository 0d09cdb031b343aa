//! Restricts a node to changing its own Node and pods (Kubernetes, `NodeRestriction`).

use std::collections::HashMap;

use serde_json::Value;
use skiff_auth::node::BALANCER_LEASES;
use skiff_objects::PodFacts as _;
use skiff_protocol::names::node::SERVER;
use skiff_resources::{
    Part, Resource,
    value::{get, list, same, text},
};

use super::attributes::{Attributes, Operation, name_or_prefix};
use crate::{NODE_KEY, profile::Plugin, request::RequestContext, status::Status, storage::meta};

/// Labels that administrators use to isolate nodes.
const RESTRICTED: &str = "node-restriction.kubernetes.io";
/// Kubernetes labels that a node may set on itself. Source: `k8s.io/kubelet/pkg/apis/well_known_labels.go`.
const NODE_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
];
/// A node may also set every label in these domains.
const NODE_LABEL_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// With an owner that does not exist a node would have its Node collected, and could register again without
/// its taints and labels.
const NODE_FIELDS: [&str; 1] = ["metadata.ownerReferences"];
/// Fields of a pod's status that say which claims the pod, and so its node, may use.
const CLAIM_FIELDS: [&str; 2] = [
    "status.resourceClaimStatuses",
    "status.extendedResourceClaimStatus",
];

pub(super) fn check_create(ctx: &RequestContext, resource: &Resource, object: &Value) -> Result<(), Status> {
    let Some(node) = ctx.user.node() else {
        return Ok(());
    };
    let name = meta::name(object);
    let refuse = |why: String| Err(Status::forbidden(resource, name_or_prefix(object), &why));
    if resource.is("", "nodes") {
        if name != node {
            return refuse(format!(
                "node \"{node}\" is not allowed to create node \"{name}\""
            ));
        }
        if let Some(label) = restricted_labels(object, &Value::Null).first() {
            return refuse(format!("is not allowed to set the following labels: {label}"));
        }
        if let Some(field) = changed_field(&NODE_FIELDS, object, &Value::Null) {
            return refuse(format!("node \"{node}\" is not allowed to set {field}"));
        }
    }
    // A node may not create pods, whatever RBAC allows: it could read every object that such a pod refers to.
    if resource.is("", "pods") {
        return refuse(format!("node \"{node}\" is not allowed to create pods"));
    }
    check_name(node, resource, object)
}

/// Lets a node request certificates only for its own pods, with their true identity, and from the signers
/// that they name or that RBAC grants the node.
pub(super) fn check_pod_certificate(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if !is_pod_certificate(attributes.resource) || !attributes.storage.runs(Plugin::NodeRestriction) {
        return Ok(());
    }
    let Some(node) = attributes.ctx.user.node() else {
        return Ok(());
    };
    let refuse = |why: &str| Err(attributes.forbidden(object, why));
    if attributes.operation != Operation::Create {
        return refuse("unexpected operation UPDATE");
    }
    let namespace = meta::namespace(object);
    let spec = &object["spec"];
    let find = |plural, namespace, field| {
        // An unreadable object has none of the values that are required below.
        let found = attributes.storage.peek("", plural, namespace, text(spec, field));
        found.unwrap_or_default()
    };
    let pod = find("pods", namespace, "podName");
    if pod.node_name() != node {
        return refuse(&format!("the pod is not running on node \"{node}\""));
    }
    if !pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null() {
        return refuse("the pod is a mirror pod");
    }
    let account = find("serviceaccounts", namespace, "serviceAccountName");
    let registered = find("nodes", "", "nodeName");
    for (field, actual) in [
        ("nodeName", node),
        ("nodeUID", text(&registered, "metadata.uid")),
        ("podUID", text(&pod, "metadata.uid")),
        ("serviceAccountName", text(&pod, "spec.serviceAccountName")),
        ("serviceAccountUID", text(&account, "metadata.uid")),
    ] {
        if actual.is_empty() || text(spec, field) != actual {
            return refuse(&format!("spec.{field} differs from that of the running pod"));
        }
    }
    let signer = text(spec, "signerName");
    let mut sources = list(&pod, "spec.volumes")
        .iter()
        .flat_map(|volume| list(volume, "projected.sources"));
    let is_mounted = sources.any(|source| source["podCertificate"]["signerName"] == signer);
    // A slash in the resource of a rule would start a subresource.
    let resource = signer.replace('/', ":");
    let grant = skiff_auth::Attributes {
        verb: "request-serviceaccounts-podcertificate-signer",
        group: "certificates.k8s.io",
        resource: &resource,
        namespace,
        name: text(spec, "serviceAccountName"),
        ..Default::default()
    };
    if !is_mounted && !attributes.may(&grant) {
        return refuse(&format!(
            "the pod does not mount a podCertificate projected volume for signer \"{signer}\""
        ));
    }
    Ok(())
}

fn is_pod_certificate(resource: &Resource) -> bool {
    resource.is("certificates.k8s.io", "podcertificaterequests")
}

/// Lets a node write only its own CSINode, its own Lease and the Leases of load balancers.
fn check_name(node: &str, resource: &Resource, object: &Value) -> Result<(), Status> {
    let name = meta::name(object);
    if resource.is("storage.k8s.io", "csinodes") && name != node {
        let why = "can only access CSINode with the same name as the requesting node";
        return Err(Status::forbidden(resource, name_or_prefix(object), why));
    }
    let is_allowed = match meta::namespace(object) {
        "kube-node-lease" => name == node,
        "kube-system" => name.starts_with(BALANCER_LEASES),
        _ => false,
    };
    if resource.is("coordination.k8s.io", "leases") && !is_allowed {
        let why = format!("can only access node lease with the same name as the requesting node: {node}");
        return Err(Status::forbidden(resource, name_or_prefix(object), &why));
    }
    Ok(())
}

/// The first of some dotted paths whose value differs.
fn changed_field(fields: &[&'static str], new: &Value, old: &Value) -> Option<&'static str> {
    fields
        .iter()
        .copied()
        .find(|field| !same(get(new, field), get(old, field)))
}

/// Takes a node's key from its certificate. A node that could name another key could have that one revoked
/// instead of its own.
pub(super) fn fill_key(ctx: &RequestContext, resource: &Resource, object: &mut Value) {
    if resource.is("", "nodes") && ctx.user.node().is_some() && !ctx.key.is_empty() {
        object["metadata"]["annotations"][NODE_KEY] = ctx.key.as_str().into();
    }
}

/// Undoes a node's change of its key through the status subresource, which may change annotations.
pub(super) fn keep_key(ctx: &RequestContext, resource: &Resource, new: &mut Value, old: &Value) {
    if !resource.is("", "nodes") || ctx.user.node().is_none() {
        return;
    }
    let known = &old["metadata"]["annotations"][NODE_KEY];
    if known.is_string() {
        new["metadata"]["annotations"][NODE_KEY] = known.clone();
    } else if !new["metadata"]["annotations"][NODE_KEY].is_null() {
        fill_key(ctx, resource, new);
    }
}

/// Timestamps new taints, because a toleration's period starts when the taint is added.
pub(super) fn date_taints(resource: &Resource, new: &mut Value, old: &Value) {
    if !resource.is("", "nodes") {
        return;
    }
    let evicting = list(old, "spec.taints")
        .iter()
        .filter(|taint| taint["effect"] == "NoExecute");
    let added: HashMap<&str, &Value> = evicting
        .map(|taint| (text(taint, "key"), &taint["timeAdded"]))
        .collect();
    let taints = new["spec"]["taints"].as_array_mut().into_iter().flatten();
    for taint in taints.filter(|taint| taint["effect"] == "NoExecute" && taint["timeAdded"].is_null()) {
        let before = added.get(text(taint, "key")).copied().cloned();
        taint["timeAdded"] = before
            .filter(|time| !time.is_null())
            .unwrap_or_else(|| meta::rfc3339(meta::now()).into());
    }
}

pub(super) fn check_update(
    ctx: &RequestContext,
    resource: &Resource,
    part: Part,
    new: &Value,
    old: &Value,
) -> Result<(), Status> {
    let Some(node) = ctx.user.node() else {
        return Ok(());
    };
    let name = meta::name(old);
    let refuse = |why: String| Err(Status::forbidden(resource, name, &why));
    if resource.is("", "nodes") {
        if name != node {
            return refuse(format!(
                "node \"{node}\" is not allowed to modify node \"{name}\""
            ));
        }
        if new["spec"]["taints"] != old["spec"]["taints"] {
            return refuse(format!("node \"{node}\" is not allowed to modify taints"));
        }
        if let Some(label) = restricted_labels(new, old).first() {
            return refuse(format!("is not allowed to modify labels: {label}"));
        }
        // The node of a removed server could name a current one, and be trusted with pull secrets again.
        if new["metadata"]["annotations"][SERVER] != old["metadata"]["annotations"][SERVER] {
            return refuse(format!(
                "node \"{node}\" is not allowed to modify the annotation {SERVER}"
            ));
        }
        if let Some(field) = changed_field(&NODE_FIELDS, new, old) {
            return refuse(format!("node \"{node}\" is not allowed to modify {field}"));
        }
    }
    if resource.is("", "persistentvolumeclaims") && !super::node_volume::is_expansion(new, old) {
        return refuse(format!(
            "node \"{node}\" can only report an expansion in the status of a claim"
        ));
    }
    if resource.is("", "persistentvolumes") {
        return super::node_volume::check_update(node, new, old)
            .or_else(|refusal| refuse(refusal.to_string()));
    }
    if resource.is("", "pods") {
        let bound = old.node_name();
        if part != Part::Status {
            return refuse(format!("node \"{node}\" can only update the status of pods"));
        }
        if bound != node {
            return refuse(format!(
                "node \"{node}\" can only update pod status for pods with spec.nodeName set to itself"
            ));
        }
        if new["metadata"]["labels"] != old["metadata"]["labels"] {
            return refuse(format!("node \"{node}\" cannot update labels through pod status"));
        }
        if let Some(field) = changed_field(&CLAIM_FIELDS, new, old) {
            return refuse(format!("node \"{node}\" cannot update {field}"));
        }
    }
    check_name(node, resource, old)
}

pub(crate) fn check_delete(ctx: &RequestContext, resource: &Resource, old: &Value) -> Result<(), Status> {
    let Some(node) = ctx.user.node() else {
        return Ok(());
    };
    let why = if resource.is("", "pods") && old.node_name() != node {
        format!("node \"{node}\" can only delete pods with spec.nodeName set to itself")
    } else if is_pod_certificate(resource) {
        "unexpected operation DELETE".to_owned()
    } else if resource.is("", "nodes") && meta::name(old) != node {
        format!("node \"{node}\" is not allowed to delete another node")
    } else {
        return check_name(node, resource, old);
    };
    Err(Status::forbidden(resource, meta::name(old), &why))
}

/// Returns the changed labels that a node may not set on itself.
fn restricted_labels(new: &Value, old: &Value) -> Vec<String> {
    let labels = |v: &Value| v["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    let new = labels(new);
    let old = labels(old);
    let mut keys: Vec<String> = new.keys().chain(old.keys()).cloned().collect();
    keys.retain(|k| is_restricted(k) && new.get(k) != old.get(k));
    keys
}

/// Whether only an administrator may set this label on a Node.
pub fn is_restricted(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else {
        return false;
    };
    let is_in = |of: &str| {
        let before = domain.strip_suffix(of);
        before.is_some_and(|before| before.is_empty() || before.ends_with('.'))
    };
    let is_own = NODE_LABELS.contains(&label) || NODE_LABEL_DOMAINS.into_iter().any(is_in);
    is_in(RESTRICTED) || ((is_in("kubernetes.io") || is_in("k8s.io")) && !is_own)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_auth::User;

    use super::*;

    #[test]
    fn a_node_creates_no_pods_whatever_roles_allow() {
        let node = User::authenticated("system:node:n1", &["system:nodes"]);
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1"}});
        let pods = skiff_resources::find_kind("v1", "Pod").unwrap();
        let refused = check_create(&RequestContext::internal(node, "agent"), pods, &pod);
        assert_eq!(refused.unwrap_err().code, 403);
    }

    #[test]
    fn a_node_does_not_choose_the_server_that_it_is_beside() {
        let user = User::authenticated("system:node:n1", &["system:nodes"]);
        let ctx = RequestContext::internal(user, "agent");
        let nodes = skiff_resources::find_kind("v1", "Node").unwrap();
        let node = |member: &str| json!({"metadata": {"name": "n1", "annotations": {SERVER: member}}});
        let update = |member| check_update(&ctx, nodes, Part::Status, &node(member), &node("1"));
        assert!(update("1").is_ok());
        assert_eq!(update("2").unwrap_err().code, 403);
    }

    #[test]
    fn a_node_says_of_itself_what_a_kubelet_does() {
        for label in [
            "disk",
            "example.com/rack",
            "notkubernetes.io/a",
            "kubernetes.io/hostname",
            "topology.kubernetes.io/zone",
            "node.kubernetes.io/exclude-from-external-load-balancers",
            "gpu.node.kubernetes.io/model",
        ] {
            assert!(!is_restricted(label), "{label}");
        }
        for label in [
            "node-restriction.kubernetes.io/tenant",
            "a.node-restriction.kubernetes.io/tenant",
            "node-role.kubernetes.io/control-plane",
            "kubernetes.io/tenant",
            "k8s.io/tenant",
        ] {
            assert!(is_restricted(label), "{label}");
        }
    }
}
