//! Computes a node's taints, podCIDRs and conditions.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeSpec, NodeStatus, Taint};
use skiff_objects::{Conditions as _, NodeFacts as _};

use crate::machinery::seconds;

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Conditions that keep new pods away, and the taint that does so.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// The state that a plan is computed from.
pub struct ObservedState<'a> {
    pub node: &'a Node,
    /// Whether the node has sent no heartbeat for longer than the grace period.
    pub is_silent: bool,
    /// The eviction rate limit allows a NoExecute taint.
    pub may_evict: bool,
    /// The pod ranges to give it, IPv4 first.
    pub ranges: Option<Vec<String>>,
}

/// The changes to write.
#[derive(Debug)]
pub struct Plan {
    pub spec: NodeSpec,
    pub status: NodeStatus,
    pub is_ready: bool,
    /// Whether the node has just timed out, after it was ready or had never reported.
    pub went_silent: bool,
}

/// The status of its Ready condition.
pub fn ready(node: &Node) -> Option<&str> {
    Some(&node.condition("Ready")?.status)
}

/// Whether it has a NoExecute taint for not being ready.
pub fn is_evicting(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|t| t.effect == "NoExecute" && (t.key == NOT_READY || t.key == UNREACHABLE))
}

pub fn condition<'a>(status: &'a NodeStatus, type_: &str) -> Option<&'a str> {
    Some(&status.condition(type_)?.status)
}

/// Plans the changes to one node.
pub fn plan(observed: &ObservedState<'_>, now: Timestamp) -> Plan {
    let node = observed.node;
    let mut status = node.status.clone().unwrap_or_default();
    let mut went_silent = false;
    if observed.is_silent {
        went_silent = unknown(&mut status, "Ready", now);
        for type_ in ["MemoryPressure", "DiskPressure", "PIDPressure"] {
            unknown(&mut status, type_, now);
        }
    }

    let mut spec = node.spec.clone().unwrap_or_default();
    if let Some(ranges) = &observed.ranges {
        spec.pod_cidr = ranges.first().cloned();
        spec.pod_cidrs = Some(ranges.clone());
    }
    let mut wanted: Vec<(&str, &str)> = Vec::new();
    let away = match condition(&status, "Ready") {
        Some("True") => None,
        Some("Unknown") => Some(UNREACHABLE),
        _ => Some(NOT_READY),
    };
    if let Some(key) = away {
        wanted.push((key, "NoSchedule"));
        if observed.may_evict {
            wanted.push((key, "NoExecute"));
        }
    }
    let pressures = PRESSURES
        .iter()
        .filter(|(type_, _)| status.has_condition(type_, "True"));
    wanted.extend(pressures.map(|(_, key)| (*key, "NoSchedule")));
    if node.is_cordoned() {
        wanted.push((UNSCHEDULABLE, "NoSchedule"));
    }
    let taints = spec.taints.take().unwrap_or_default();
    let taints = taints_of(taints, &wanted, now);
    spec.taints = Some(taints).filter(|t| !t.is_empty());

    Plan {
        is_ready: status.is_ready(),
        spec,
        status,
        went_silent,
    }
}

fn taints_of(current: Vec<Taint>, wanted: &[(&str, &str)], now: Timestamp) -> Vec<Taint> {
    let is_wanted = |t: &Taint| wanted.iter().any(|(k, e)| t.key == *k && t.effect == *e);
    let is_ours = |t: &Taint| {
        let lifecycle = t.key == NOT_READY || t.key == UNREACHABLE;
        let condition = t.key == UNSCHEDULABLE || PRESSURES.iter().any(|(_, key)| t.key == *key);
        lifecycle || (condition && t.effect == "NoSchedule")
    };
    let mut taints: Vec<Taint> = current
        .into_iter()
        .filter(|t| !is_ours(t) || is_wanted(t))
        .collect();
    for (key, effect) in wanted {
        if !taints.iter().any(|t| t.key == *key && t.effect == *effect) {
            taints.push(Taint {
                key: (*key).to_owned(),
                effect: (*effect).to_owned(),
                value: None,
                time_added: Some(seconds(now)),
            });
        }
    }
    taints
}

/// Sets a condition to `Unknown`. Returns whether that changed it.
fn unknown(status: &mut NodeStatus, type_: &str, now: Timestamp) -> bool {
    let conditions = status.conditions.get_or_insert_default();
    let Some(condition) = conditions.iter_mut().find(|c| c.type_ == type_) else {
        conditions.push(NodeCondition {
            type_: type_.to_owned(),
            status: "Unknown".to_owned(),
            reason: Some("NodeStatusNeverUpdated".to_owned()),
            message: Some("Kubelet never posted node status.".to_owned()),
            last_heartbeat_time: None,
            last_transition_time: Some(seconds(now)),
        });
        return true;
    };
    if condition.status == "Unknown" {
        return false;
    }
    condition.status = "Unknown".to_owned();
    condition.reason = Some("NodeStatusUnknown".to_owned());
    condition.message = Some("Kubelet stopped posting node status.".to_owned());
    condition.last_transition_time = Some(seconds(now));
    true
}
