//! Filters the nodes that can take a pod, with reasons for the others.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Taint, Toleration,
};
use skiff_objects::{NodeFacts as _, pod_resources::Amount as _};

use super::{
    amounts::{Amounts, requests},
    drivers::{PodDrivers, VolumeDelta},
    nominations::Nominations,
    snapshot::{ANY, HostPort, NodeState, PlacedPod, Snapshot, host_ports, priority},
    topology::{Topology, TopologyDelta},
    volumes::PodVolumes,
};
use crate::{
    lifecycle::eviction::tolerates,
    machinery::{Caches, Object, selector},
};

/// Why a node can't take a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// The message, in Kubernetes' wording.
    pub text: String,
    /// Whether freeing room on the node would help.
    pub is_room: bool,
    pub cause: Cause,
}

/// The subject of a [`Reason`], where the scheduler acts on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A new or changed volume, class or object of a CSI driver may remove the reason.
    Storage,
    /// The node has too little of this extended resource.
    ExtendedResource(String),
    Other,
}

/// Builds a reason that no preemption removes.
pub fn unresolvable(text: impl Into<String>) -> Vec<Reason> {
    vec![Reason {
        text: text.into(),
        is_room: false,
        cause: Cause::Other,
    }]
}

/// Builds a reason that preemption may remove.
pub fn resolvable(text: impl Into<String>) -> Vec<Reason> {
    vec![Reason {
        text: text.into(),
        is_room: true,
        cause: Cause::Other,
    }]
}

fn caused_by_storage(mut reasons: Vec<Reason>) -> Vec<Reason> {
    for reason in &mut reasons {
        reason.cause = Cause::Storage;
    }
    reasons
}

/// A pod to place, with the state that is computed once for all nodes.
pub struct PodContext<'a> {
    pub pod: &'a Pod,
    pub spec: &'a PodSpec,
    pub requests: Amounts,
    ports: Vec<HostPort>,
    pub topology: Topology<'a>,
    pub volumes: PodVolumes,
    drivers: PodDrivers<'a>,
    nominations: &'a Nominations,
}

/// Hypothetical changes to one node's pods, as far as they matter to one [`PodContext`].
#[derive(Clone, Default)]
pub struct Delta {
    pods: i64,
    requests: Amounts,
    port_clashes: i64,
    /// Users of the wanted pod's ReadWriteOncePod claims.
    claim_users: i64,
    topology: TopologyDelta,
    pub volumes: VolumeDelta,
}

impl<'a> PodContext<'a> {
    /// Computes the state. `None` for a pod without a spec.
    pub fn new(
        pod: &'a Pod,
        volumes: PodVolumes,
        snapshot: &Snapshot,
        nominations: &'a Nominations,
        caches: &'a Caches,
    ) -> Option<Self> {
        let spec = pod.spec.as_ref()?;
        Some(Self {
            pod,
            spec,
            requests: requests(pod),
            ports: host_ports(pod),
            topology: Topology::new(pod, spec, snapshot, &caches.namespaces),
            drivers: PodDrivers::new(pod, caches),
            volumes,
            nominations,
        })
    }

    /// Whether `node` can take it; the reasons are those of the first rule that it breaks.
    pub fn fits(&self, node: &Node, state: &NodeState) -> Result<(), Vec<Reason>> {
        self.fits_ignoring_pods(node, state)?;
        self.fits_among_pods(node, state, &Delta::default())?;
        self.volumes.assign(node).map(drop).map_err(caused_by_storage)
    }

    /// Checks the rules about other pods after `delta`, with and without the pods of at least its priority
    /// that are nominated for the node: those need their room, but may never arrive to satisfy an affinity.
    pub fn fits_among_pods(&self, node: &Node, state: &NodeState, delta: &Delta) -> Result<(), Vec<Reason>> {
        let mut with_nominated = None;
        for (uid, nominated) in self.nominations.on(node.name()) {
            if uid != self.pod.uid() && nominated.priority >= priority(self.pod) {
                self.account(
                    with_nominated.get_or_insert_with(|| delta.clone()),
                    nominated,
                    node,
                    1,
                );
            }
        }
        with_nominated.iter().chain([delta]).try_for_each(|delta| {
            self.ports_free(state, delta)?;
            self.resources_free(state, delta)?;
            self.volumes.check_exclusive(delta.claim_users)?;
            self.drivers
                .check(node.name(), state, &delta.volumes)
                .map_err(caused_by_storage)?;
            self.topology.check_spread(node, &delta.topology)?;
            self.topology.check_affinity(node, &delta.topology)
        })
    }

    /// Records in `delta` that a pod is added to (`sign` 1) or removed from (-1) a node.
    pub fn account(&self, delta: &mut Delta, placed: &PlacedPod, node: &Node, sign: i64) {
        delta.pods += sign;
        if sign > 0 {
            delta.requests.add(&placed.requests);
        } else {
            delta.requests.subtract(&placed.requests);
        }
        delta.port_clashes += sign * self.port_clashes(&placed.ports);
        delta.claim_users += sign * self.volumes.exclusive_uses(placed);
        self.drivers.account(&mut delta.volumes, placed, sign);
        self.topology.account(&mut delta.topology, placed, node, sign);
    }

