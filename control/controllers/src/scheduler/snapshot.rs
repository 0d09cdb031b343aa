//! The scheduler's view of nodes and their pods, including assumed pods whose binding is in flight. It is
//! updated incrementally, never copied.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Bound,
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use skiff_objects::{NodeFacts as _, PodFacts as _, pod_resources::Amount as _};

use super::amounts::{Amounts, requests};
use crate::{
    machinery::{Key, Object, selector::Labels},
    storage::volume::matching::pod_claims,
};

/// Protocol, address (`0.0.0.0` for all) and port on the host.
pub type HostPort = (String, String, i32);

#[derive(Default)]
pub struct NodeState {
    /// `None`: pods name it, but it does not exist (yet, or any more).
    pub node: Option<Arc<Node>>,
    /// Whether the node has a taint or is cordoned. Most pods need nothing else from the Node object, which
    /// is slow to reach in memory.
    pub is_tainted: bool,
    pub allocatable: Amounts,
    pub max_pods: i64,
    pub used: Amounts,
    /// Used cpu and memory for scores.
    pub score_used: (i64, i64),
    /// By uid. (Boxed: half of a large table is empty.)
    pub pods: HashMap<String, Box<PlacedPod>>,
    pub ports: Vec<HostPort>,
    /// Identifies the node while it has pods, more cheaply than its name. It is 0 before the first pod.
    pub number: u64,
}

/// The fields of a placed pod that affect scheduling. Whole pods would take ten times the memory.
#[derive(PartialEq)]
pub struct PlacedPod {
    pub namespace: String,
    pub name: String,
    pub labels: Arc<Labels>,
    pub is_terminating: bool,
    pub priority: i32,
    /// `status.startTime`.
    pub started: Option<Timestamp>,
    pub requests: Amounts,
    pub ports: Vec<HostPort>,
    /// Names of its PersistentVolumeClaims.
    pub claims: Vec<String>,
    /// uid of the controller.
    owner: Option<String>,
    /// The whole pod, if it has pod affinity or anti-affinity.
    pub affine: Option<Arc<Pod>>,
}

impl PlacedPod {
    /// Summarizes a pod; `labels` are the pod's, shared with others.
    pub fn new(pod: &Arc<Pod>, labels: Arc<Labels>) -> Self {
        Self {
            namespace: pod.namespace().to_owned(),
            name: pod.name().to_owned(),
            labels,
            is_terminating: pod.is_terminating(),
            priority: priority(pod),
            started: pod.status.as_ref().and_then(|s| Some(s.start_time.as_ref()?.0)),
            requests: requests(pod),
            ports: host_ports(pod),
            claims: pod_claims(pod).map(|claim| claim.name.into_owned()).collect(),
            owner: pod.controller().map(|owner| owner.uid.clone()),
            affine: has_affinity(pod).then(|| pod.clone()),
        }
    }
}

/// The effect of [`Snapshot::place`] on pending pods.
#[derive(Default)]
pub struct Placement {
    /// The pod is new on the node, or has other labels.
    pub is_new: bool,
    /// The pod needs less of some resource than before.
    pub has_shrunk: bool,
}

#[derive(Default)]
pub struct Snapshot {
    pub nodes: BTreeMap<String, NodeState>,
    /// uid → node.
    placed: HashMap<String, String>,
    /// uids of pods with pod (anti-)affinity, which others must be checked against.
    pub affine: HashSet<String>,
    /// Interned label sets: the pods of one controller share theirs.
    labels: HashSet<Arc<Labels>>,
    /// Number of pods by the uid of their controller, and by [`NodeState::number`].
    pub by_owner: HashMap<String, BTreeMap<u64, i64>>,
    last_node_number: u64,
    /// Number of pods by priority.
    priorities: BTreeMap<i32, i64>,
    /// Number of pods by the claim they use.
    claim_users: BTreeMap<Key, i64>,
}

impl Snapshot {
    /// Adds or updates a node. Returns whether an unschedulable pod might fit now.
    pub fn set_node(&mut self, node: Arc<Node>) -> bool {
        let state = self.nodes.entry(node.name().to_owned()).or_default();
        let relevant = state.node.as_ref().is_none_or(|old| {
            let spec = |n: &Node| (n.is_cordoned(), n.spec.as_ref().and_then(|s| s.taints.clone()));
            let allocatable = |n: &Node| n.status.as_ref().and_then(|s| s.allocatable.clone());
            old.labels() != node.labels()
                || spec(old) != spec(&node)
                || allocatable(old) != allocatable(&node)
        });
        if relevant {
            state.is_tainted = node.is_cordoned() || node.spec.iter().any(|spec| spec.taints.is_some());
            let list = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
            state.allocatable = Amounts::from_list(list);
            let pods = list.and_then(|l| l.get("pods"));
            // A node without a readable limit takes no pod.
            let pods = pods.and_then(|p| p.0.parse::<skiff_resources::quantity::Quantity>().ok());
            state.max_pods = pods.map_or(0, |p| p.to_units());
        }
        state.node = Some(node);
        relevant
    }

    /// Removes a node. Its pods stay counted until they are deleted.
    pub fn remove_node(&mut self, name: &str) {
        if let Some(state) = self.nodes.get_mut(name) {
            state.node = None;
            if state.pods.is_empty() {
                self.nodes.remove(name);
            }
        }
    }

