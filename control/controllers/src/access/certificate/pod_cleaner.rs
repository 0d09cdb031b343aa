//! Deletes a PodCertificateRequest 30 minutes after its creation. A node that still waits for it asks again.

use std::sync::Arc;

use k8s_openapi::api::certificates::v1::PodCertificateRequest;

use crate::{
    DeleteOptions,
    machinery::{Client, Context, Object as _, ObjectController, Outcome, listen, remaining},
};

const LIFETIME_SECONDS: i64 = 30 * 60;

pub fn controller(client: Client) -> ObjectController<PodCertificateRequest> {
    let queue = listen::queue::<PodCertificateRequest>(&client.caches);
    ObjectController::new(client, queue, 4, reconcile)
}

async fn reconcile(context: Arc<Context>, request: Arc<PodCertificateRequest>) -> Outcome {
    let client = &context.client;
    if client.caches.pod_certificate_requests.is_deleting(&request) {
        return Ok(None);
    }
    let now = client.now();
    let left = remaining(request.created_at().unwrap_or(now), LIFETIME_SECONDS, now);
    if left.is_none() {
        client.delete(&*request, DeleteOptions::default()).await?;
    }
    Ok(left)
}
