//! Computes the rules of this node's pods from NetworkPolicies, pods and namespaces. No I/O.
//!
//! Source: Kubernetes, "Network Policies": a pod that some policy selects for a direction may do there what
//! any of these policies allows, and nothing else.
//!
//! Each namespace is evaluated alone, within a [`Budget`]. If it exceeds the budget, its policies allow
//! nothing.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::IpAddr,
    sync::Arc,
};

use ipnet::IpNet;
use k8s_openapi::{
    api::{
        core::v1::{Namespace, Pod},
        networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::ResourceExt as _;
use skiff_objects::PodFacts as _;
use skiff_pod_network::policy::{self, AddressRange, Allow, PodRules, PortRange};

use super::{
    proxy::{self, ProxyPod},
    resolver::Resolver,
    shares::{Budget, OverBudget, Selector, Share, Shares},
};
use crate::ingress::class::Classes;

/// The fields of a pod that policies depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PolicyPod {
    pub namespace: String,
    /// One address per IP family.
    pub addresses: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    /// The name, protocol and number of each named port, sorted by name and protocol.
    ports: Vec<(String, u8, u16)>,
}

impl PolicyPod {
    /// Returns the facts of a pod with the addresses in its status; `None` if it has no address of its own or
    /// has terminated.
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        if pod.has_ended() || pod.uses_host_network() {
            return None;
        }
        let addresses = BTreeSet::from_iter(pod.ips());
        (!addresses.is_empty()).then(|| Self::at(pod, addresses))
    }

    /// Returns the facts of a pod with `addresses`, which the API may not have yet.
    pub fn at(pod: &Pod, addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let ports = pod.pod_ports().filter_map(|port| {
            let number = u16::try_from(port.container_port).ok()?;
            Some((port.name.clone()?, protocol(port.protocol.as_deref())?, number))
        });
        let mut ports = Vec::from_iter(ports);
        ports.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
        Self {
            namespace: pod.namespace().unwrap_or_default(),
            addresses: addresses.into_iter().collect(),
            labels: pod.labels().clone(),
            ports,
        }
    }

    fn ranges(&self) -> impl Iterator<Item = AddressRange> {
        self.addresses.iter().map(|address| IpNet::from(*address).into())
    }

    fn named_port(&self, name: &str, protocol: u8) -> Option<u16> {
        let first = self
            .ports
            .partition_point(|port| (port.0.as_str(), port.1) < (name, protocol));
        let found = self
            .ports
            .get(first)
            .filter(|port| port.0 == name && port.1 == protocol);
        found.map(|(.., number)| *number)
    }
}

/// Returns the IP protocol number; `None` for an unsupported protocol.
fn protocol(name: Option<&str>) -> Option<u8> {
    match name.unwrap_or("TCP") {
        "TCP" => Some(libc::IPPROTO_TCP as u8),
        "UDP" => Some(libc::IPPROTO_UDP as u8),
        "SCTP" => Some(libc::IPPROTO_SCTP as u8),
        _ => None,
    }
}

/// The inputs of the rules.
pub(super) struct RuleInputs<'w> {
    pub policies: &'w BTreeMap<String, Arc<NetworkPolicy>>,
    /// The pods of this node.
    pub own: &'w [PolicyPod],
    /// The pods of other nodes that may be peers of the local pods.
    pub others: &'w [&'w PolicyPod],
    pub namespaces: &'w BTreeMap<String, Namespace>,
    pub resolver: &'w Resolver,
    pub classes: &'w Classes,
}

impl RuleInputs<'_> {
    /// Returns the rules of this node's pods.
    pub fn rules(&self) -> Shares {
        self.rules_within(Budget::new)
    }

    /// Returns the rules of this node's pods. `budget` takes the arguments of [`Budget::new`].
    pub fn rules_within(&self, budget: fn(usize, usize) -> Budget) -> Shares {
        let resolver = &self.resolver.pod;
        let proxy = proxy::pods(self.classes, self.namespaces);
        let local = || self.own.iter().chain([resolver]);
        let all = || local().chain(self.others.iter().copied());
        let own = by_namespace(local());
        let pods = by_namespace(all());
        let mut policies: BTreeMap<&str, Vec<&NetworkPolicySpec>> = BTreeMap::new();
        for policy in self.policies.values() {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            policies.entry(namespace).or_default().extend(&policy.spec);
        }
        let known = all().count() + self.namespaces.len();
        let shares = own.iter().filter_map(|(&namespace, own)| {
            let mut evaluation = Evaluation {
                namespace,
                namespaces: self.namespaces,
                pods: &pods,
                resolver: self.resolver,
                proxy: &proxy,
                budget: budget(own.len(), known),
            };
            Some((
                namespace.to_owned(),
                evaluation.share(own, policies.get(namespace)?),
            ))
        });
        Shares {
            namespaces: shares.collect(),
            resolver: resolver.addresses[0],
        }
    }
}

