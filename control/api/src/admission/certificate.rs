//! CertificateSigningRequests: the requester's identity, and who may approve and sign (Kubernetes,
//! `CertificateApproval`, `CertificateSigning` and `CertificateSubjectRestriction`).

use serde_json::{Value, json};
use skiff_auth::User;
use skiff_resources::{
    Part, Resource,
    kinds::certificate_signing_request::{APPROVAL, CLIENT_SIGNER, Request},
    value::{get, list, list_mut, remove, same, set, set_default, text},
};

use super::attributes::{Attributes, Operation};
use crate::{profile::Plugin, status::Status, storage::meta};

const GROUP: &str = "certificates.k8s.io";

fn is_request(resource: &Resource) -> bool {
    resource.is(GROUP, "certificatesigningrequests")
}

/// Records the creator in the spec. Approvers rely on it, so this runs after every webhook and policy.
pub(crate) fn fill_requester(resource: &Resource, user: &User, object: &mut Value) {
    if !is_request(resource) {
        return;
    }
    let known = json!(user);
    for field in ["username", "uid", "groups", "extra"] {
        let path = format!("spec.{field}");
        match known.get(field) {
            Some(value) => set(object, &path, value.clone()),
            None => {
                remove(object, &path);
            }
        }
    }
}

/// Gives timestamps to the conditions that lack them.
pub(super) fn date_conditions(attributes: &Attributes<'_>, object: &mut Value) {
    let Some(old) = attributes.old else { return };
    if !is_request(attributes.resource) {
        return;
    }
    let now = json!(meta::rfc3339(meta::now()));
    for condition in list_mut(object, "status.conditions") {
        let mut stored = list(old, "status.conditions").iter();
        let stored = stored.find(|c| c["type"] == condition["type"] && c["status"] == condition["status"]);
        let since = stored.and_then(|stored| get(stored, "lastTransitionTime"));
        set_default(condition, "lastTransitionTime", since.unwrap_or(&now).clone());
        set_default(condition, "lastUpdateTime", now.clone());
    }
}

/// Refuses a request for `system:masters`, and an approval or signature by a user without that verb on the
/// signer.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if !is_request(attributes.resource) {
        return Ok(());
    }
    let refuse = |why: String| Err(attributes.forbidden(object, &why));
    let signer = text(object, "spec.signerName");
    let is_status_changed = |old| !same(get(object, "status"), get(old, "status"));
    let runs = |plugin| attributes.storage.runs(plugin);
    let verb = match attributes.operation {
        Operation::Create
            if runs(Plugin::CertificateSubjectRestriction)
                && signer == CLIENT_SIGNER
                // Validation refuses a request that does not parse.
                && Request::from_object(object).is_ok_and(|request| request.is_in("system:masters")) =>
        {
            return refuse(format!(
                "use of {signer} signer with system:masters group is not allowed"
            ));
        }
        Operation::Update(part) if part == APPROVAL && runs(Plugin::CertificateApproval) => "approve",
        Operation::Update(Part::Status)
            if attributes.old.is_some_and(is_status_changed) && runs(Plugin::CertificateSigning) =>
        {
            "sign"
        }
        _ => return Ok(()),
    };
    if super::signer::is_allowed(attributes, verb, signer) {
        return Ok(());
    }
    refuse(format!(
        "user not permitted to {verb} requests with signerName {signer:?}"
    ))
}
