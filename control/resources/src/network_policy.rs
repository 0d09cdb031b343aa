//! Evaluates NetworkPolicies for one connection, as the server must before it lets a client wake a Service,
//! and as `skiff why` does to find the policy that blocks the Ingress or DNS.
//!
//! Nodes instead compile the same policies into rules for the addresses of running pods
//! (`node-agent/traffic/src/policy`). A test there compares the two evaluators on generated policies.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use serde_json::{Value, json};
use skiff_formats::json::{get, int, list, text};
use skiff_protocol::{
    ingress::identity::{Identity, STAND_INS, StandIn},
    names::cluster_dns,
};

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

/// Returns whether the policies of both ends allow a connection to a TCP port. `named_ports` are the TCP
/// ports of the target.
pub fn allows(source: &End<'_>, target: &End<'_>, port: i64, named_ports: &BTreeMap<String, i64>) -> bool {
    let covers_port = |entry: &Value| covers(entry, "TCP", port, named_ports);
    source.allows(EGRESS, target, covers_port) && target.allows(INGRESS, source, covers_port)
}

/// Returns whether an entry of a rule's `ports` covers a port. `named_ports` are the target's ports of that
/// protocol.
fn covers(entry: &Value, protocol: &str, port: i64, named_ports: &BTreeMap<String, i64>) -> bool {
    let is_in_range = |first| (first..=int(entry, "endPort").unwrap_or(first)).contains(&port);
    let listed = Some(text(entry, "protocol")).filter(|listed| !listed.is_empty());
    listed.unwrap_or("TCP") == protocol
        && get(entry, "port").is_none_or(|first| port_number(first, named_ports).is_some_and(is_in_range))
}

/// The facts about a cluster that decide which rules admit the proxy of Ingresses and Gateways.
pub struct ProxyFacts<'a> {
    /// The Namespaces of the [`STAND_INS`] that exist. Others are ignored.
    pub namespaces: &'a [Arc<Value>],
    /// Whether the nodes serve the IngressClass of this name.
    pub serves_class: &'a dyn Fn(&str) -> bool,
    /// An address of the pod range, by which an `ipBlock` names the proxy.
    pub in_pod_range: Option<IpAddr>,
}

impl ProxyFacts<'_> {
    /// Returns whether the policies of `target` admit the proxy to a TCP port, as [`allows`] does for a pod.
    pub fn admits(
        &self,
        identity: Identity,
        target: &End<'_>,
        port: i64,
        named_ports: &BTreeMap<String, i64>,
    ) -> bool {
        let admits = |pod: Option<(&Scope, &Value)>| {
            let address = self.in_pod_range;
            allows(&End { address, pod }, target, port, named_ports)
        };
        let mut pods = STAND_INS
            .iter()
            .filter(|pod| pod.identity == identity && pod.class.is_none_or(self.serves_class));
        admits(None)
            || pods.any(|pod| {
                let labels = Value::from_iter(pod.labels.iter().copied());
                admits(Some((&self.scope_of(pod), &labels)))
            })
    }

    /// Returns the namespace of a stand-in. It has no policies, because no egress rule applies to the proxy.
    fn scope_of(&self, pod: &StandIn) -> Scope {
        let mut all = self.namespaces.iter();
        let labels = match all.find(|namespace| text(namespace, "metadata.name") == pod.namespace) {
            Some(existing) => existing["metadata"]["labels"].clone(),
            None => Value::from_iter(pod.assumed_namespace_labels()),
        };
        // Only a `namespaceSelector` can match a namespace without a name.
        let name = if pod.class.is_none() { pod.namespace } else { "" };
        Scope {
            namespace: Arc::new(json!({"metadata": {"name": name, "labels": labels}})),
            policies: Vec::new(),
        }
    }
}

/// Returns whether the policies of both ends let `client` query cluster DNS over UDP. `system` is the
/// namespace of cluster DNS, and an `ipBlock` names cluster DNS by any of `addresses`.
pub fn allows_dns(client: &End<'_>, system: &Scope, addresses: &[IpAddr]) -> bool {
    let port = i64::from(cluster_dns::PORT);
    let named = cluster_dns::PORTS
        .into_iter()
        .filter(|(_, protocol)| *protocol == "UDP");
    let named = named.map(|(name, _)| (name.to_owned(), port)).collect();
    let is_query = |entry: &Value| covers(entry, "UDP", port, &named);
    let (key, value) = cluster_dns::LABEL;
    let labels = json!({key: value});
    let resolver = |address| End {
        address,
        pod: Some((system, &labels)),
    };
    let mut addresses = addresses.iter().copied().map(Some).chain([None]);
    addresses.any(|address| client.allows(EGRESS, &resolver(address), is_query))
        && resolver(None).allows(INGRESS, client, is_query)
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
                let peers = list(rule, peers);
                let ports = list(rule, "ports");
                let is_open = ports.is_empty() || ports.iter().any(&has_port);
                // A node resolves the named ports of an egress rule only on the pods that its selectors
                // choose, not within an `ipBlock`.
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

/// Returns whether a selector matches the labels, or `None` if it is invalid. An absent selector matches
/// everything.
fn selects(selector: Option<&Value>, labels: &Value) -> Option<bool> {
    Some(
        selector.is_none()
            || LabelSelector::from_object(selector)
                .ok()?
                .matches_labels(Some(labels)),
    )
}
