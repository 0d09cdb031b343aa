//! Node lifecycle: allocates podCIDRs, monitors heartbeats, sets taints, and marks the pods of an unready
//! node as not ready.

mod cidr;
mod disruption;
pub mod plan;
pub mod ranges;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Namespace, Node},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, Time},
};
use parking_lot::Mutex;
use skiff_objects::{Conditions as _, PodFacts as _};
use tokio::time::Instant;

use crate::{
    Config,
    machinery::{self, Client, Key, Object, Outcome, Queue, Severity, Worker, pods},
};
use cidr::Allocator;
use disruption::{Limiter, TaintDecision};
use plan::{ObservedState, Plan, is_evicting, plan, ready};
use ranges::PodRange;

/// How often a tainted node is checked, because its taint is removed if all nodes become unhealthy.
const RECHECK: Duration = Duration::from_secs(10);
/// How often a node without a podCIDR gets an event.
const WARN_EVERY: Duration = Duration::from_secs(300);

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    /// The pods of unready nodes, to be marked as not ready.
    stranded: Queue<Arc<Key>>,
    grace: Duration,
    /// `None` if the settings are invalid.
    first_range: Option<PodRange>,
    allocator: Arc<Mutex<Allocator>>,
    limiter: Mutex<Limiter>,
    liveness: Mutex<HashMap<String, Liveness>>,
}

/// The last heartbeat, timed by our own clock because the node's may be wrong.
struct Liveness {
    uid: String,
    lease: Option<MicroTime>,
    heartbeat: Option<Time>,
    at: Instant,
    /// Whether the node's pods have been queued for marking since it was last ready.
    marked: bool,
    /// The rate limit has let it be tainted since it was last ready; the write may have failed.
    was_admitted: bool,
    /// The time of the last event saying that no podCIDR is free.
    warned_at: Option<Instant>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.nodes.keys();
        tokio::join!(
            worker.process(&self.queue, 16, all, |key| self.reconcile(key)),
            worker.process(&self.stranded, 128, Vec::new, |key| self.mark_pod(key)),
        );
    }
}

impl Controller {
    pub fn new(client: Client, config: &Config) -> Self {
        let grace = Duration::from_secs(config.node_grace_seconds);
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        let allocator = Arc::new(Mutex::new(Allocator::default()));
        let q = queue.clone();
        let cidrs = allocator.clone();
        client.caches.nodes.listen(move |old, new| {
            cidrs.lock().observe(old.map(Arc::as_ref), new.map(Arc::as_ref));
            if let Some(object) = new.or(old) {
                q.add(object.key());
            }
        });
        let q = queue.clone();
        client.caches.listen::<Namespace>(move |caches, _, new| {
            if new.is_some_and(|namespace| namespace.name() == ranges::NAMESPACE) {
                let nodes = caches.nodes.all();
                nodes
                    .iter()
                    .filter(|n| lacks_cidr(n))
                    .for_each(|n| q.add(n.key()));
            }
        });
        let q = queue.clone();
        client.caches.leases.listen(move |_, new| {
            if let Some(object) = new {
                q.add(Key::new("", object.name()));
            }
        });
        let first_range = PodRange::new(&config.pod_cidr, config.node_cidr_mask_size)
            .inspect_err(|error| tracing::error!(%error, "invalid pod range"));
        Self {
            client,
            queue,
            stranded: Queue::default(),
            grace,
            first_range: first_range.ok(),
            allocator,
            limiter: Mutex::new(Limiter::new(grace)),
            liveness: Mutex::default(),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(node) = caches.nodes.get_key(&key) else {
            let gone = self.liveness.lock().remove(&key.name);
            self.allocator.lock().release(&key.name);
            if let Some(liveness) = gone {
                self.record_removal(&key.name, liveness.uid);
            }
            return Ok(None);
        };
        let is_known = self
            .liveness
            .lock()
            .get(&key.name)
            .is_some_and(|liveness| liveness.uid == node.uid());
        let (silent_for, marked) = self.observe_heartbeat(&node);
        if !is_known {
            let text = format!("Node {0} event: Registered Node {0} in Controller", key.name);
            self.client
                .event(&*node, Severity::Normal, "RegisteredNode", text);
        }
        let is_silent = silent_for >= self.grace;
        // A node without a Ready condition is new, and has no pods to evict.
        let is_unhealthy = is_silent || ready(&node).is_some_and(|status| status != "True");
        let decision = if is_unhealthy {
            Some(self.limit_eviction(&node))
        } else {
            None
        };
        let ranges = if lacks_cidr(&node) {
            self.allocate(&node)
        } else {
            None
        };
        let now = self.client.now();
        let Plan {
            spec,
            status,
            is_ready,
            went_silent,
        } = plan(
            &ObservedState {
                node: &node,
                is_silent,
                may_evict: decision == Some(TaintDecision::Taint),
                ranges,
            },
            now,
        );

        let mut current = node.clone();
        let mut new = (*node).clone();
        if spec != new.spec.clone().unwrap_or_default() {
            new.spec = Some(spec);
        }
        if let Some(written) = self.client.patch(&*current, &new, "").await? {
            current = written;
        }
        let mut new = (*current).clone();
        if status != new.status.clone().unwrap_or_default() {
            new.status = Some(status);
        }
        if let Some(written) = self.client.patch(&*current, &new, "status").await? {
            current = written;
        }
        if went_silent {
            let text = format!("Node {} status is now: NodeNotReady", key.name);
            self.client
                .event(&*current, Severity::Normal, "NodeNotReady", text);
        }
        if !is_ready && (is_silent || !marked) {
            for pod in caches.pods.on_node(&key.name) {
                self.stranded.add(pod);
            }
        }
        if let Some(liveness) = self.liveness.lock().get_mut(&key.name) {
            liveness.marked = !is_ready;
            liveness.was_admitted = decision == Some(TaintDecision::Taint);
        }
        let silent_in = (!is_silent).then(|| self.grace.saturating_sub(silent_for));
        let recheck_in = decision.map(|decision| match decision {
            TaintDecision::Taint => RECHECK,
            TaintDecision::Wait(delay) => delay,
        });
        Ok(silent_in.into_iter().chain(recheck_in).min())
    }

    /// Records the event for a deleted node, of which only the name and the UID are left.
    fn record_removal(&self, name: &str, uid: String) {
        let node = Node {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                uid: Some(uid),
                ..ObjectMeta::default()
            },
            ..Node::default()
        };
        let text = format!("Node {name} event: Removing Node {name} from Controller");
        self.client.event(&node, Severity::Normal, "RemovingNode", text);
    }