fn by_namespace<'w>(pods: impl Iterator<Item = &'w PolicyPod>) -> BTreeMap<&'w str, Vec<&'w PolicyPod>> {
    let mut groups: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for pod in pods {
        groups.entry(&pod.namespace).or_default().push(pod);
    }
    groups
}

/// Whether a policy has this type, `Ingress` or `Egress`.
fn restricts(policy: &NetworkPolicySpec, direction: &str) -> bool {
    policy.policy_types.iter().flatten().any(|kind| kind == direction)
}

/// The other end of one rule. Both fields are `None` if the rule names no peer, and so allows any.
#[derive(Default)]
struct Peers<'w> {
    pods: Option<Vec<&'w PolicyPod>>,
    addresses: Option<Vec<AddressRange>>,
}

/// Local pods that get the same rules, because the same policies select them and their named ports are equal.
struct Group<'p> {
    /// Never empty.
    pods: Vec<&'p PolicyPod>,
    rules: PodRules,
}

/// A policy, with the positions of the groups that it selects.
type Selection<'p> = (&'p NetworkPolicySpec, Vec<usize>);

/// The evaluation of the policies of one namespace.
struct Evaluation<'w> {
    namespace: &'w str,
    namespaces: &'w BTreeMap<String, Namespace>,
    /// The pods of this node and of others, by namespace.
    pods: &'w BTreeMap<&'w str, Vec<&'w PolicyPod>>,
    resolver: &'w Resolver,
    proxy: &'w [ProxyPod],
    budget: Budget,
}

