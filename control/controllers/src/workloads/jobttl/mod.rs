//! Deletes finished Jobs after their `ttlSecondsAfterFinished`.

use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;

use crate::{
    DeleteOptions,
    machinery::{self, Client, Key, Outcome, Queue, Worker, listen, remaining},
    workloads::job::conditions,
};

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.jobs.keys();
        worker
            .process(&self.queue, 4, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        listen::own_keys::<Job>(&client.caches, &queue);
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let jobs = &self.client.caches.jobs;
        let Some(job) = jobs.get_key(&key).filter(|job| !jobs.is_deleting(job)) else {
            return Ok(None);
        };
        let ttl = job.spec.as_ref().and_then(|spec| spec.ttl_seconds_after_finished);
        let finished = conditions::terminal(&job).and_then(|c| c.last_transition_time.as_ref());
        let Some((ttl, finished)) = ttl.zip(finished) else {
            return Ok(None);
        };
        let left = remaining(finished.0, ttl.into(), self.client.now());
        if left.is_none() {
            let options = DeleteOptions {
                // The precondition protects a Job whose TTL has just been extended.
                resource_version: job.metadata.resource_version.clone(),
                propagation: Some("Foreground"),
                ..DeleteOptions::default()
            };
            self.client.delete(&*job, options).await?;
        }
        Ok(left)
    }
}
