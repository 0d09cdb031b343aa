//! Resets the `DisruptionTarget` condition of a pod that was marked and then not deleted, for example because
//! the leader changed in the middle of a preemption. Left alone, it would make a Job's failure policy take a
//! later crash for a disruption.

use std::{sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use skiff_objects::{Condition as _, Conditions as _, PodFacts as _};

use crate::machinery::{self, Client, Key, Object, Outcome, Queue, Worker, pods};

const CONDITION: &str = "DisruptionTarget";
/// How long a marked pod may stay undeleted, as in Kubernetes.
const TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        // The queue keeps every marked pod until its condition is reset, so a resync has nothing to add.
        worker
            .process(&self.queue, 4, Vec::new, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.pods.listen(move |_, new| {
            if let Some(pod) = new.filter(|pod| stale_at(pod).is_some()) {
                q.add(pod.key());
            }
        });
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let pod = self.client.caches.pods.get_key(&key);
        let Some((at, pod)) = pod.and_then(|pod| Some((stale_at(&pod)?, pod))) else {
            return Ok(None);
        };
        let left = Duration::try_from(at.duration_since(self.client.now())).unwrap_or_default();
        if !left.is_zero() {
            return Ok(Some(left));
        }
        let mut new = (*pod).clone();
        if let Some(condition) = pods::condition_mut(&mut new, CONDITION) {
            condition.status = "False".to_owned();
            condition.reason = None;
            condition.message = None;
            condition.last_transition_time = Some(self.client.time());
        }
        self.client.patch(&*pod, &new, "status").await?;
        Ok(None)
    }
}

/// Returns when the condition becomes stale, unless the disruption is under way or over. A node ends pods
/// without deleting them.
fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let condition = pod.condition_if(CONDITION, "True")?;
    if pod.is_terminating() || pod.has_ended() || condition.reason.as_deref() == Some("TerminationByKubelet")
    {
        return None;
    }
    let since = condition.transition_time().unwrap_or(Timestamp::MIN);
    since.checked_add(TIMEOUT).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn a_mark_without_a_deletion_is_reset_after_two_minutes() {
        let mut cluster = Cluster::new();
        for (name, reason) in [
            ("spared", "PreemptionByScheduler"),
            ("evicted", "TerminationByKubelet"),
        ] {
            let condition = json!({"type": CONDITION, "status": "True", "reason": reason, "lastTransitionTime": cluster.time()});
            cluster.api.put::<Pod>(json!({"metadata": {"namespace": "default", "name": name}, "status": {"conditions": [condition]}}));
        }
        cluster.start();
        let status = |name| {
            let pod: Pod = cluster.api.one("default", name).unwrap();
            pod.condition(CONDITION).unwrap().status.clone()
        };
        tokio::time::sleep(Duration::from_secs(119)).await;
        assert_eq!(status("spared"), "True");
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!([status("spared"), status("evicted")], ["False", "True"]);
    }
}
