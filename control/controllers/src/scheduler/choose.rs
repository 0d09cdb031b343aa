//! Decides one pod's node, or its victims, from the scheduler's state.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use rand::seq::IndexedRandom as _;
use skiff_protocol::sleep::{CONDITION, FOOTPRINT, Footprint, Reason::Waking};

use super::{
    filter::{Cause, PodContext, Reason, named_nodes},
    message::{self, NO_NODES, NOT_HELPFUL, Tally},
    preemption::{Candidate, NO_VICTIMS, Preemption, is_leaving},
    reservations::Assignment,
    score::{Group, score},
    snapshot::{NodeState, priority},
    volumes::{ClaimError, PodVolumes},
    work::Work,
};
use crate::machinery::{Object, selector};

/// A search ends with this many nodes that fit, and the next goes on from there, so a pod costs the same in a
/// cluster of any size.
const SAMPLE: usize = 100;

/// A node for a pod, and volumes for its unbound claims.
pub struct Choice {
    pub node: String,
    pub assignments: Vec<Assignment>,
}

/// The outcome for a pod that fits nowhere.
#[derive(Default)]
pub struct Refusal {
    pub message: String,
    /// Whether a new or changed volume or class may help.
    pub awaits_storage: bool,
    /// The extended resources of which some node has too little.
    pub lacking_resources: BTreeSet<String>,
    /// The pod's nominated node from now on.
    pub nominated: Option<String>,
    /// Pods to preempt on that node.
    pub victims: Vec<Arc<Pod>>,
}

/// A node that cannot take the pod, with the reasons.
type RefusedNode<'a> = (&'a Node, &'a NodeState, Vec<Reason>);

impl Work {
    /// Finds the best node for a pod.
    pub fn choose(&self, pod: &Pod) -> Result<Choice, Refusal> {
        if self.snapshot.existing().next().is_none() {
            return Err(without_nodes());
        }
        let caches = &*self.client.caches;
        let volumes = PodVolumes::new(pod, caches, &self.snapshot, &self.reservations);
        let volumes = volumes.map_err(|error| self.refuse_claim(&error))?;
        let wanted = PodContext::new(pod, volumes, &self.snapshot, &self.nominations, caches);
        let wanted = wanted.ok_or_else(without_nodes)?;
        let node = self
            .best_node(&wanted)
            .map_err(|refused| self.refuse(&wanted, &refused))?;
        Ok(Choice {
            node: node.name().to_owned(),
            assignments: wanted.volumes.assign(node).unwrap_or_default(),
        })
    }

    fn best_node(&self, wanted: &PodContext<'_>) -> Result<&Node, Vec<RefusedNode<'_>>> {
        let nominated = self.nominations.node_of(wanted.pod.uid());
        if let Some((node, state)) = nominated.and_then(|name| self.snapshot.node(name))
            && wanted.fits(node, state).is_ok()
        {
            return Ok(node);
        }
        let mut cursor = self.cursor.lock();
        let nodes: Box<dyn Iterator<Item = _>> = match named_nodes(wanted.spec) {
            Some(names) => Box::new(names.into_iter().filter_map(|name| self.snapshot.node(name))),
            None => Box::new(self.snapshot.existing_after(&cursor)),
        };
        let warm = self.nodes_before_sleep(wanted.pod);
        let enough = if has_preferences(wanted.spec) || !warm.is_empty() {
            usize::MAX
        } else {
            SAMPLE
        };
        let mut fitting: Vec<(&Node, &NodeState)> = Vec::new();
        let mut refused: Vec<RefusedNode<'_>> = Vec::new();
        for (node, state) in nodes {
            match wanted.fits(node, state) {
                Ok(()) => fitting.push((node, state)),
                Err(reasons) => refused.push((node, state, reasons)),
            }
            if fitting.len() == enough {
                node.name().clone_into(&mut cursor);
                break;
            }
        }
        if fitting.len() > 1 {
            let points = score(wanted, &self.group(wanted.pod), &warm, &fitting);
            let best = points.iter().max().copied();
            let mut points = points.into_iter();
            fitting.retain(|_| points.next() == best);
        }
        fitting
            .choose(&mut rand::rng())
            .map(|(node, _)| *node)
            .ok_or(refused)
    }

    /// Returns the nodes on which a woken pod's predecessors ran.
    fn nodes_before_sleep(&self, pod: &Pod) -> BTreeSet<String> {
        let caches = &self.client.caches;
        let services = caches.services.with_any(pod.namespace(), pod.labels());
        let footprints = services.iter().filter_map(|service| {
            let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
            let is_waking = conditions
                .any(|one| one.type_ == CONDITION && (one.status == "True" || one.reason == Waking.as_str()));
            let selects = selector::matches_map(service.spec.as_ref()?.selector.as_ref()?, pod.labels());
            if !is_waking || !selects {
                return None;
            }
            Footprint::parse(service.annotations().get(FOOTPRINT)?)
        });
        footprints.flat_map(|footprint| footprint.nodes).collect()
    }

    fn group(&self, pod: &Pod) -> Group<'_> {
        if let Some(owner) = pod.controller() {
            return self
                .snapshot
                .by_owner
                .get(&owner.uid)
                .map_or(Group::Alone, Group::Owner);
        }
        let caches = &self.client.caches;
        let services = caches.services.with_any(pod.namespace(), pod.labels());
        let selectors = services.iter().filter_map(|s| s.spec.as_ref()?.selector.clone());
        let mine = selectors.filter(|s| !s.is_empty() && selector::matches_map(s, pod.labels()));
        let mine: Vec<_> = mine.collect();
        if mine.is_empty() {
            Group::Alone
        } else {
            Group::Services(mine)
        }
    }

