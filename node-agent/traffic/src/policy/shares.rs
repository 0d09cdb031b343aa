//! Bounds what the policies of one namespace cost a node.
//!
//! A namespace beyond its share is *closed*: its policies still isolate pods, but allow nothing.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::IpAddr,
    sync::Arc,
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
/// The limit on the packet rules of one namespace. The kernel checks the whole table in each transaction.
const MAX_KERNEL_RULES: usize = 10_000;

/// The policies of a namespace need more than its share.
pub(super) struct OverBudget;

/// The time and memory that are left for the policies of one namespace.
pub(super) struct Budget {
    steps: usize,
    items: usize,
    kernel_rules: usize,
}

impl Budget {
    /// The budget of an evaluation that other namespaces wait for.
    pub const QUICK: Self = Self {
        steps: 100_000,
        items: 5_000,
        kernel_rules: 250,
    };

    /// The steps for looking up one selected pod, and for collecting and sorting its addresses.
    pub const STEPS_PER_PEER: usize = 4;

    /// Returns the budget of a namespace with `own` pods on a node that knows `known` pods and namespaces.
    pub fn new(own: usize, known: usize) -> Self {
        Self {
            steps: BASE_STEPS + STEPS_PER_OBJECT * known,
            items: BASE_ITEMS + ITEMS_PER_PAIR * own * known,
            kernel_rules: MAX_KERNEL_RULES,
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

    /// Charges for these rules once for each of `pods`, because the saved rules have a copy for each.
    pub fn keep_rules(&mut self, allowed: &[Allow], pods: usize) -> Result<(), OverBudget> {
        self.spend(1)?;
        let items = allowed.iter().map(|allow| kernel_rules(allow) + ranges(allow));
        self.keep(items.sum::<usize>().saturating_mul(pods))
    }

    /// Fails if the pods have too many packet rules. Pods with equal rules share them in the kernel.
    pub fn check_kernel_rules<'r>(&self, pods: impl Iterator<Item = &'r PodRules>) -> Result<(), OverBudget> {
        let lists = pods.flat_map(|rules| [&rules.ingress, &rules.egress]);
        let distinct = BTreeSet::from_iter(lists.flatten());
        if distinct.into_iter().flatten().map(kernel_rules).sum::<usize>() > self.kernel_rules {
            return Err(OverBudget);
        }
        Ok(())
    }

    /// Charges for a selector, and returns whether it matches.
    pub fn selects(
        &mut self,
        selector: Selector<'_>,
        labels: &BTreeMap<String, String>,
    ) -> Result<bool, OverBudget> {
        self.spend(selector.steps)?;
        Ok(selector.terms.is_none_or(|terms| selects(terms, labels)))
    }
}

/// A label selector with the cost of one match, which is counted once for all objects.
#[derive(Clone, Copy)]
pub(super) struct Selector<'p> {
    /// `None` if the selector is absent or empty, and so matches everything.
    terms: Option<&'p LabelSelector>,
    steps: usize,
}

impl<'p> Selector<'p> {
    pub fn new(selector: Option<&'p LabelSelector>) -> Self {
        let size = selector.map_or(0, |selector| {
            let terms = selector.match_expressions.iter().flatten();
            let values = terms.map(|term| 1 + term.values.as_ref().map_or(0, Vec::len));
            values.sum::<usize>() + selector.match_labels.as_ref().map_or(0, BTreeMap::len)
        });
        Self {
            terms: if size == 0 { None } else { selector },
            steps: 1 + size,
        }
    }
}

fn kernel_rules(allow: &Allow) -> usize {
    allow.ports.as_ref().map_or(1, Vec::len)
}

fn ranges(allow: &Allow) -> usize {
    allow.others.as_ref().map_or(0, Vec::len)
}

/// The rules of one namespace's pods on this node.
#[derive(Default)]
pub(super) struct Share {
    /// The addresses of the pods that have rules, grouped by the rules that they share.
    pods: Vec<(Vec<IpAddr>, Arc<PodRules>)>,
    is_closed: bool,
}

impl Share {
    /// Takes the rules of an evaluation, and closes them if the evaluation has failed.
    pub fn new(mut pods: Vec<(Vec<IpAddr>, PodRules)>, outcome: Result<(), OverBudget>) -> Self {
        let is_closed = outcome.is_err();
        if is_closed {
            let lists = pods
                .iter_mut()
                .flat_map(|(_, rules)| [&mut rules.ingress, &mut rules.egress]);
            for allowed in lists.flatten() {
                *allowed = Vec::new();
            }
        }
        let pods = pods
            .into_iter()
            .map(|(addresses, rules)| (addresses, Arc::new(rules)));
        Self {
            pods: pods.collect(),
            is_closed,
        }
    }

    /// Drops the rules of all but these addresses.
    pub fn retain(&mut self, own: &HashSet<IpAddr>) {
        self.pods.retain_mut(|(addresses, _)| {
            addresses.retain(|address| own.contains(address));
            !addresses.is_empty()
        });
    }
}

/// The rules of all namespaces that have policies and pods on this node.
pub(super) struct Shares {
    pub namespaces: BTreeMap<String, Share>,
    /// The address of cluster DNS.
    pub resolver: IpAddr,
}

impl Shares {
    /// Returns the rules by address.
    pub fn all(&self) -> Rules {
        let pods = self.namespaces.values().flat_map(|share| &share.pods);
        let mut all: Rules = pods
            .flat_map(|(addresses, rules)| addresses.iter().map(|address| (*address, Arc::clone(rules))))
            .collect();
        // The resolver's own queries leave from the node, so no egress rule applies to them.
        let ingress = all.remove(&self.resolver).and_then(|rules| rules.ingress.clone());
        // Its entry makes the kernel check queries, which is needless while no rule can deny one.
        if ingress.is_some() || all.values().any(|rules| rules.egress.is_some()) {
            let egress = None;
            all.insert(self.resolver, Arc::new(PodRules { ingress, egress }));
        }
        all
    }

    /// Returns the names of the closed namespaces.
    pub fn closed(&self) -> Vec<String> {
        let closed = self.namespaces.iter().filter(|(_, share)| share.is_closed);
        closed.map(|(name, _)| name.clone()).collect()
    }
}