impl<'w> Evaluation<'w> {
    /// Returns the rules of `own`, the namespace's pods on this node.
    fn share(&mut self, own: &[&PolicyPod], policies: &[&NetworkPolicySpec]) -> Share {
        let mut groups = Vec::new();
        let outcome = match self.isolate(own, policies, &mut groups) {
            Ok(selections) => selections
                .iter()
                .try_for_each(|selection| self.allow(selection, &mut groups))
                .and_then(|()| {
                    self.budget
                        .check_kernel_rules(groups.iter().map(|group| &group.rules))
                }),
            // Any pod may be selected by the policies that were not looked at.
            Err(over) => {
                let rules = PodRules {
                    ingress: Some(Vec::new()),
                    egress: Some(Vec::new()),
                };
                groups = vec![Group {
                    pods: own.to_vec(),
                    rules,
                }];
                Err(over)
            }
        };
        groups.retain(|group| group.rules != PodRules::default());
        let by_address = |Group { pods, rules }: Group<'_>| {
            (
                pods.iter().flat_map(|pod| &pod.addresses).copied().collect(),
                rules,
            )
        };
        Share::new(groups.into_iter().map(by_address).collect(), outcome)
    }

    /// Groups the pods that policies select, and restricts their directions.
    fn isolate<'p>(
        &mut self,
        own: &[&'p PolicyPod],
        policies: &[&'p NetworkPolicySpec],
        groups: &mut Vec<Group<'p>>,
    ) -> Result<Vec<Selection<'p>>, OverBudget> {
        let selectors = policies
            .iter()
            .map(|policy| Selector::new(policy.pod_selector.as_ref()));
        let selectors = Vec::from_iter(selectors);
        let mut alike: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for &pod in own {
            let mut selecting = Vec::new();
            for (position, selector) in selectors.iter().enumerate() {
                if self.budget.selects(*selector, &pod.labels)? {
                    selecting.push(position);
                }
            }
            self.budget.keep(selecting.len())?;
            alike.entry((selecting, &pod.ports)).or_default().push(pod);
        }
        let mut selections = Vec::from_iter(policies.iter().map(|policy| (*policy, Vec::new())));
        for ((selecting, _), pods) in alike {
            for &position in &selecting {
                selections[position].1.push(groups.len());
            }
            let restricted = |direction| {
                let is_restricted = selecting
                    .iter()
                    .any(|position| restricts(policies[*position], direction));
                is_restricted.then(Vec::new)
            };
            let rules = PodRules {
                ingress: restricted("Ingress"),
                egress: restricted("Egress"),
            };
            groups.push(Group { pods, rules });
        }
        selections.retain(|(_, selected)| !selected.is_empty());
        Ok(selections)
    }

    /// Adds the traffic that a policy allows to the rules of its pods.
    fn allow(
        &mut self,
        (policy, selected): &Selection<'_>,
        groups: &mut [Group<'_>],
    ) -> Result<(), OverBudget> {
        if restricts(policy, "Ingress") {
            for rule in policy.ingress.iter().flatten() {
                let peers = self.clients(rule.from.as_deref())?;
                for &position in selected {
                    let Group { pods, rules } = &mut groups[position];
                    let allowed = self.allowed(&peers, rule.ports.as_deref(), Some(pods[0]))?;
                    self.budget.keep_rules(&allowed, pods.len())?;
                    rules.ingress.get_or_insert_default().extend(allowed);
                }
            }
        }
        if !restricts(policy, "Egress") {
            return Ok(());
        }
        for rule in policy.egress.iter().flatten() {
            let peers = self.peers(rule.to.as_deref(), &[])?;
            let allowed = self.allowed(&peers, rule.ports.as_deref(), None)?;
            for &position in selected {
                let Group { pods, rules } = &mut groups[position];
                self.budget.keep_rules(&allowed, pods.len())?;
                rules.egress.get_or_insert_default().extend_from_slice(&allowed);
            }
        }
        Ok(())
    }

    /// Returns the traffic that one rule allows. `receiver` is the pod of an ingress rule; the receivers of
    /// an egress rule are its peers.
    fn allowed(
        &mut self,
        peers: &Peers<'w>,
        ports: Option<&[NetworkPolicyPort]>,
        receiver: Option<&PolicyPod>,
    ) -> Result<Vec<Allow>, OverBudget> {
        // An empty list equals an absent one: any port.
        let Some(ports) = ports.filter(|ports| !ports.is_empty()) else {
            return Ok(vec![Allow {
                others: peers.addresses.clone(),
                ports: None,
            }]);
        };
        self.budget.spend(ports.len())?;
        let mut plain = Vec::new();
        let mut allowed = Vec::new();
        for port in ports {
            let Some(protocol) = protocol(port.protocol.as_deref()) else {
                continue;
            };
            let range = |first, last| PortRange {
                protocol,
                first,
                last,
            };
            match (&port.port, receiver) {
                (None, _) => plain.push(range(0, u16::MAX)),
                (Some(IntOrString::Int(first)), _) => {
                    let last = port.end_port.unwrap_or(*first);
                    if let (Ok(first), Ok(last)) = (u16::try_from(*first), u16::try_from(last)) {
                        plain.push(range(first, last));
                    }
                }
                // A named port resolves on the receiving pod.
                (Some(IntOrString::String(name)), Some(pod)) => {
                    plain.extend(pod.named_port(name, protocol).map(|number| range(number, number)));
                }
                (Some(IntOrString::String(name)), None) => {
                    for (number, addresses) in self.listeners(peers, name, protocol)? {
                        self.budget.keep(addresses.len())?;
                        allowed.push(Allow {
                            others: Some(policy::merged(addresses)),
                            ports: Some(vec![range(number, number)]),
                        });
                    }
                }
            }
        }
        if !plain.is_empty() {
            allowed.push(Allow {
                others: peers.addresses.clone(),
                ports: Some(plain),
            });
        }
        Ok(allowed)
    }

    /// Returns the addresses of the peers that have a named port, by its number.
    fn listeners(
        &mut self,
        peers: &Peers<'w>,
        name: &str,
        protocol: u8,
    ) -> Result<BTreeMap<u16, Vec<AddressRange>>, OverBudget> {
        let any = self.pods.values().flatten().take_while(|_| peers.pods.is_none());
        let mut by_number: BTreeMap<u16, Vec<AddressRange>> = BTreeMap::new();
        for pod in peers.pods.iter().flatten().chain(any) {
            self.budget.spend(1)?;
            if let Some(number) = pod.named_port(name, protocol) {
                by_number.entry(number).or_default().extend(pod.ranges());
            }
        }
        Ok(by_number)
    }

    /// Resolves the peers of an ingress rule, among which the proxy of Ingresses and Gateways may be.
    fn clients(&mut self, from: Option<&[NetworkPolicyPeer]>) -> Result<Peers<'w>, OverBudget> {
        let mut peers = self.peers(from, &proxy::addresses())?;
        let Some(mut ranges) = peers.addresses.take() else {
            return Ok(peers);
        };
        let selectors = from.into_iter().flatten().filter(|peer| peer.ip_block.is_none());
        for peer in selectors {
            let of_namespaces = Selector::new(peer.namespace_selector.as_ref());
            let of_pods = Selector::new(peer.pod_selector.as_ref());
            for pod in self.proxy {
                let is_in_namespace = match peer.namespace_selector {
                    Some(_) => self.budget.selects(of_namespaces, &pod.namespace_labels)?,
                    None => pod.namespace == Some(self.namespace),
                };
                if is_in_namespace && self.budget.selects(of_pods, &pod.labels)? {
                    ranges.push(IpNet::from(pod.address).into());
                }
            }
        }
        peers.addresses = Some(policy::merged(ranges));
        Ok(peers)
    }

    /// Resolves the peers of a rule. An `ipBlock` has the addresses `as_pods` exactly if it has the pod
    /// range.
    fn peers(
        &mut self,
        peers: Option<&[NetworkPolicyPeer]>,
        as_pods: &[IpNet],
    ) -> Result<Peers<'w>, OverBudget> {
        // An empty list equals an absent one: any peer.
        let Some(peers) = peers.filter(|peers| !peers.is_empty()) else {
            return Ok(Peers::default());
        };
        // `seen` keeps a pod that many peers select from taking memory for each.
        let mut pods = Vec::new();
        let mut seen = HashSet::new();
        let mut ranges = Vec::new();
        for peer in peers {
            if let Some(ip_block) = &peer.ip_block {
                self.budget
                    .keep(1 + ip_block.except.as_ref().map_or(0, Vec::len))?;
                let named = block_without(ip_block, as_pods);
                let Resolver { pod, in_pod_range } = self.resolver;
                if named
                    .iter()
                    .any(|range| (range.first..=range.last).contains(in_pod_range))
                {
                    ranges.extend(pod.ranges());
                    ranges.extend(as_pods.iter().copied().map(AddressRange::from));
                }
                ranges.extend(named);
                continue;
            }
            let selector = Selector::new(peer.pod_selector.as_ref());
            for namespace in self.namespaces_of(peer)? {
                for &pod in self.pods.get(namespace).into_iter().flatten() {
                    if !self.budget.selects(selector, &pod.labels)? {
                        continue;
                    }
                    self.budget.spend(Budget::STEPS_PER_PEER)?;
                    if peers.len() == 1 || seen.insert(std::ptr::from_ref(pod)) {
                        ranges.extend(pod.ranges());
                        pods.push(pod);
                    }
                }
            }
        }
        Ok(Peers {
            pods: Some(pods),
            addresses: Some(policy::merged(ranges)),
        })
    }

    /// Returns the namespaces in which a peer selects pods.
    fn namespaces_of(&mut self, peer: &NetworkPolicyPeer) -> Result<Vec<&'w str>, OverBudget> {
        let Some(selector) = &peer.namespace_selector else {
            return Ok(vec![self.namespace]);
        };
        let selector = Selector::new(Some(selector));
        let mut names = Vec::new();
        for (name, namespace) in self.namespaces {
            if self.budget.selects(selector, namespace.labels())? {
                names.push(name.as_str());
            }
        }
        Ok(names)
    }
}