    pub fn place(&mut self, pod: &Arc<Pod>, node: &str) -> Placement {
        let labels = match self.labels.get(pod.labels()) {
            Some(known) => known.clone(),
            None => Arc::new(pod.labels().clone()),
        };
        let uid = pod.uid();
        let placed = Box::new(PlacedPod::new(pod, labels));
        let known = self.nodes.get(node).and_then(|n| n.pods.get(uid));
        if known == Some(&placed) {
            return Placement::default();
        }
        let placement = Placement {
            is_new: known.is_none_or(|known| known.labels != placed.labels),
            has_shrunk: known.is_some_and(|known| known.requests.exceeds(&placed.requests)),
        };
        self.remove(uid);
        self.index(&placed, 1);
        if placed.affine.is_some() {
            self.affine.insert(uid.to_owned());
        }
        let state = self.nodes.entry(node.to_owned()).or_default();
        state.used.add(&placed.requests);
        let (cpu, memory) = placed.requests.for_score();
        state.score_used = (state.score_used.0 + cpu, state.score_used.1 + memory);
        state.ports.extend_from_slice(&placed.ports);
        if state.number == 0 {
            self.last_node_number += 1;
            state.number = self.last_node_number;
        }
        if let Some(owner) = &placed.owner {
            count(self.by_owner.entry(owner.clone()).or_default(), state.number, 1);
        }
        self.labels.insert(placed.labels.clone());
        state.pods.insert(uid.to_owned(), placed);
        self.placed.insert(uid.to_owned(), node.to_owned());
        placement
    }

    /// Removes a pod, and returns the node that it was on.
    pub fn remove(&mut self, uid: &str) -> Option<String> {
        self.affine.remove(uid);
        let name = self.placed.remove(uid)?;
        let state = self.nodes.get_mut(&name)?;
        let placed = state.pods.remove(uid)?;
        // Only this pod and the interning set hold the labels.
        if Arc::strong_count(&placed.labels) == 2 {
            self.labels.remove(&placed.labels);
        }
        state.used.subtract(&placed.requests);
        let (cpu, memory) = placed.requests.for_score();
        state.score_used = (state.score_used.0 - cpu, state.score_used.1 - memory);
        for port in &placed.ports {
            if let Some(index) = state.ports.iter().position(|p| p == port) {
                state.ports.swap_remove(index);
            }
        }
        if let Some(owner) = &placed.owner
            && let Some(counts) = self.by_owner.get_mut(owner)
        {
            count(counts, state.number, -1);
            if counts.is_empty() {
                self.by_owner.remove(owner);
            }
        }
        if state.node.is_none() && state.pods.is_empty() {
            self.nodes.remove(&name);
        }
        self.index(&placed, -1);
        Some(name)
    }

    fn index(&mut self, placed: &PlacedPod, sign: i64) {
        count(&mut self.priorities, placed.priority, sign);
        for claim in &placed.claims {
            count(&mut self.claim_users, Key::new(&placed.namespace, claim), sign);
        }
    }

    /// Whether any placed pod has a lower priority.
    pub fn has_pod_below(&self, priority: i32) -> bool {
        self.priorities.range(..priority).next().is_some()
    }

    /// Counts the placed pods that use a claim.
    pub fn claim_users(&self, claim: &Key) -> i64 {
        self.claim_users.get(claim).copied().unwrap_or(0)
    }

    /// Looks up an existing node.
    pub fn node(&self, name: &str) -> Option<(&Arc<Node>, &NodeState)> {
        let state = self.nodes.get(name)?;
        Some((state.node.as_ref()?, state))
    }

    /// Existing nodes, with their state.
    pub fn existing(&self) -> impl Iterator<Item = (&Arc<Node>, &NodeState)> {
        self.nodes
            .values()
            .filter_map(|s| s.node.as_ref().map(|n| (n, s)))
    }

    /// Returns the existing nodes after a name, and then the others.
    pub fn existing_after<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (&'a Arc<Node>, &'a NodeState)> + use<'a> {
        let after = self
            .nodes
            .range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        let before = self
            .nodes
            .range::<str, _>((Bound::Unbounded, Bound::Included(name)));
        let states = after.chain(before).map(|(_, state)| state);
        states.filter_map(|state| Some((state.node.as_ref()?, state)))
    }

    /// Pods with affinity, with the node they are on.
    pub fn affine_pods(&self) -> impl Iterator<Item = (&Arc<Pod>, &Arc<Node>)> {
        self.affine.iter().filter_map(|uid| {
            let state = self.nodes.get(self.placed.get(uid)?)?;
            Some((state.pods.get(uid)?.affine.as_ref()?, state.node.as_ref()?))
        })
    }
}

fn count<K: Ord>(counts: &mut BTreeMap<K, i64>, key: K, sign: i64) {
    let count = counts.remove(&key).unwrap_or(0) + sign;
    if count != 0 {
        counts.insert(key, count);
    }
}

pub fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0)
}

fn has_affinity(pod: &Pod) -> bool {
    let affinity = pod.spec.as_ref().and_then(|s| s.affinity.as_ref());
    affinity.is_some_and(|a| a.pod_affinity.is_some() || a.pod_anti_affinity.is_some())
}

/// The ports a pod takes on its host.
pub fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let host = pod.pod_ports().filter_map(|p| {
        let port = p.host_port.filter(|p| *p > 0)?;
        let ip = p
            .host_ip
            .clone()
            .filter(|ip| !ip.is_empty())
            .unwrap_or_else(|| ANY.to_owned());
        Some((p.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), ip, port))
    });
    host.collect()
}

/// The wildcard address.
pub const ANY: &str = "0.0.0.0";
