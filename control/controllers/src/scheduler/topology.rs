//! Pod affinity, anti-affinity and topology spread constraints. The counts are computed once per pod; each
//! node then needs only lookups.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use k8s_openapi::{
    api::core::v1::{Namespace, Node, Pod, PodAffinityTerm, PodSpec, TopologySpreadConstraint},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};

use super::{
    filter::{Reason, matches_node, resolvable, unresolvable, untolerated},
    snapshot::{PlacedPod, Snapshot},
};
use crate::{
    earlier_releases::with_match_keys,
    machinery::{
        Object,
        cache::Cache,
        selector::{self, Labels},
    },
};

/// A label of nodes and one of its values.
type Domain = (String, String);

/// The counts that are computed once for one pod.
pub struct Topology<'a> {
    pod: &'a Pod,
    namespaces: &'a Cache<Namespace>,
    spread: Vec<Spread<'a>>,
    /// Terms of the required affinity.
    required: Vec<Term<'a>>,
    /// Terms of the required anti-affinity.
    anti: Vec<Term<'a>>,
    /// Whether the pod matches its own required affinity, and so may be the first of its group.
    attracts_itself: bool,
    counts: AffinityCounts,
    /// Preferences, as points per domain.
    preferred: HashMap<Domain, i64>,
}

/// Numbers of pods per domain.
#[derive(Clone, Default)]
struct AffinityCounts {
    /// Pods that match the required affinity.
    attracting: HashMap<Domain, i64>,
    /// Sum of `attracting`.
    attracting_total: i64,
    /// Pods that this one keeps away from.
    avoided: HashMap<Domain, i64>,
    /// Pods that keep this one away.
    repelling: HashMap<Domain, i64>,
}

/// The change in a [`Topology`]'s counts when pods are added to or removed from one node.
#[derive(Clone, Default)]
pub struct TopologyDelta {
    /// By index of the spread constraint.
    spread: BTreeMap<usize, i64>,
    counts: AffinityCounts,
}

struct Spread<'a> {
    constraint: &'a TopologySpreadConstraint,
    selector: Option<LabelSelector>,
    is_required: bool,
    /// Matching pods per domain, over the nodes that count.
    counts: BTreeMap<String, i64>,
    /// The two lowest counts: the minimum may move to another domain when one gains pods.
    lowest: [i64; 2],
    /// 1 when the pod matches its own constraint.
    own: i64,
}

/// Namespaces that match: the pod's own when the term names none.
struct Term<'a> {
    term: &'a PodAffinityTerm,
    selector: Option<LabelSelector>,
    namespaces: HashSet<String>,
    all: bool,
}

impl<'a> Term<'a> {
    fn new(term: &'a PodAffinityTerm, owner: &Pod, namespaces: &Cache<Namespace>) -> Self {
        let mut names: HashSet<String> = term.namespaces.iter().flatten().cloned().collect();
        let mut all = false;
        match &term.namespace_selector {
            Some(selector) if selector::is_empty(selector) => all = true,
            Some(selector) => {
                let matching = namespaces.labelled("", |labels| selector::matches(selector, labels));
                names.extend(matching.iter().map(|n| n.name().to_owned()));
            }
            None if names.is_empty() => {
                names.insert(owner.namespace().to_owned());
            }
            None => {}
        }
        let mut selector = with_match_keys(&term.label_selector, &term.match_label_keys, owner);
        // A `NotIn` requirement in the selector may be the user's own, so those of `mismatchLabelKeys` are
        // always added.
        for key in term.mismatch_label_keys.iter().flatten() {
            selector::require_own_label(&mut selector, key, "NotIn", owner);
        }
        Self {
            term,
            selector,
            namespaces: names,
            all,
        }
    }

    fn matches(&self, namespace: &str, labels: &Labels) -> bool {
        (self.all || self.namespaces.contains(namespace))
            && self
                .selector
                .as_ref()
                .is_some_and(|s| selector::matches(s, labels))
    }

