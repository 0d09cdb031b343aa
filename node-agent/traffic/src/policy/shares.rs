//! Bounds what the policies of one namespace cost a node, which computes and installs the rules of all
//! namespaces together.
//!
//! A namespace beyond its share is *closed*: its policies still isolate pods, but allow nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use skiff_pod_network::policy::{Allow, PodRules, Rules};
use skiff_pod_spec::selector::selects;

/// The base budget of steps for one namespace. A step compares one label or one port.
const BASE_STEPS: usize = 10_000_000;
/// The additional steps for each pod and namespace that the node knows.
const STEPS_PER_OBJECT: usize = 500;
/// The base budget of items for one namespace. Address ranges, ports and rules count once for each local pod
/// that has them.
const BASE_ITEMS: usize = 250_000;
/// The additional items for each pair of a local pod and a known pod or namespace.
const ITEMS_PER_PAIR: usize = 4;
/// The limit on the packet rules of one namespace. The kernel's time to install them grows with the square of
/// their number.
const MAX_KERNEL_RULES: usize = 10_000;
/// The number of address ranges that take as much of a netlink message as one packet rule.
const RANGES_PER_KERNEL_RULE: usize = 5;

/// The policies of a namespace need more than its share.
pub(super) struct OverBudget;

/// The time and memory that are left for the policies of one namespace.
pub(super) struct Budget {
    steps: usize,
    items: usize,
}

impl Budget {
    /// The steps for collecting and sorting the addresses of one pod.
    pub const STEPS_PER_PEER: usize = 4;

    /// Returns the budget of a namespace with `own` pods on a node that knows `known` pods and namespaces.
    pub fn new(own: usize, known: usize) -> Self {
        Self {
            steps: BASE_STEPS + STEPS_PER_OBJECT * known,
            items: BASE_ITEMS + ITEMS_PER_PAIR * own * known,
        }
    }

    pub fn spend(&mut self, steps: usize) -> Result<(), OverBudget> {
        self.steps = self.steps.checked_sub(steps).ok_or(OverBudget)?;
        Ok(())
    }

    pub fn keep(&mut self, items: usize) -> Result<(), OverBudget> {
        self.items = self.items.checked_sub(items).ok_or(OverBudget)?;
        Ok(())
    }

    /// Charges for one pod's copy of these rules.
    pub fn keep_rules(&mut self, allowed: &[Allow]) -> Result<(), OverBudget> {
        self.spend(1)?;
        self.keep(
            allowed
                .iter()
                .map(|allow| kernel_rules(allow) + ranges(allow))
                .sum(),
        )
    }

    /// Charges for a selector, and returns whether it matches. An absent one matches everything.
    pub fn selects(
        &mut self,
        selector: Option<&LabelSelector>,
        labels: &BTreeMap<String, String>,
    ) -> Result<bool, OverBudget> {
        self.spend(1)?;
        let Some(selector) = selector else {
            return Ok(true);
        };
        let terms = selector.match_expressions.iter().flatten();
        let values = terms.map(|term| 1 + term.values.as_ref().map_or(0, Vec::len));
        self.spend(values.sum::<usize>() + selector.match_labels.as_ref().map_or(0, BTreeMap::len))?;
        Ok(selects(selector, labels))
    }
}

fn kernel_rules(allow: &Allow) -> usize {
    allow.ports.as_ref().map_or(1, Vec::len)
}

fn ranges(allow: &Allow) -> usize {
    allow.others.as_ref().map_or(0, Vec::len)
}

/// The rules of one namespace's pods on this node.
pub(super) struct Share {
    namespace: String,
    /// The pods that have rules, each with its addresses.
    pods: Vec<(Vec<IpAddr>, PodRules)>,
    /// The size of the rules in the kernel, in address ranges.
    weight: usize,
    is_closed: bool,
}

impl Share {
    /// Takes the rules of an evaluation, and closes them if the evaluation has failed or they are too many.
    pub fn new(namespace: &str, pods: Vec<(Vec<IpAddr>, PodRules)>, outcome: Result<(), OverBudget>) -> Self {
        // Pods with equal rules share them in the kernel.
        let lists = pods.iter().flat_map(|(_, rules)| [&rules.ingress, &rules.egress]);
        let distinct = BTreeSet::from_iter(lists.flatten());
        let sum = |size: fn(&Allow) -> usize| distinct.iter().copied().flatten().map(size).sum::<usize>();
        let rules = sum(kernel_rules);
        let weight = rules * RANGES_PER_KERNEL_RULE + sum(ranges);
        let mut share = Self {
            namespace: namespace.to_owned(),
            pods,
            weight,
            is_closed: false,
        };
        if outcome.is_err() || rules > MAX_KERNEL_RULES {
            share.close();
        }
        share
    }

    fn close(&mut self) {
        let lists = self
            .pods
            .iter_mut()
            .flat_map(|(_, rules)| [&mut rules.ingress, &mut rules.egress]);
        for allowed in lists.flatten() {
            *allowed = Vec::new();
        }
        self.weight = 0;
        self.is_closed = true;
    }
}

/// The rules of all namespaces that have policies and pods on this node.
pub(super) struct Shares {
    pub namespaces: Vec<Share>,
    /// The address of cluster DNS.
    pub resolver: IpAddr,
}

impl Shares {
    /// Returns the rules by address.
    pub fn all(&self) -> Rules {
        let pods = self.namespaces.iter().flat_map(|share| &share.pods);
        let mut all: Rules = pods
            .flat_map(|(addresses, rules)| addresses.iter().map(|address| (*address, rules.clone())))
            .collect();
        // The resolver's own queries leave from the node, so no egress rule applies to them.
        let ingress = all.remove(&self.resolver).and_then(|rules| rules.ingress);
        // Its entry makes the kernel check queries, which is needless while no rule can deny one.
        if ingress.is_some() || all.values().any(|rules| rules.egress.is_some()) {
            let egress = None;
            all.insert(self.resolver, PodRules { ingress, egress });
        }
        all
    }

    /// Returns the names of the closed namespaces.
    pub fn closed(&self) -> Vec<String> {
        let closed = self.namespaces.iter().filter(|share| share.is_closed);
        closed.map(|share| share.namespace.clone()).collect()
    }

    /// Closes the namespace whose rules take the most room in the kernel. Returns false if none takes any.
    pub fn close_largest(&mut self) -> bool {
        let open = self.namespaces.iter_mut().filter(|share| share.weight > 0);
        let Some(largest) = open.max_by_key(|share| share.weight) else {
            return false;
        };
        largest.close();
        true
    }
}
