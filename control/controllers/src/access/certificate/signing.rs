//! Issues a certificate for each approved request to a built-in signer, or marks the request as failed.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    ByteString,
    api::certificates::v1::{
        CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestSpec,
    },
};
use skiff_resources::kinds::certificate_signing_request::Request;

use super::{
    CertificateAuthority, condition, issued,
    policy::{Signer, SigningError},
};
use crate::machinery::{Client, Context, ObjectController, Outcome, listen};

/// The default and longest lifetime, as `--cluster-signing-duration` in Kubernetes.
const MAX_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

pub fn controller(
    client: Client,
    authority: Option<Arc<dyn CertificateAuthority>>,
) -> ObjectController<CertificateSigningRequest> {
    let queue = listen::queue::<CertificateSigningRequest>(&client.caches);
    ObjectController::new(client, queue, 2, move |context, csr| {
        reconcile(context, csr, authority.clone())
    })
}

async fn reconcile(
    context: Arc<Context>,
    csr: Arc<CertificateSigningRequest>,
    authority: Option<Arc<dyn CertificateAuthority>>,
) -> Outcome {
    let client = &context.client;
    if !is_due(&csr) {
        return Ok(None);
    }
    let (Some(signer), Some(authority)) = (Signer::named(&csr.spec.signer_name), &authority) else {
        return Ok(None);
    };
    let mut new = CertificateSigningRequest::clone(&csr);
    let status = new.status.get_or_insert_default();
    match sign(&**authority, signer, &csr.spec) {
        Ok(chain) => status.certificate = Some(ByteString(chain.into_bytes())),
        Err(error) => {
            let conditions = status.conditions.get_or_insert_default();
            conditions.push(CertificateSigningRequestCondition {
                type_: "Failed".into(),
                status: "True".into(),
                reason: Some("SignerValidationFailure".into()),
                message: Some(error.to_string()),
                last_update_time: Some(client.time()),
                last_transition_time: Some(client.time()),
            })
        }
    }
    client.patch(&*csr, &new, "status").await?;
    Ok(None)
}

fn is_due(csr: &CertificateSigningRequest) -> bool {
    let has = |kind| condition(csr, kind).is_some();
    has("Approved") && !has("Denied") && !has("Failed") && issued(csr).is_none()
}

fn sign(
    authority: &dyn CertificateAuthority,
    signer: Signer,
    spec: &CertificateSigningRequestSpec,
) -> Result<String, SigningError> {
    let request = Request::parse(&spec.request.0)?;
    let usages = signer.check(&request, spec.usages.as_deref().unwrap_or_default())?;
    let requested = spec
        .expiration_seconds
        .map(|seconds| Duration::from_secs(seconds.unsigned_abs().into()));
    let lifetime = requested.unwrap_or(MAX_LIFETIME).min(MAX_LIFETIME);
    let chain = authority.issue(&request, &usages, lifetime);
    chain.map_err(SigningError::Authority)
}