    fn domain(&self, node: &Node) -> Option<Domain> {
        domain(&self.term.topology_key, node)
    }

    /// Adds `amount` to the node's domain if a pod with this namespace and these labels matches.
    fn count(&self, counts: &mut HashMap<Domain, i64>, pod: (&str, &Labels), node: &Node, amount: i64) {
        if self.matches(pod.0, pod.1)
            && let Some(domain) = self.domain(node)
        {
            *counts.entry(domain).or_default() += amount;
        }
    }
}

fn domain(key: &str, node: &Node) -> Option<Domain> {
    node.labels()
        .get(key)
        .map(|value| (key.to_owned(), value.clone()))
}

pub(super) fn required_affinity(pod: &Pod) -> &[PodAffinityTerm] {
    let rules = pod
        .spec
        .as_ref()
        .and_then(|s| s.affinity.as_ref()?.pod_affinity.as_ref());
    let terms = rules.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_deref());
    terms.unwrap_or_default()
}

fn required_anti_affinity(pod: &Pod) -> &[PodAffinityTerm] {
    let rules = pod
        .spec
        .as_ref()
        .and_then(|s| s.affinity.as_ref()?.pod_anti_affinity.as_ref());
    let terms = rules.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_deref());
    terms.unwrap_or_default()
}

/// Lists the preferred terms with their weights, which are negative for anti-affinity.
fn preferred_terms(pod: &Pod) -> impl Iterator<Item = (i64, &PodAffinityTerm)> {
    let affinity = pod.spec.as_ref().and_then(|s| s.affinity.as_ref());
    let with = affinity.and_then(|a| a.pod_affinity.as_ref());
    let without = affinity.and_then(|a| a.pod_anti_affinity.as_ref());
    let likes = with.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let dislikes = without.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let likes = likes
        .into_iter()
        .flatten()
        .map(|w| (i64::from(w.weight), &w.pod_affinity_term));
    let dislikes = dislikes
        .into_iter()
        .flatten()
        .map(|w| (-i64::from(w.weight), &w.pod_affinity_term));
    likes.chain(dislikes)
}

