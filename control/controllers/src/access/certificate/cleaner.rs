//! Deletes a request an hour after it is issued, denied or failed, when its certificate expires, or after a
//! day without an outcome.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use skiff_resources::kinds::certificate_signing_request::expiry;

use super::{condition, issued};
use crate::{
    DeleteOptions,
    machinery::{Client, Context, Object as _, ObjectController, Outcome, Wait, listen, remaining},
};

const FINISHED_SECONDS: i64 = 3600;
const PENDING_SECONDS: i64 = 24 * 3600;

pub fn controller(client: Client) -> ObjectController<CertificateSigningRequest> {
    let queue = listen::queue::<CertificateSigningRequest>(&client.caches);
    ObjectController::new(client, queue, 1, reconcile)
}

async fn reconcile(context: Arc<Context>, csr: Arc<CertificateSigningRequest>) -> Outcome {
    let Context { client, queue } = &*context;
    if client.caches.certificate_requests.is_deleting(&csr) {
        return Ok(None);
    }
    client.note_wait(queue, &csr.key(), &*csr, wait_of(&csr));
    let left = time_left(&csr, client.now());
    if left.is_none() {
        let options = DeleteOptions {
            // The precondition protects a request that has just been approved.
            resource_version: csr.metadata.resource_version.clone(),
            ..DeleteOptions::default()
        };
        client.delete(&*csr, options).await?;
    }
    Ok(left)
}

/// Returns what a request without an outcome waits for. People and other programs decide, at their own pace.
fn wait_of(csr: &CertificateSigningRequest) -> Option<Wait> {
    if issued(csr).is_some() || condition(csr, "Denied").or(condition(csr, "Failed")).is_some() {
        return None;
    }
    let message = match condition(csr, "Approved") {
        Some(_) => format!("Waiting for the signer {}.", csr.spec.signer_name),
        None => format!(
            "Waiting for approval, as by `kubectl certificate approve {}`.",
            csr.name()
        ),
    };
    Some(Wait::new("Pending", message).intended())
}

/// `None` when the request is due for deletion.
fn time_left(csr: &CertificateSigningRequest, now: Timestamp) -> Option<Duration> {
    let created = csr.created_at().unwrap_or(now);
    let time_of = |kind| Some(condition(csr, kind)?.last_update_time.as_ref()?.0);
    if let Some(refused) = time_of("Denied").or_else(|| time_of("Failed")) {
        return remaining(refused, FINISHED_SECONDS, now);
    }
    let since = time_of("Approved").unwrap_or(created);
    let Some(chain) = issued(csr) else {
        return remaining(since, PENDING_SECONDS, now);
    };
    let left = remaining(since, FINISHED_SECONDS, now)?;
    match expiry(chain) {
        Some(end) => Some(left.min(remaining(end, 0, now)?)),
        None => Some(left),
    }
}
