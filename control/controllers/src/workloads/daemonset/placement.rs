//! The nodes that a DaemonSet's pod belongs on, and the pod for one node.

use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{Node, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Toleration},
};
use skiff_objects::PodFacts as _;
use skiff_resources::kinds::daemon_set::TEMPLATE_GENERATION;

use crate::{
    machinery::{Object, history::REVISION_LABEL, podcontrol},
    scheduler::filter::{is_tolerated, matches_node, required_terms, untolerated},
};

const NODE_NAME_FIELD: &str = "metadata.name";

/// The taints that every daemon pod tolerates without a time limit, as key and effect.
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];

/// The taint that a daemon pod with `hostNetwork` tolerates too.
const NETWORK_UNAVAILABLE: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");

/// The relation of a DaemonSet to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The node should have a pod.
    Run,
    /// A `NoSchedule` taint keeps new pods off the node; an existing one stays.
    Keep,
    /// The node should have no pod.
    Remove,
}

/// Builds the pod of the revision `hash`, not yet tied to a node.
pub fn prototype(set: &DaemonSet, hash: &str) -> Pod {
    let mut pod = podcontrol::from_template(set, &set.spec.template);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(REVISION_LABEL.into(), hash.to_owned());
    if let Some(generation) = set.annotations().get(TEMPLATE_GENERATION) {
        labels.insert("pod-template-generation".into(), generation.clone());
    }
    let network = pod.uses_host_network().then_some(NETWORK_UNAVAILABLE);
    let spec = pod.spec.get_or_insert_default();
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect) in TOLERATED.into_iter().chain(network) {
        let toleration = Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            ..Toleration::default()
        };
        let is_same = |t: &&mut Toleration| {
            t.key == toleration.key && t.effect == toleration.effect && t.operator == toleration.operator
        };
        match tolerations.iter_mut().find(is_same) {
            Some(own) => *own = toleration,
            None => tolerations.push(toleration),
        }
    }
    pod
}

/// Decides whether a pod with this spec belongs on `node`. Resources are left to the scheduler.
pub fn placement(spec: &PodSpec, node: &Node) -> Placement {
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let is_for_another = spec
        .node_name
        .as_deref()
        .is_some_and(|n| !n.is_empty() && n != node.name());
    let mut taints = node.spec.iter().flat_map(|s| s.taints.iter().flatten());
    if is_for_another
        || !matches_node(spec, node)
        || taints.any(|t| t.effect == "NoExecute" && !is_tolerated(t, tolerations))
    {
        Placement::Remove
    } else if untolerated(node, tolerations).is_some() {
        Placement::Keep
    } else {
        Placement::Run
    }
}

/// Copies `prototype` with a required node affinity that only `node` satisfies.
pub fn for_node(prototype: &Pod, node: &str) -> Pod {
    let mut pod = prototype.clone();
    let affinity = pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    let affinity = affinity.node_affinity.get_or_insert_default();
    let required = affinity
        .required_during_scheduling_ignored_during_execution
        .get_or_insert_default();
    // The template's own terms have chosen the node already.
    required.node_selector_terms = vec![NodeSelectorTerm {
        match_expressions: None,
        match_fields: Some(vec![NodeSelectorRequirement {
            key: NODE_NAME_FIELD.into(),
            operator: "In".into(),
            values: Some(vec![node.to_owned()]),
        }]),
    }];
    pod
}

/// The node that a pod is bound to, or that its affinity names.
pub fn target_node(pod: &Pod) -> Option<&str> {
    if !pod.node_name().is_empty() {
        return Some(pod.node_name());
    }
    let terms = required_terms(pod.spec.as_ref()?)?;
    let mut fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    let field = fields.find(|f| f.key == NODE_NAME_FIELD && f.operator == "In")?;
    match field.values.as_deref()? {
        [node] => Some(node),
        _ => None,
    }
}