/// Returns the address ranges of an `ipBlock`. A block has none if its range or an exception does not parse,
/// because leaving out the exception would admit its addresses.
pub(crate) fn block(block: &IPBlock) -> Vec<AddressRange> {
    block_without(block, &[])
}

fn block_without(block: &IPBlock, left_out: &[IpNet]) -> Vec<AddressRange> {
    let except: Result<Vec<IpNet>, _> = block.except.iter().flatten().map(|text| text.parse()).collect();
    match (block.cidr.parse(), except) {
        (Ok(whole), Ok(except)) => policy::without(whole, &[except.as_slice(), left_out].concat()),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_main_containers_and_sidecars_have_named_ports() {
        let port = |name: &str, number: u16| serde_json::json!([{"name": name, "containerPort": number}]);
        let pod = serde_json::json!({"spec": {
            "initContainers": [
                {"name": "once", "ports": port("setup", 1)},
                {"name": "sidecar", "restartPolicy": "Always", "ports": port("mesh", 2)}],
            "containers": [{"name": "main", "ports": port("http", 3)}]}});
        let facts = PolicyPod::at(&serde_json::from_value(pod).unwrap(), []);
        let numbers = ["setup", "mesh", "http"].map(|name| facts.named_port(name, libc::IPPROTO_TCP as u8));
        assert_eq!(numbers, [None, Some(2), Some(3)]);
    }

    #[test]
    fn a_block_with_an_exception_that_does_not_parse_admits_nobody() {
        let ranges = |except: &str| {
            block(&IPBlock {
                cidr: "10.0.0.0/8".into(),
                except: Some(vec![except.into()]),
            })
        };
        assert_eq!(ranges("10.1.0.0/16").len(), 2);
        assert!(ranges("10.1.0.0/x").is_empty());
    }
}
