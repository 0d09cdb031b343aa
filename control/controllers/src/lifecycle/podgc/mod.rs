//! The pod garbage collector: deletes the pods of deleted nodes, the oldest terminal pods, and terminating
//! pods that no node will stop.

pub mod plan;

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use tokio::time::Instant;

use crate::machinery::{self, Client, Error, Key, Object, Outcome, Queue, Worker, pods};
use plan::{Candidates, Reason, is_never_bound, is_out_of_service};

/// The interval between sweeps.
const PERIOD: Duration = Duration::from_secs(20);
/// How long a node must be missing before its pods are deleted, since it may be about to register again.
const QUARANTINE: Duration = Duration::from_secs(40);

/// Returns the key of the sweep, which finds the pods to delete. Every other key is such a pod.
fn sweep_key() -> Key {
    Key::new("", "sweep")
}

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    candidates: Arc<Mutex<Candidates>>,
    /// The deleted nodes that still have pods, each with the time at which a sweep first missed it.
    missing: Mutex<HashMap<String, Instant>>,
    /// The pods that the last sweep found, each with its UID.
    due: Mutex<HashMap<Key, (String, Reason)>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let reconcile = |key| async move {
            if key == sweep_key() {
                self.sweep().await
            } else {
                self.collect(&key).await.map(|()| None)
            }
        };
        worker
            .process(&self.queue, 8, || vec![sweep_key()], reconcile)
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.nodes.listen(move |old, new| {
            // A node that comes back needs a sweep too, which takes its pods off the list to delete.
            if [old, new]
                .into_iter()
                .any(|node| node.is_none_or(|node| is_out_of_service(node)))
            {
                q.add(sweep_key());
            }
        });
        let candidates: Arc<Mutex<Candidates>> = Arc::default();
        let q = queue.clone();
        let w = candidates.clone();
        client.caches.listen::<Pod>(move |caches, old, new| {
            w.lock().note(old.map(|old| &**old), new.map(|new| &**new));
            // A terminating pod's replacement, and the detach of its volumes, should not wait for the next
            // sweep.
            let terminating = new.filter(|pod| pod.is_terminating() && !pod.has_ended());
            let node = terminating.and_then(|pod| caches.nodes.get("", pod.node_name()));
            if node.is_some_and(|node| is_out_of_service(&node)) || new.is_some_and(|pod| is_never_bound(pod))
            {
                q.add(sweep_key());
            }
        });
        Self {
            client,
            queue,
            candidates,
            missing: Mutex::default(),
            due: Mutex::default(),
        }
    }

    async fn sweep(&self) -> Outcome {
        let caches = &self.client.caches;
        let now = Instant::now();
        let missing: Vec<String> = {
            let mut missing = self.missing.lock();
            let absent: Vec<String> = caches
                .pods
                .nodes()
                .into_iter()
                .filter(|n| caches.nodes.get("", n).is_none())
                .collect();
            missing.retain(|n, _| absent.contains(n));
            for node in absent {
                missing.entry(node).or_insert(now);
            }
            let over = missing
                .iter()
                .filter(|(_, since)| now.duration_since(**since) >= QUARANTINE);
            over.map(|(n, _)| n.clone()).collect()
        };
        let pods_on = |node: &str| {
            caches
                .pods
                .on_node(node)
                .into_iter()
                .filter_map(|key| caches.pods.get_key(&key))
        };
        let mut due = HashMap::new();
        let mut add = |pod: Arc<Pod>, reason| {
            due.entry(pod.key()).or_insert((pod.uid().to_owned(), reason));
        };
        for node in missing {
            let is_gone = match self.client.live::<Node>("", &node).await {
                Err(error) if error.is_unreadable() => false,
                live => live?.is_none(),
            };
            if is_gone {
                pods_on(&node).for_each(|pod| add(pod, Reason::NodeGone));
            }
        }
        let mut stopped = caches.nodes.all();
        stopped.retain(|node| is_out_of_service(node));
        for node in stopped {
            for pod in pods_on(node.name()) {
                if pod.is_terminating() {
                    add(pod, Reason::OutOfService);
                }
            }
        }
        let candidates = self.candidates.lock().due();
        for (key, reason) in candidates {
            if let Some(pod) = caches.pods.get_key(&key) {
                add(pod, reason);
            }
        }
        self.queue.pace(&sweep_key(), due.len());
        let mut current = self.due.lock();
        *current = due;
        current.keys().for_each(|key| self.queue.add(key.clone()));
        Ok(Some(PERIOD))
    }

    /// Deletes a pod, if the last sweep found it.
    async fn collect(&self, key: &Key) -> Result<(), Error> {
        let due = self.due.lock().get(key).cloned();
        match self.client.caches.pods.get_key(key).zip(due) {
            Some((pod, (uid, reason))) if pod.uid() == uid => self.delete(&pod, reason).await,
            _ => Ok(()),
        }
    }

    #[expect(clippy::disallowed_fields, reason = "it writes the phase")]
    async fn delete(&self, pod: &Arc<Pod>, reason: Reason) -> Result<(), Error> {
        // No node will report a terminal phase, and a Job keeps its finalizer on the pod until there is one.
        if !pod.has_ended() {
            let mut new = (**pod).clone();
            let status = new.status.get_or_insert_default();
            status.observed_generation = pod.metadata.generation;
            status.phase = Some("Failed".into());
            if reason == Reason::NodeGone {
                let reason = "DeletionByPodGC";
                let message = "PodGC: node no longer exists";
                pods::set_disruption_target(&mut new, reason, message, self.client.time());
            }
            self.client.patch_if_exists(&**pod, &new, "status").await?;
        }
        self.client.force_delete(pod).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn terminating_pods_leave_a_node_that_is_out_of_service_and_not_ready() {
        let mut cluster = Cluster::new();
        let api = cluster.api.clone();
        cluster.node("n", "1");
        for (name, tolerations) in [
            ("evicted", json!([])),
            ("tolerant", json!([{"operator": "Exists"}])),
        ] {
            let spec =
                json!({"nodeName": "n", "terminationGracePeriodSeconds": 30, "tolerations": tolerations});
            api.put::<Pod>(json!({"metadata": {"namespace": "default", "name": name}, "spec": spec}));
        }
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
        api.change::<Node>("", "n", |node| node["spec"]["taints"] = json!([taint]));
        cluster.start();
        tokio::time::sleep(PERIOD * 3 / 2).await;
        assert!(api.one::<Pod>("default", "evicted").unwrap().is_terminating());
        // The node misses its heartbeats.
        tokio::time::sleep(PERIOD * 3).await;
        assert!(api.one::<Pod>("default", "evicted").is_none());
        assert!(api.one::<Pod>("default", "tolerant").is_some());
    }
}
