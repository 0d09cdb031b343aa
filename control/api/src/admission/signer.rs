//! Permissions on signers: `attest` for a ClusterTrustBundle, and `sign` for the status of a
//! PodCertificateRequest.

use serde_json::Value;
use skiff_resources::value::{get, same, text};

use super::attributes::Attributes;
use crate::{profile::Plugin, status::Status};

const GROUP: &str = "certificates.k8s.io";

/// Refuses a write in the name of a signer by a user without the verb on it. Changes of metadata alone need
/// none, so that an object can be finalized.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let changes = |field| {
        attributes
            .old
            .is_some_and(|old| !same(get(object, field), get(old, field)))
    };
    let verb = if attributes.resource.is(GROUP, "clustertrustbundles")
        && attributes.storage.runs(Plugin::ClusterTrustBundleAttest)
        && (attributes.old.is_none() || changes("spec"))
    {
        "attest"
    } else if attributes.resource.is(GROUP, "podcertificaterequests") && changes("status") {
        "sign"
    } else {
        return Ok(());
    };
    let signer = text(object, "spec.signerName");
    if signer.is_empty() || is_allowed(attributes, verb, signer) {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} for signerName {signer:?}");
    Err(attributes.forbidden(object, &why))
}

/// Whether the user has a verb on a signer, or on all signers of its domain.
pub(super) fn is_allowed(attributes: &Attributes<'_>, verb: &str, signer: &str) -> bool {
    let whole_domain = format!("{}/*", signer.split('/').next().unwrap_or_default());
    [signer, &whole_domain].into_iter().any(|name| {
        attributes.may(&skiff_auth::Attributes {
            verb,
            group: GROUP,
            resource: "signers",
            name,
            ..Default::default()
        })
    })
}
