//! Keeps the nodes of an unconfirmed copy from announcing the original's load balancer addresses.
//!
//! A node announces an address only for as long as its last write of that address's Lease lasts.

use serde_json::Value;
use skiff_formats::json::text;
use skiff_protocol::{names::load_balancer::LEASE_PREFIX, volume::AWAITS_CONFIRMATION};

use super::attributes::Attributes;
use crate::{confirmation, status::Status};

/// Refuses to create or renew the Lease of an address while the cluster awaits its confirmation.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let is_of_address = attributes.resource.is("coordination.k8s.io", "leases")
        && attributes.namespace == "kube-system"
        && text(object, "metadata.name").starts_with(LEASE_PREFIX);
    if is_of_address && confirmation::is_pending(attributes.storage.store()) {
        return Err(attributes.forbidden(object, AWAITS_CONFIRMATION));
    }
    Ok(())
}