    fn refuse_claim(&self, error: &ClaimError) -> Refusal {
        let total = self.snapshot.existing().count();
        let why = message::unavailable(total, &error.to_string());
        let preemption = message::unavailable(total, &format!("{total} {NOT_HELPFUL}"));
        Refusal {
            message: format!("{why} preemption: {preemption}"),
            awaits_storage: matches!(
                error,
                ClaimError::Busy(_)
                    | ClaimError::Unbound {
                        is_class_missing: true
                    }
            ),
            ..Refusal::default()
        }
    }

    fn refuse(&self, wanted: &PodContext<'_>, refused: &[RefusedNode<'_>]) -> Refusal {
        let total = self.snapshot.existing().count();
        let reasons = || refused.iter().flat_map(|(_, _, reasons)| reasons);
        let mut tally = Tally::default();
        reasons().for_each(|reason| tally.add(&reason.text, 1));
        tally.add(
            "node(s) didn't satisfy plugin(s) [NodeAffinity]",
            total - refused.len(),
        );
        let mut refusal = Refusal {
            message: tally.summary(total),
            ..Refusal::default()
        };
        for reason in reasons() {
            match &reason.cause {
                Cause::Storage => refusal.awaits_storage = true,
                Cause::ExtendedResource(name) => {
                    refusal.lacking_resources.insert(name.clone());
                }
                Cause::Other => {}
            }
        }
        let crowded = refused
            .iter()
            .filter(|(_, _, reasons)| reasons.iter().all(|r| r.is_room));
        let crowded: Vec<_> = crowded.map(|(node, state, _)| (*node, *state)).collect();
        let why_not = if wanted.spec.preemption_policy.as_deref() == Some("Never") {
            "not eligible due to preemptionPolicy=Never.".to_owned()
        } else if let Some(node) = self.awaited_node(wanted, &crowded) {
            refusal.nominated = Some(node.name().to_owned());
            "not eligible due to a terminating pod on the nominated node.".to_owned()
        } else {
            match self.best_candidate(wanted, &crowded) {
                Ok(candidate) => {
                    let pods = &self.client.caches.pods;
                    let victims = candidate.victims.iter().filter_map(|(uid, victim)| {
                        pods.get(&victim.namespace, &victim.name)
                            .filter(|pod| pod.uid() == *uid)
                    });
                    refusal.victims = victims.collect();
                    refusal.nominated = Some(candidate.node.name().to_owned());
                    return refusal;
                }
                Err(mut tally) => {
                    tally.add(NOT_HELPFUL, total - crowded.len());
                    tally.summary(total)
                }
            }
        };
        refusal.message = format!("{} preemption: {why_not}", refusal.message);
        refusal
    }

    /// Returns the pod's nominated node while pods of lower priority are still leaving it.
    fn awaited_node<'n>(
        &self,
        wanted: &PodContext<'_>,
        crowded: &[(&'n Node, &NodeState)],
    ) -> Option<&'n Node> {
        let nominated = self.nominations.node_of(wanted.pod.uid())?;
        let (node, state) = crowded.iter().find(|(node, _)| node.name() == nominated)?;
        let mut lower = state
            .pods
            .iter()
            .filter(|(_, pod)| pod.priority < priority(wanted.pod));
        lower
            .any(|(uid, pod)| is_leaving(uid, pod, &self.evicted))
            .then_some(node)
    }

    /// Finds the cheapest preemption, or counts the reasons against each node.
    fn best_candidate<'n>(
        &self,
        wanted: &PodContext<'_>,
        crowded: &[(&'n Node, &'n NodeState)],
    ) -> Result<Candidate<'n>, Tally> {
        let mut tally = Tally::default();
        if !self.snapshot.has_pod_below(priority(wanted.pod)) {
            tally.add(NO_VICTIMS, crowded.len());
            return Err(tally);
        }
        let preemption = Preemption {
            wanted,
            budgets: &self.client.caches.disruption_budgets.all(),
            evicted: &self.evicted,
        };
        let mut candidates = Vec::new();
        for (node, state) in crowded {
            match preemption.on_node(node, state) {
                Ok(candidate) => candidates.push(candidate),
                Err(reasons) => reasons.iter().for_each(|reason| tally.add(&reason.text, 1)),
            }
        }
        candidates.into_iter().min_by_key(Candidate::cost).ok_or(tally)
    }
}

/// Whether a pod prefers particular nodes, which a sample might miss.
fn has_preferences(spec: &PodSpec) -> bool {
    let affinity = spec.affinity.as_ref();
    let nodes = affinity.and_then(|a| a.node_affinity.as_ref());
    let pods = affinity.and_then(|a| a.pod_affinity.as_ref());
    let mut spread = spec.topology_spread_constraints.iter().flatten();
    nodes.is_some_and(|a| a.preferred_during_scheduling_ignored_during_execution.is_some())
        || pods.is_some_and(|a| a.preferred_during_scheduling_ignored_during_execution.is_some())
        || spread.any(|constraint| constraint.when_unsatisfiable == "ScheduleAnyway")
}

fn without_nodes() -> Refusal {
    Refusal {
        message: NO_NODES.to_owned(),
        ..Refusal::default()
    }
}
