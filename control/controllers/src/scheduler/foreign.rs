//! Reports what the pods wait for that skiff's scheduler leaves alone: a scheduling gate, or another
//! scheduler.

use std::{collections::HashSet, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_objects::{Conditions as _, PodFacts as _};

use super::work::is_ours;
use crate::machinery::{self, Client, Key, Object, Outcome, Queue, Wait, Worker};

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    /// The keys of those pods, so that a resync need not decode all others.
    pods: Arc<Mutex<HashSet<Key>>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.pods.lock().iter().cloned().collect();
        worker
            .process(&self.queue, 1, all, |key| {
                std::future::ready(self.reconcile(&key))
            })
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let controller = Self {
            client,
            queue: Arc::default(),
            pods: Arc::default(),
        };
        let queue = controller.queue.clone();
        let pods = controller.pods.clone();
        controller.client.caches.pods.listen(move |old, new| {
            if let Some(pod) = new.filter(|pod| is_left_alone(pod)) {
                pods.lock().insert(pod.key());
                queue.add(pod.key());
            } else if let Some(pod) = old.filter(|pod| is_left_alone(pod)) {
                pods.lock().remove(&pod.key());
            }
        });
        controller
    }

    fn reconcile(&self, key: &Key) -> Outcome {
        if let Some(pod) = self.client.caches.pods.get_key(key) {
            self.client.note_wait(&self.queue, key, &*pod, wait_of(&pod));
        }
        Ok(None)
    }
}

fn is_left_alone(pod: &Pod) -> bool {
    pod.node_name().is_empty() && !pod.is_terminating() && !pod.has_ended() && !is_ours(pod)
}

fn wait_of(pod: &Pod) -> Option<Wait> {
    if !is_left_alone(pod) {
        return None;
    }
    let spec = pod.spec.as_ref()?;
    if let Some(gate) = spec.scheduling_gates.iter().flatten().next() {
        let message = format!("Waiting for the scheduling gate {} to be removed.", gate.name);
        return Some(Wait::new("SchedulingGated", message).intended());
    }
    // A scheduler that has tried the pod sets this condition, and writes its own Events.
    let condition = pod.condition("PodScheduled");
    if condition.is_some_and(|condition| condition.reason.as_deref() != Some("SchedulingGated")) {
        return None;
    }
    let scheduler = spec.scheduler_name.as_deref()?;
    let message = format!("Waiting for the scheduler {scheduler}, which has not tried to place the pod.");
    Some(Wait::new("UnknownScheduler", message))
}
