//! Answers a write that uses a part of the API which skiff does not carry out.

use serde_json::Value;
use skiff_protocol::names::load_balancer::DISABLED_MARKER;
use skiff_resources::gaps::{self, Handling};

use super::attributes::Attributes;
use crate::{
    status::{Status, forbidden_field},
    storage::meta,
};

/// Refuses a new restriction that skiff cannot enforce, or returns the warnings about the other gaps.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<Vec<String>, Status> {
    let mut errors = Vec::new();
    let mut warnings = Vec::new();
    for finding in gaps::find(attributes.resource, object, attributes.old) {
        if finding.is_of_load_balancer && is_load_balancer_disabled(attributes) {
            continue;
        }
        match finding.handling {
            Handling::Refused => errors.push(forbidden_field(&finding.field, finding.message)),
            Handling::Warned if finding.field.is_empty() => warnings.push(finding.message),
            Handling::Warned => warnings.push(format!("{}: {}", finding.field, finding.message)),
        }
    }
    if errors.is_empty() {
        Ok(warnings)
    } else {
        Err(Status::invalid(attributes.resource, meta::name(object), &errors))
    }
}

fn is_load_balancer_disabled(attributes: &Attributes<'_>) -> bool {
    let (namespace, name) = DISABLED_MARKER;
    let key = skiff_store::key::object("", "services", namespace, name);
    attributes.storage.store().get(&key).is_some()
}