    /// Checks the rules that do not depend on other pods.
    fn fits_ignoring_pods(&self, node: &Node, state: &NodeState) -> Result<(), Vec<Reason>> {
        // There are no ResourceClaims, and no node has devices to allocate.
        if self.spec.resource_claims.iter().flatten().next().is_some() {
            return Err(unresolvable("cannot allocate all claims"));
        }
        let tolerations = self.spec.tolerations.as_deref().unwrap_or_default();
        if state.is_tainted && node.is_cordoned() {
            let taint = Taint {
                key: "node.kubernetes.io/unschedulable".into(),
                effect: "NoSchedule".into(),
                ..Taint::default()
            };
            if !is_tolerated(&taint, tolerations) {
                return Err(unresolvable("node(s) were unschedulable"));
            }
        }
        if self
            .spec
            .node_name
            .as_deref()
            .is_some_and(|n| !n.is_empty() && n != node.name())
        {
            return Err(unresolvable("node(s) didn't match the requested node name"));
        }
        if state.is_tainted
            && let Some(taint) = untolerated(node, tolerations)
        {
            let value = taint.value.as_deref().unwrap_or_default();
            return Err(unresolvable(format!(
                "node(s) had untolerated taint {{{}: {value}}}",
                taint.key
            )));
        }
        if !matches_node(self.spec, node) {
            return Err(unresolvable("node(s) didn't match Pod's node affinity/selector"));
        }
        Ok(())
    }

    /// Counts the ports among `taken` that the pod needs.
    fn port_clashes(&self, taken: &[HostPort]) -> i64 {
        let clashes = |(protocol, ip, port): &HostPort| {
            let same =
                |(p, i, n): &HostPort| p == protocol && n == port && (i == ip || i == ANY || ip == ANY);
            taken.iter().map(|other| i64::from(same(other))).sum::<i64>()
        };
        self.ports.iter().map(clashes).sum()
    }

    fn ports_free(&self, state: &NodeState, delta: &Delta) -> Result<(), Vec<Reason>> {
        if self.port_clashes(&state.ports) + delta.port_clashes > 0 {
            return Err(resolvable(
                "node(s) didn't have free ports for the requested pod ports",
            ));
        }
        Ok(())
    }

    fn resources_free(&self, state: &NodeState, delta: &Delta) -> Result<(), Vec<Reason>> {
        let mut reasons = Vec::new();
        let count = i64::try_from(state.pods.len()).unwrap_or(i64::MAX);
        if count + delta.pods >= state.max_pods {
            reasons.extend(resolvable("Too many pods"));
        }
        let mut check = |name: &str, amount: &dyn Fn(&Amounts) -> i64| {
            let wanted = amount(&self.requests);
            let allocatable = amount(&state.allocatable);
            let used = amount(&state.used).saturating_add(amount(&delta.requests));
            if wanted > 0 && wanted > allocatable.saturating_sub(used) {
                let cause = if name.contains('/') {
                    Cause::ExtendedResource(name.to_owned())
                } else {
                    Cause::Other
                };
                reasons.push(Reason {
                    text: format!("Insufficient {name}"),
                    is_room: wanted <= allocatable,
                    cause,
                });
            }
        };
        check("cpu", &|a| a.cpu_milli);
        check("memory", &|a| a.memory);
        check("ephemeral-storage", &|a| a.ephemeral);
        for name in self.requests.other.keys() {
            check(name, &|a| a.other.get(name).copied().unwrap_or(0));
        }
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }
}

/// Whether any toleration covers the taint.
pub fn is_tolerated(taint: &Taint, tolerations: &[Toleration]) -> bool {
    tolerations.iter().any(|t| tolerates(t, taint))
}

/// The first taint that keeps the pod away.
pub fn untolerated<'n>(node: &'n Node, tolerations: &[Toleration]) -> Option<&'n Taint> {
    let taints = node.spec.iter().flat_map(|s| s.taints.iter().flatten());
    let mut strict = taints.filter(|t| t.effect == "NoSchedule" || t.effect == "NoExecute");
    strict.find(|t| !is_tolerated(t, tolerations))
}

/// Whether the node has what `nodeSelector` and the required node affinity ask for.
pub fn matches_node(spec: &PodSpec, node: &Node) -> bool {
    let selected = spec
        .node_selector
        .as_ref()
        .is_none_or(|s| selector::matches_map(s, node.labels()));
    selected && required_terms(spec).is_none_or(|terms| terms.iter().any(|t| matches_term(t, node)))
}

/// The terms of the required node affinity, if there is one.
pub fn required_terms(spec: &PodSpec) -> Option<&[NodeSelectorTerm]> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?;
    Some(&required.node_selector_terms)
}

/// Returns the only nodes that can match, if every term of the required node affinity names nodes, as for a
/// DaemonSet's pods.
pub fn named_nodes(spec: &PodSpec) -> Option<BTreeSet<&str>> {
    let mut names = BTreeSet::new();
    for term in required_terms(spec)? {
        let mut fields = term.match_fields.iter().flatten();
        let field = fields.find(|r| r.key == "metadata.name" && r.operator == "In")?;
        names.extend(field.values.iter().flatten().map(String::as_str));
    }
    Some(names)
}

/// Whether a node matches a term; an empty term matches nothing.
pub fn matches_term(term: &NodeSelectorTerm, node: &Node) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    (!expressions.is_empty() || !fields.is_empty())
        && expressions
            .iter()
            .all(|r| requirement(r, node.labels().get(&r.key).map(String::as_str)))
        && fields
            .iter()
            .all(|r| requirement(r, (r.key == "metadata.name").then_some(node.name())))
}

fn requirement(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    skiff_protocol::placement::requirement_matches(&requirement.operator, values, value)
}
