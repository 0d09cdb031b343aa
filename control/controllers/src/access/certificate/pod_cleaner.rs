//! Deletes a PodCertificateRequest 30 minutes after its creation. A node that still waits for it asks again.

use std::sync::Arc;

use k8s_openapi::api::certificates::v1::PodCertificateRequest;

use crate::{
    DeleteOptions,
    machinery::{self, Client, Key, Outcome, Queue, Worker, listen, remaining},
};

const LIFETIME_SECONDS: i64 = 30 * 60;

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.pod_certificate_requests.keys();
        worker
            .process(&self.queue, 4, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        listen::own_keys::<PodCertificateRequest>(&client.caches, &queue);
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let requests = &self.client.caches.pod_certificate_requests;
        let Some(request) = requests
            .get_key(&key)
            .filter(|request| !requests.is_deleting(request))
        else {
            return Ok(None);
        };
        let now = self.client.now();
        let left = remaining(request.created_at().unwrap_or(now), LIFETIME_SECONDS, now);
        if left.is_none() {
            self.client.delete(&*request, DeleteOptions::default()).await?;
        }
        Ok(left)
    }
}
