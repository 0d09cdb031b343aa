//! Chooses the lower-priority pods to delete for a pod that fits nowhere. No I/O: [`report`](super::report)
//! carries the choice out.

use std::{cmp::Reverse, collections::HashSet, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Node, policy::v1::PodDisruptionBudget};

use super::{
    filter::{Delta, PodContext, Reason, resolvable},
    snapshot::{NodeState, PlacedPod, priority},
};
use crate::machinery::{Object, selector};

/// The preemption result of a node without pods of lower priority.
pub const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// A node on which the pod fits once some pods are gone.
pub struct Candidate<'a> {
    pub node: &'a Node,
    /// The pods to delete, with their UIDs. Pods that are already terminating are only waited for, and not
    /// listed.
    pub victims: Vec<(&'a str, &'a PlacedPod)>,
    /// Number of victims that a PodDisruptionBudget does not allow.
    violations: usize,
}

impl Candidate<'_> {
    /// Orders candidates as Kubernetes does, the best first: fewest budget violations, lowest top priority
    /// among the victims, lowest sum of priorities, fewest victims, latest start of the most important
    /// victim.
    pub fn cost(&self) -> impl Ord + use<> {
        let victims = || self.victims.iter().map(|(_, pod)| pod);
        let top = victims().map(|pod| (pod.priority, Reverse(started(pod)))).max();
        // The offset keeps more victims of negative priority from looking cheaper.
        let sum: i64 = victims()
            .map(|pod| i64::from(pod.priority) - i64::from(i32::MIN))
            .sum();
        (
            self.violations,
            top.map(|(priority, _)| priority),
            sum,
            self.victims.len(),
            top,
        )
    }
}

/// One pod's search for victims.
pub struct Preemption<'a> {
    pub wanted: &'a PodContext<'a>,
    pub budgets: &'a [Arc<PodDisruptionBudget>],
    /// UIDs of earlier victims, whose deletion may not show yet.
    pub evicted: &'a HashSet<String>,
}

impl Preemption<'_> {
    /// Finds a minimal set of victims on a node: removes all pods of lower priority, then puts back each that
    /// leaves enough room. Those that a budget protects go back first, then the others by importance;
    /// terminating pods stay out.
    pub fn on_node<'n>(&self, node: &'n Node, state: &'n NodeState) -> Result<Candidate<'n>, Vec<Reason>> {
        let wanted = self.wanted;
        let pods = state.pods.iter().map(|(uid, pod)| (uid.as_str(), &**pod));
        let mut lower: Vec<_> = pods
            .filter(|(_, pod)| pod.priority < priority(wanted.pod))
            .collect();
        if lower.is_empty() {
            return Err(resolvable(NO_VICTIMS));
        }
        let mut delta = Delta::default();
        delta.volumes.after_detach = true;
        for (_, pod) in &lower {
            wanted.account(&mut delta, pod, node, -1);
        }
        wanted.fits_among_pods(node, state, &delta)?;
        wanted.volumes.assign(node)?;

        lower.retain(|(uid, pod)| !is_leaving(uid, pod, self.evicted));
        lower.sort_by_key(|&(uid, pod)| (Reverse(pod.priority), started(pod), uid));
        let mut allowance = self.allowance();
        let (allowed, protected): (Vec<_>, Vec<_>) = lower
            .into_iter()
            .partition(|(_, pod)| self.spend(&mut allowance, pod));
        let mut victims = Vec::new();
        for (uid, pod) in protected.into_iter().chain(allowed) {
            wanted.account(&mut delta, pod, node, 1);
            if wanted.fits_among_pods(node, state, &delta).is_err() {
                wanted.account(&mut delta, pod, node, -1);
                victims.push((uid, pod));
            }
        }
        let mut allowance = self.allowance();
        let violations = victims
            .iter()
            .filter(|(_, pod)| !self.spend(&mut allowance, pod))
            .count();
        Ok(Candidate {
            node,
            victims,
            violations,
        })
    }

    /// Returns the disruptions that each budget allows.
    fn allowance(&self) -> Vec<i32> {
        let statuses = self.budgets.iter().map(|budget| budget.status.as_ref());
        statuses
            .map(|status| status.and_then(|s| s.disruptions_allowed).unwrap_or(0))
            .collect()
    }

    /// Charges a pod's deletion to its budgets, and returns whether all of them allow it.
    fn spend(&self, allowance: &mut [i32], pod: &PlacedPod) -> bool {
        let mut is_allowed = true;
        for (budget, left) in self.budgets.iter().zip(allowance) {
            let wanted = budget.spec.as_ref().and_then(|s| s.selector.as_ref());
            let disrupted = budget.status.as_ref().and_then(|s| s.disrupted_pods.as_ref());
            if budget.namespace() == pod.namespace
                && wanted.is_some_and(|wanted| selector::matches(wanted, &pod.labels))
                && disrupted.is_none_or(|pods| !pods.contains_key(&pod.name))
            {
                *left -= 1;
                is_allowed &= *left >= 0;
            }
        }
        is_allowed
    }
}

/// Whether a pod is terminating or among the `evicted`.
pub fn is_leaving(uid: &str, pod: &PlacedPod, evicted: &HashSet<String>) -> bool {
    pod.is_terminating || evicted.contains(uid)
}

/// Returns when a pod started; one that has not counts as the youngest.
fn started(pod: &PlacedPod) -> Timestamp {
    pod.started.unwrap_or(Timestamp::MAX)
}
