//! Admission of the kinds of dynamic resource allocation.

use serde_json::Value;
use skiff_formats::json::{flag, list, list_mut, set_default};

use super::Attributes;
use crate::{
    status::{Status, forbidden_field},
    storage::meta,
};

const LABEL: &str = "resource.kubernetes.io/admin-access";
/// The lists in a ResourceClaim or its template whose items can ask for admin access, each with the field
/// that asks.
const REQUESTS: [(&str, &str); 3] = [
    ("spec.devices.requests", "exactly.adminAccess"),
    ("spec.spec.devices.requests", "exactly.adminAccess"),
    ("status.allocation.devices.results", "adminAccess"),
];

/// Gives the taints in a ResourceSlice the time at which they were added.
pub(super) fn date_taints(slice: &mut Value) {
    let now = meta::rfc3339(meta::now());
    for device in list_mut(slice, "spec.devices") {
        for taint in list_mut(device, "taints") {
            set_default(taint, "timeAdded", &*now);
        }
    }
}

/// Allows `adminAccess` to devices only in namespaces that are labelled for it.
pub(super) fn check_admin_access(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let resource = attributes.resource;
    if resource.group != "resource.k8s.io" || resource.custom.is_some() {
        return Ok(());
    }
    // An unreadable Namespace has no label, so it permits no admin access.
    let namespace = attributes
        .storage
        .peek("", "namespaces", "", meta::namespace(object));
    if namespace.is_some_and(|namespace| namespace["metadata"]["labels"][LABEL] == "true") {
        return Ok(());
    }
    for (items, field) in REQUESTS {
        let position = |object| list(object, items).iter().position(|item| flag(item, field));
        if let (Some(index), None) = (position(object), attributes.old.and_then(position)) {
            let field = format!("{}[{index}].adminAccess", items.replace("spec.spec", "spec"));
            let why = format!(
                "admin access to devices requires the `{LABEL}: true` label on the containing namespace"
            );
            let error = forbidden_field(&field, why);
            return Err(Status::invalid(resource, meta::name(object), &[error]));
        }
    }
    Ok(())
}