    /// Returns the time since a node's last heartbeat, and whether its pods have been marked.
    fn observe_heartbeat(&self, node: &Node) -> (Duration, bool) {
        let lease = self
            .client
            .caches
            .leases
            .get(crate::machinery::NODE_LEASES, node.name());
        let lease = lease.and_then(|l| l.spec.as_ref()?.renew_time.clone());
        let heartbeat = node
            .condition("Ready")
            .and_then(|c| c.last_heartbeat_time.clone());
        let mut by_node = self.liveness.lock();
        let now = Instant::now();
        let liveness = by_node.entry(node.name().to_owned()).or_insert_with(|| Liveness {
            uid: String::new(),
            lease: None,
            heartbeat: None,
            at: now,
            marked: false,
            was_admitted: false,
            warned_at: None,
        });
        if liveness.uid != node.uid() || liveness.lease < lease || liveness.heartbeat < heartbeat {
            liveness.uid = node.uid().to_owned();
            liveness.at = now;
        }
        liveness.lease = lease;
        liveness.heartbeat = heartbeat;
        (now.duration_since(liveness.at), liveness.marked)
    }

    /// Decides whether an unhealthy node may have its NoExecute taint.
    fn limit_eviction(&self, node: &Node) -> TaintDecision {
        let mut limiter = self.limiter.lock();
        let mut by_node = self.liveness.lock();
        let now = Instant::now();
        if limiter.needs_count(now) {
            // Nodes that are about to time out count as unhealthy: when all fail for one reason, the first to
            // time out must not count the others as healthy.
            let is_healthy =
                |n: &Node| n.is_ready() && by_node.get(n.name()).is_none_or(|p| now - p.at < self.grace / 2);
            let nodes = self.client.caches.nodes.all();
            limiter.count(nodes.iter().map(|n| (&**n, is_healthy(n))), now);
        }
        let liveness = by_node.get_mut(node.name());
        let was_admitted = liveness.as_ref().is_some_and(|liveness| liveness.was_admitted);
        let decision = limiter.admit(node, was_admitted || is_evicting(node), now);
        if let Some(liveness) = liveness {
            liveness.was_admitted = decision == TaintDecision::Taint;
        }
        decision
    }

    /// Returns podCIDRs for a node, or records an event that says why there are none.
    fn allocate(&self, node: &Node) -> Option<Vec<String>> {
        let caches = &self.client.caches;
        let mut all = Vec::from_iter(self.first_range);
        let mut problems = Vec::new();
        let namespace = caches.namespaces.get("", ranges::NAMESPACE);
        let mut added = Vec::new();
        match namespace.map(|namespace| ranges::added(&namespace)) {
            Some(Ok(ranges)) => added = ranges,
            Some(Err(error)) => problems.push(error),
            None => {}
        }
        for range in added {
            match range.check_beside(&all) {
                Ok(()) => all.push(range),
                Err(error) => problems.push(error),
            }
        }
        if let Some(cidrs) = self
            .allocator
            .lock()
            .take(node.name(), &all, || caches.nodes.all())
        {
            return Some(cidrs);
        }
        let mut by_node = self.liveness.lock();
        let warned_at = &mut by_node.get_mut(node.name())?.warned_at;
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned_at = Some(Instant::now());
            let all: Vec<String> = all.iter().map(|range| range.v4.to_string()).collect();
            let problems: String = problems
                .iter()
                .map(|error| format!(" Ignored: {error}."))
                .collect();
            let text = format!(
                "No podCIDR is free in {}, so this node cannot become ready. Run `skiff pod-range add CIDR` on a server, \
                 or delete Nodes that are gone.{problems}",
                all.join(", ")
            );
            self.client
                .event(node, Severity::Warning, "CIDRNotAvailable", text);
        }
        None
    }

    /// Marks a pod as not ready, unless its node has become ready again.
    async fn mark_pod(&self, key: Arc<Key>) -> Outcome {
        let caches = &self.client.caches;
        let Some(pod) = caches.pods.get_key(&key).filter(|pod| pod.is_ready()) else {
            return Ok(None);
        };
        let node = caches.nodes.get("", pod.node_name());
        if node.is_some_and(|node| node.is_ready()) {
            return Ok(None);
        }
        let mut new = (*pod).clone();
        if let Some(condition) = pods::condition_mut(&mut new, "Ready") {
            condition.status = "False".to_owned();
            condition.last_transition_time = Some(self.client.time());
        }
        match self.client.patch(&*pod, &new, "status").await {
            Err(error) if error.is_not_found() => return Ok(None),
            other => other?,
        };
        let text = "Node is not ready".to_owned();
        self.client.event(&*pod, Severity::Warning, "NodeNotReady", text);
        Ok(None)
    }
}

fn lacks_cidr(node: &Node) -> bool {
    let cidr = node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_deref());
    cidr.is_none_or(str::is_empty)
}
