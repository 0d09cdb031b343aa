//! Decides where the egress policies of a namespace let the proxy connect on its behalf. No I/O.
//!
//! Policies select pods, and an Ingress is none. So the proxy may go only where every pod of the namespace
//! may, whatever its labels. A rule that depends on facts which the node does not follow allows nothing: the
//! labels of a pod, those of a namespace other than its name, and named ports.

use std::{collections::BTreeMap, net::IpAddr, ops::RangeInclusive, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::{
    api::networking::v1::{NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyPort},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};
use serde_json::json;
use skiff_pod_network::policy::{AddressRange, merged};
use skiff_pod_spec::selector::selects;
use skiff_protocol::ingress::identity::NAMESPACE_NAME;

use crate::policy::block;

/// The limit on the policies, rules, ports and namespace terms of one namespace, which bounds the work for
/// each address. Beyond it, the policies allow nothing.
const MAX_TERMS: usize = 1024;

/// The other end of a connection.
#[derive(Clone, Copy)]
pub(super) enum Peer<'a> {
    /// Any pod of this namespace.
    Pods(&'a str),
    /// An address outside the cluster.
    Outside(IpAddr),
}

/// The egress rules of one NetworkPolicy.
#[derive(Debug, PartialEq)]
pub(super) struct Policy {
    pub namespace: String,
    name: String,
    selects_all: bool,
    rules: Vec<Rule>,
}

#[derive(Debug, Default, PartialEq)]
struct Rule {
    has_any_peer: bool,
    /// Ascending and disjoint.
    addresses: Vec<AddressRange>,
    /// The selectors of the namespaces all of whose pods are peers. They use no other label than
    /// [`NAMESPACE_NAME`].
    namespaces: Vec<LabelSelector>,
    ports: Vec<RangeInclusive<u16>>,
}

/// Returns the keys of the labels that a selector looks at.
fn keys(selector: &LabelSelector) -> impl Iterator<Item = &String> {
    let expressions = selector.match_expressions.iter().flatten();
    let labels = selector.match_labels.iter().flat_map(BTreeMap::keys);
    labels.chain(expressions.map(|expression| &expression.key))
}

fn is_empty(selector: Option<&LabelSelector>) -> bool {
    selector.is_none_or(|selector| keys(selector).next().is_none())
}

fn name_label(namespace: &str) -> BTreeMap<String, String> {
    [(NAMESPACE_NAME.to_owned(), namespace.to_owned())].into()
}

fn tcp_ports(port: &NetworkPolicyPort) -> Option<RangeInclusive<u16>> {
    if port.protocol.as_deref().unwrap_or("TCP") != "TCP" {
        return None;
    }
    match port.port {
        None => Some(0..=u16::MAX),
        Some(IntOrString::Int(first)) => {
            Some(first.try_into().ok()?..=port.end_port.unwrap_or(first).try_into().ok()?)
        }
        Some(IntOrString::String(_)) => None,
    }
}

impl Rule {
    fn new(rule: NetworkPolicyEgressRule, namespace: &str) -> Self {
        let peers = rule.to.unwrap_or_default();
        let ports = rule.ports.unwrap_or_default();
        let mut rule = Self {
            has_any_peer: peers.is_empty(),
            ports: ports.iter().filter_map(tcp_ports).collect(),
            ..Self::default()
        };
        if ports.is_empty() {
            rule.ports.push(0..=u16::MAX);
        }
        for peer in peers {
            if let Some(ip_block) = &peer.ip_block {
                rule.addresses.extend(block(ip_block));
            } else if is_empty(peer.pod_selector.as_ref()) {
                let selector = peer.namespace_selector.unwrap_or_else(|| LabelSelector {
                    match_labels: Some(name_label(namespace)),
                    match_expressions: None,
                });
                if keys(&selector).all(|key| key == NAMESPACE_NAME) {
                    rule.namespaces.push(selector);
                }
            }
        }
        rule.addresses = merged(rule.addresses);
        rule
    }

    fn terms(&self) -> usize {
        let selectors = self.namespaces.iter();
        let expressions = selectors.flat_map(|selector| selector.match_expressions.iter().flatten());
        let values: usize = expressions
            .map(|expression| expression.values.as_ref().map_or(1, Vec::len))
            .sum();
        1 + self.ports.len() + self.namespaces.len() + values
    }

    fn allows(&self, peer: Peer<'_>, ports: &RangeInclusive<u16>) -> bool {
        let covers = |own: &RangeInclusive<u16>| own.contains(ports.start()) && own.contains(ports.end());
        if !self.ports.iter().any(covers) {
            return false;
        }
        match peer {
            _ if self.has_any_peer => true,
            Peer::Pods(namespace) => {
                let labels = name_label(namespace);
                self.namespaces.iter().any(|selector| selects(selector, &labels))
            }
            Peer::Outside(address) => {
                let place = self.addresses.partition_point(|range| range.last < address);
                self.addresses
                    .get(place)
                    .is_some_and(|range| range.first <= address)
            }
        }
    }
}

impl Policy {
    /// Returns `None` for a policy that does not restrict egress.
    pub fn new(policy: NetworkPolicy) -> Option<Self> {
        let namespace = policy.metadata.namespace?;
        let spec = policy.spec?;
        if !spec.policy_types.iter().flatten().any(|kind| kind == "Egress") {
            return None;
        }
        let rules = spec.egress.into_iter().flatten();
        Some(Self {
            selects_all: is_empty(spec.pod_selector.as_ref()),
            rules: rules.map(|rule| Rule::new(rule, &namespace)).collect(),
            namespace,
            name: policy.metadata.name.unwrap_or_default(),
        })
    }
}

/// The egress policies of one namespace.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Egress {
    policies: Vec<Arc<Policy>>,
    terms: usize,
}

