//! Evaluates NetworkPolicies for one TCP connection, as the server must before it lets a client wake a Service.
//!
//! Nodes instead compile the same policies into rules for the addresses of running pods (`node-agent/traffic/src/policy`). A test
//! there compares the two evaluators on generated policies.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use serde_json::Value;
use skiff_formats::json::{get, int, list, text};

use crate::selector::LabelSelector;

/// A namespace and its NetworkPolicies.
pub struct Scope {
    /// The Namespace object.
    pub namespace: Arc<Value>,
    /// All NetworkPolicies of the namespace.
    pub policies: Vec<Arc<Value>>,
}

/// One end of a connection.
pub struct End<'a> {
    /// The address of this end, if it is known.
    pub address: Option<IpAddr>,
    /// The namespace and the labels of this end, if it is a pod.
    pub pod: Option<(&'a Scope, &'a Value)>,
}

/// A policy type, the path of its rules, and their field of peers.
type Direction = [&'static str; 3];
const INGRESS: Direction = ["Ingress", "spec.ingress", "from"];
const EGRESS: Direction = ["Egress", "spec.egress", "to"];

/// Returns whether the policies of both ends allow a connection to a TCP port. `named_ports` are the TCP ports of the target.
pub fn allows(source: &End<'_>, target: &End<'_>, port: i64, named_ports: &BTreeMap<String, i64>) -> bool {
    let covers_port = |entry: &Value| {
        let is_in_range = |first| (first..=int(entry, "endPort").unwrap_or(first)).contains(&port);
        matches!(text(entry, "protocol"), "" | "TCP")
            && get(entry, "port").is_none_or(|first| port_number(first, named_ports).is_some_and(is_in_range))
    };
    source.allows(EGRESS, target, covers_port) && target.allows(INGRESS, source, covers_port)
}

/// Returns the number of a port that is given by its number or its name.
pub fn port_number(port: &Value, named_ports: &BTreeMap<String, i64>) -> Option<i64> {
    port.as_i64().or_else(|| named_ports.get(port.as_str()?).copied())
}

impl End<'_> {
    /// Returns whether the policies of this end allow the connection.
    fn allows(
        &self,
        [kind, rules, peers]: Direction,
        other: &End<'_>,
        has_port: impl Fn(&Value) -> bool,
    ) -> bool {
        let Some((scope, labels)) = self.pod else {
            return true;
        };
        let isolating = scope.policies.iter().filter(|policy| {
            list(policy, "spec.policyTypes")
                .iter()
                .any(|listed| listed == kind)
                && selects(get(policy, "spec.podSelector"), labels).unwrap_or(true)
        });
        let mut isolating = isolating.peekable();
        isolating.peek().is_none()
            || isolating.flat_map(|policy| list(policy, rules)).any(|rule| {
                let (peers, ports) = (list(rule, peers), list(rule, "ports"));
                let is_open = ports.is_empty() || ports.iter().any(&has_port);
                // A node resolves the named ports of an egress rule only on the pods that its selectors choose, not within an `ipBlock`.
                let is_open_to_blocks = if kind == EGRESS[0] && !ports.is_empty() {
                    ports
                        .iter()
                        .any(|entry| !entry["port"].is_string() && has_port(entry))
                } else {
                    is_open
                };
                let admits =
                    |peer| other.is(peer, scope) && (is_open_to_blocks || get(peer, "ipBlock").is_none());
                is_open && (peers.is_empty() || peers.iter().any(admits))
            })
    }

    /// Returns whether this end is a peer that a policy in `origin` names.
    fn is(&self, peer: &Value, origin: &Scope) -> bool {
        if let Some(block) = get(peer, "ipBlock") {
            let contains =
                |range: &Value| Some(range.as_str()?.parse::<IpNet>().ok()?.contains(&self.address?));
            return contains(&block["cidr"]) == Some(true)
                && list(block, "except")
                    .iter()
                    .all(|range| contains(range) == Some(false));
        }
        let Some((Scope { namespace, .. }, labels)) = self.pod else {
            return false;
        };
        let is_in_namespace = match get(peer, "namespaceSelector") {
            None => text(namespace, "metadata.name") == text(&origin.namespace, "metadata.name"),
            selector => selects(selector, &namespace["metadata"]["labels"]) == Some(true),
        };
        is_in_namespace && selects(get(peer, "podSelector"), labels) == Some(true)
    }
}

/// Returns whether a selector matches the labels, or `None` if it is invalid. An absent selector matches everything.
fn selects(selector: Option<&Value>, labels: &Value) -> Option<bool> {
    Some(
        selector.is_none()
            || LabelSelector::from_object(selector)
                .ok()?
                .matches_labels(Some(labels)),
    )
}