impl<'a> Topology<'a> {
    /// Computes the counts for a pod.
    pub fn new(
        pod: &'a Pod,
        spec: &'a PodSpec,
        snapshot: &Snapshot,
        namespaces: &'a Cache<Namespace>,
    ) -> Self {
        let terms = |list: &'a [PodAffinityTerm]| -> Vec<_> {
            list.iter().map(|term| Term::new(term, pod, namespaces)).collect()
        };
        let constraints = spec.topology_spread_constraints.iter().flatten();
        let required = terms(required_affinity(pod));
        let mut topology = Self {
            pod,
            namespaces,
            spread: constraints.map(|c| spread(c, pod, spec, snapshot)).collect(),
            attracts_itself: required.iter().all(|t| t.matches(pod.namespace(), pod.labels())),
            required,
            anti: terms(required_anti_affinity(pod)),
            counts: AffinityCounts::default(),
            preferred: HashMap::new(),
        };
        topology.count_all(snapshot);
        topology
    }

    fn count_all(&mut self, snapshot: &Snapshot) {
        let pod = self.pod;
        let namespaces = self.namespaces;
        let mut counts = AffinityCounts::default();
        let mut points: HashMap<Domain, i64> = HashMap::new();
        let preferred = preferred_terms(pod).map(|(weight, t)| (weight, Term::new(t, pod, namespaces)));
        let preferred: Vec<_> = preferred.collect();
        if !(self.required.is_empty() && self.anti.is_empty() && preferred.is_empty()) {
            for (node, state) in snapshot.existing() {
                for placed in state.pods.values() {
                    self.count_own_terms(&mut counts, placed, node, 1);
                    for (weight, term) in &preferred {
                        term.count(&mut points, (&placed.namespace, &placed.labels), node, *weight);
                    }
                }
            }
        }
        for (other, node) in snapshot.affine_pods() {
            self.count_terms_of(&mut counts, other, node, 1);
            for (weight, term) in preferred_terms(other) {
                Term::new(term, other, namespaces).count(
                    &mut points,
                    (pod.namespace(), pod.labels()),
                    node,
                    weight,
                );
            }
        }
        self.counts = counts;
        self.preferred = points;
    }

    fn count_own_terms(&self, counts: &mut AffinityCounts, placed: &PlacedPod, node: &Node, sign: i64) {
        // A pod counts for the affinity only if it matches every term.
        if self
            .required
            .iter()
            .all(|t| t.matches(&placed.namespace, &placed.labels))
        {
            for domain in self.required.iter().filter_map(|t| t.domain(node)) {
                *counts.attracting.entry(domain).or_default() += sign;
                counts.attracting_total += sign;
            }
        }
        for term in &self.anti {
            term.count(
                &mut counts.avoided,
                (&placed.namespace, &placed.labels),
                node,
                sign,
            );
        }
    }

    fn count_terms_of(&self, counts: &mut AffinityCounts, other: &Pod, node: &Node, sign: i64) {
        let own = (self.pod.namespace(), self.pod.labels());
        for term in required_anti_affinity(other) {
            Term::new(term, other, self.namespaces).count(&mut counts.repelling, own, node, sign);
        }
    }

    /// Records in `delta` that a pod is added to (`sign` 1) or removed from (-1) a node.
    pub fn account(&self, delta: &mut TopologyDelta, placed: &PlacedPod, node: &Node, sign: i64) {
        for (index, spread) in self.spread.iter().enumerate() {
            if spread.includes(self.pod, placed) {
                *delta.spread.entry(index).or_default() += sign;
            }
        }
        self.count_own_terms(&mut delta.counts, placed, node, sign);
        if let Some(other) = &placed.affine {
            self.count_terms_of(&mut delta.counts, other, node, sign);
        }
    }

    /// Checks the required spread constraints on a node.
    pub fn check_spread(&self, node: &Node, delta: &TopologyDelta) -> Result<(), Vec<Reason>> {
        const TEXT: &str = "node(s) didn't match pod topology spread constraints";
        for (index, spread) in self.spread.iter().enumerate().filter(|(_, s)| s.is_required) {
            let Some(value) = node.labels().get(&spread.constraint.topology_key) else {
                return Err(unresolvable(format!("{TEXT} (missing required label)")));
            };
            let count = spread.counts.get(value).copied().unwrap_or(0);
            let lowest_elsewhere = spread.lowest[usize::from(count == spread.lowest[0])];
            let count = count + delta.spread.get(&index).copied().unwrap_or(0);
            if count + spread.own - lowest_elsewhere.min(count) > spread.constraint.max_skew.into() {
                return Err(resolvable(TEXT));
            }
        }
        Ok(())
    }

    /// Checks the required affinity and anti-affinity on a node.
    pub fn check_affinity(&self, node: &Node, delta: &TopologyDelta) -> Result<(), Vec<Reason>> {
        type Counts = HashMap<Domain, i64>;
        let counts = &self.counts;
        let delta = &delta.counts;
        let is_occupied = |domain: &Domain, counts: [&Counts; 2]| {
            counts.iter().filter_map(|c| c.get(domain)).sum::<i64>() > 0
        };
        let is_first = self.attracts_itself && counts.attracting_total + delta.attracting_total == 0;
        let is_met = |term: &Term<'_>| {
            term.domain(node)
                .is_some_and(|d| is_first || is_occupied(&d, [&counts.attracting, &delta.attracting]))
        };
        if !self.required.iter().all(is_met) {
            return Err(unresolvable("node(s) didn't match pod affinity rules"));
        }
        let touches = |counts: [&Counts; 2]| {
            let mut domains = counts.iter().flat_map(|c| c.keys());
            domains.any(|d| node.labels().get(&d.0) == Some(&d.1) && is_occupied(d, counts))
        };
        if touches([&counts.avoided, &delta.avoided]) {
            return Err(resolvable("node(s) didn't match pod anti-affinity rules"));
        }
        if touches([&counts.repelling, &delta.repelling]) {
            return Err(resolvable(
                "node(s) didn't satisfy existing pods anti-affinity rules",
            ));
        }
        Ok(())
    }

    /// Points for preferred affinity.
    pub fn preference(&self, node: &Node) -> i64 {
        let here = |(key, value): &Domain| node.labels().get(key).is_some_and(|v| v == value);
        self.preferred
            .iter()
            .filter(|(domain, _)| here(domain))
            .map(|(_, points)| points)
            .sum()
    }

    /// Returns the number of matching pods in a node's domains of the preferred spread constraints.
    pub fn spread_count(&self, node: &Node) -> i64 {
        let soft = self.spread.iter().filter(|s| !s.is_required);
        let counts = soft.map(|s| {
            let value = node.labels().get(&s.constraint.topology_key);
            // A node without the label is in no domain, and ranks last.
            value.map_or(i64::from(i32::MAX), |v| s.counts.get(v).copied().unwrap_or(0))
        });
        counts.sum()
    }
}

