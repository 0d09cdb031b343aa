//! Deletes finished Jobs after their `ttlSecondsAfterFinished`.

use std::sync::Arc;

use k8s_openapi::api::batch::v1::Job;

use crate::{
    DeleteOptions,
    machinery::{Client, Context, ObjectController, Outcome, listen, remaining},
    workloads::job::conditions,
};

pub fn controller(client: Client) -> ObjectController<Job> {
    let queue = listen::queue::<Job>(&client.caches);
    ObjectController::new(client, queue, 4, reconcile)
}

async fn reconcile(context: Arc<Context>, job: Arc<Job>) -> Outcome {
    let client = &context.client;
    if client.caches.jobs.is_deleting(&job) {
        return Ok(None);
    }
    let ttl = job.spec.as_ref().and_then(|spec| spec.ttl_seconds_after_finished);
    let finished = conditions::terminal(&job).and_then(|c| c.last_transition_time.as_ref());
    let Some((ttl, finished)) = ttl.zip(finished) else {
        return Ok(None);
    };
    let left = remaining(finished.0, ttl.into(), client.now());
    if left.is_none() {
        let options = DeleteOptions {
            // The precondition protects a Job whose TTL has just been extended.
            resource_version: job.metadata.resource_version.clone(),
            propagation: Some("Foreground"),
            ..DeleteOptions::default()
        };
        client.delete(&*job, options).await?;
    }
    Ok(left)
}
