//! The admission chain: [`mutate`] completes an object, the strategy validates it, and [`validate`] judges the final result.
//! `builtin.rs` lists the plugins.

mod account_token;
mod attributes;
mod builtin;
mod escalation;
mod limits;
pub(crate) mod namespace;
mod node;
mod node_volume;
mod pod;
pub(crate) mod quota;
mod runtime_class;
mod security;
mod service_account;
mod volumes;

use serde_json::Value;
use skiff_resources::Resource;

pub(crate) use attributes::Attributes;

use crate::{request::RequestContext, status::Status};

/// Runs the mutating phase of a create or update.
pub(crate) async fn mutate(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    attributes
        .storage
        .retry_if_stale(|| builtin::mutate(attributes, object))
        .await
}

/// Runs the validating phase over the object that would be stored or, for a delete, removed. Returns the warnings.
pub(crate) async fn validate(attributes: &Attributes<'_>, object: &Value) -> Result<Vec<String>, Status> {
    attributes
        .storage
        .retry_if_stale(|| builtin::validate(attributes, object))
        .await
}

/// Refuses an eviction by someone who may not delete the pod.
pub(crate) fn check_eviction(ctx: &RequestContext, resource: &Resource, pod: &Value) -> Result<(), Status> {
    node::check_delete(ctx, resource, pod)
}

/// Refuses the deletion of an unreadable object. Even a built-in namespace may go: it cannot be repaired otherwise.
pub(crate) fn check_unreadable_delete(
    ctx: &RequestContext,
    resource: &Resource,
    placeholder: &Value,
) -> Result<(), Status> {
    node::check_delete(ctx, resource, placeholder)
}