impl Spread<'_> {
    fn selects(&self, labels: &Labels) -> bool {
        self.selector
            .as_ref()
            .is_some_and(|s| selector::matches(s, labels))
    }

    /// Whether `other` counts for this constraint of `pod`.
    fn includes(&self, pod: &Pod, other: &PlacedPod) -> bool {
        !other.is_terminating && other.namespace == pod.namespace() && self.selects(&other.labels)
    }
}

pub(super) fn is_required(constraint: &TopologySpreadConstraint) -> bool {
    constraint.when_unsatisfiable != "ScheduleAnyway"
}

fn spread<'a>(
    constraint: &'a TopologySpreadConstraint,
    pod: &Pod,
    spec: &PodSpec,
    snapshot: &Snapshot,
) -> Spread<'a> {
    let mut spread = Spread {
        constraint,
        selector: with_match_keys(&constraint.label_selector, &constraint.match_label_keys, pod),
        is_required: is_required(constraint),
        counts: BTreeMap::new(),
        lowest: [0; 2],
        own: 0,
    };
    spread.own = spread.selects(pod.labels()).into();
    let by_affinity = constraint.node_affinity_policy.as_deref() != Some("Ignore");
    let by_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    // A node counts only if it has the keys of all required constraints, or of all preferred ones.
    let all = spec.topology_spread_constraints.iter().flatten();
    let alike = all.filter(|other| is_required(other) == is_required(constraint));
    let counts_for = |node: &Arc<Node>| {
        alike
            .clone()
            .all(|other| node.labels().contains_key(&other.topology_key))
            && (!by_affinity || matches_node(spec, node))
            && (!by_taints || untolerated(node, tolerations).is_none())
    };
    for (node, state) in snapshot.existing() {
        if let Some(value) = node.labels().get(&constraint.topology_key)
            && counts_for(node)
        {
            let here = state.pods.values().filter(|p| spread.includes(pod, p)).count();
            *spread.counts.entry(value.clone()).or_default() += i64::try_from(here).unwrap_or(i64::MAX);
        }
    }
    let domains = i64::try_from(spread.counts.len()).unwrap_or(i64::MAX);
    if domains >= i64::from(constraint.min_domains.unwrap_or(1)) {
        let lower = |[first, second]: [i64; 2], n: &i64| [first.min(*n), second.min(first.max(*n))];
        spread.lowest = spread.counts.values().fold([i64::MAX; 2], lower);
    }
    spread
}
