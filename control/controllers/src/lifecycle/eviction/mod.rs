//! Taint eviction: deletes pods that do not tolerate their node's NoExecute taints, or whose toleration has
//! expired.
//!
//! Each pod is its own key, because an unreachable node may have many. A change of the pod or its node, or a
//! timer, queues it.

mod taints;

use std::{collections::HashMap, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use tokio::time::Instant;

use crate::{
    DeleteOptions,
    machinery::{self, Caches, Client, Error, Key, Object, Outcome, Queue, Severity, Worker, pods},
};
use taints::Timer;
pub use taints::tolerates;

pub struct Controller {
    client: Client,
    /// Pods.
    queue: Arc<Queue<Arc<Key>>>,
    /// The pending evictions, by pod.
    timers: Mutex<HashMap<Arc<Key>, Timer>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let caches = &self.client.caches;
        let all = || {
            self.timers
                .lock()
                .retain(|key, _| caches.pods.get_key(key).is_some());
            let nodes = caches.nodes.all();
            nodes
                .iter()
                .flat_map(|node| evictable_pods(caches, node))
                .collect()
        };
        worker
            .process(&self.queue, 16, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<Arc<Key>>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.listen::<Node>(move |caches, old, new| {
            let taints = |node: Option<&Arc<Node>>| -> Vec<_> {
                node.into_iter()
                    .flat_map(|n| taints::taints(n))
                    .cloned()
                    .collect()
            };
            if let Some(node) = new
                && taints(old) != taints(new)
            {
                evictable_pods(caches, node)
                    .into_iter()
                    .for_each(|pod| q.add(pod));
            }
        });
        let q = queue.clone();
        client.caches.listen::<Pod>(move |caches, old, new| {
            let Some(pod) = new.filter(|p| !p.node_name().is_empty()) else {
                return;
            };
            let tolerations = |p: &Arc<Pod>| p.spec.as_ref().and_then(|s| s.tolerations.clone());
            let is_new = |old: &Arc<Pod>| old.node_name().is_empty() || tolerations(old) != tolerations(pod);
            if old.is_none_or(is_new)
                && let Some(node) = caches.nodes.get("", pod.node_name())
                && taints::taints(&node).next().is_some()
            {
                q.add(Arc::new(pod.key()));
            }
        });
        Self {
            client,
            queue,
            timers: Mutex::default(),
        }
    }

    async fn reconcile(&self, key: Arc<Key>) -> Outcome {
        let caches = &self.client.caches;
        let running = self.timers.lock().remove(&key);
        let pod = caches.pods.get_key(&key);
        let Some(pod) = pod.filter(|pod| !caches.pods.is_deleting(pod)) else {
            return Ok(None);
        };
        let Some(node) = caches.nodes.get("", pod.node_name()) else {
            return Ok(None);
        };
        let Some(timer) = Timer::update(running, &node, &pod, self.client.now()) else {
            return Ok(None);
        };
        let left = timer.due.saturating_duration_since(Instant::now());
        // The timer is kept even when it is due, because the eviction may fail.
        self.timers.lock().insert(key, timer);
        if left.is_zero() {
            self.evict(&pod).await?;
            return Ok(None);
        }
        Ok(Some(left))
    }

    async fn evict(&self, pod: &Pod) -> Result<(), Error> {
        let text = format!("Marking for deletion Pod {}", pod.key());
        self.client
            .event(pod, Severity::Normal, "TaintManagerEviction", text);
        let mut new = pod.clone();
        let reason = "DeletionByTaintManager";
        let message = "Taint manager: deleting due to NoExecute taint";
        pods::set_disruption_target(&mut new, reason, message, self.client.time());
        self.client.patch_if_exists(pod, &new, "status").await?;
        self.client.delete(pod, DeleteOptions::default()).await
    }
}

/// Returns the pods that a node's taints may evict.
fn evictable_pods(caches: &Caches, node: &Node) -> Vec<Arc<Key>> {
    match taints::taints(node).next() {
        Some(_) => caches.pods.on_node(node.name()),
        None => Vec::new(),
    }
}