impl Egress {
    pub fn add(&mut self, policy: &Arc<Policy>) {
        self.terms += 1 + policy.rules.iter().map(Rule::terms).sum::<usize>();
        self.policies.push(Arc::clone(policy));
    }

    /// Whether every pod may connect to all of these TCP ports of `peer`. A pod may do what any policy that
    /// selects it allows, so one policy for all pods is enough. Without one, a pod could be selected by any
    /// single policy.
    pub fn allows(&self, peer: Peer<'_>, ports: &RangeInclusive<u16>) -> bool {
        let allows = |policy: &Arc<Policy>| policy.rules.iter().any(|rule| rule.allows(peer, ports));
        let mut for_all = self.policies.iter().filter(|policy| policy.selects_all);
        self.terms <= MAX_TERMS && (for_all.any(allows) || self.policies.iter().all(allows))
    }

    /// Says which rule a policy lacks, for a connection that [`Self::allows`] denies.
    pub fn remedy(&self, peer: Peer<'_>, ports: &RangeInclusive<u16>) -> String {
        if self.terms > MAX_TERMS {
            return format!("they have more than {MAX_TERMS} rules, ports and namespace terms");
        }
        let to = match peer {
            Peer::Pods(namespace) => json!({"namespaceSelector": {"matchLabels": name_label(namespace)}}),
            Peer::Outside(address) => json!({"ipBlock": {"cidr": IpNet::from(address).to_string()}}),
        };
        let mut rule = json!({"to": [to]});
        if ports.start() == ports.end() {
            rule["ports"] = json!([{"port": ports.start()}]);
        }
        let lacks_rule = |policy: &&Arc<Policy>| !policy.rules.iter().any(|rule| rule.allows(peer, ports));
        let lacking = self.policies.iter().filter(lacks_rule);
        // One policy for all pods is enough, so it is the best place.
        let policy = lacking.min_by_key(|policy| (!policy.selects_all, &policy.name));
        let name = policy.map_or("", |policy| policy.name.as_str());
        format!("add the egress rule {rule} to NetworkPolicy {name}")
    }
}
