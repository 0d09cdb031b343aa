//! Admission: what the cluster adds to objects, and what it refuses although the user may do it.

mod account_token;
mod escalation;
mod limits;
pub(crate) mod namespace;
mod node;
mod pod;
mod security;
mod service_account;
mod storage;

use serde_json::Value;
use skiff_resources::{Part, Resource};
use skiff_store::Compare;

use crate::{
    registry::{Registry, RequestContext, meta},
    status::Status,
};

fn is(resource: &Resource, group: &str, plural: &str) -> bool {
    resource.group == group && resource.plural == plural
}

/// Completes a new object, and refuses what nothing would complete. Its name may not be made yet. Returns the condition under which its
/// namespace stays as it was looked at.
pub(crate) fn mutate_create(
    registry: &Registry,
    ctx: &RequestContext,
    resource: &Resource,
    object: &mut Value,
) -> Result<Option<Compare>, Status> {
    // First of all, so that whoever creates in a namespace that is ending is told that and nothing else.
    let guard = namespace::guard(
        registry,
        resource,
        meta::namespace(object),
        name_or_prefix(object),
    )?;
    if is(resource, "", "pods") {
        limits::fill(registry, object)?;
        service_account::admit(registry, resource, object)?;
    }
    storage::mutate_create(registry, resource, object)?;
    node::check_create(ctx, resource, object)?;
    node::fill_key(ctx, resource, object);
    node::date_taints(resource, object, &Value::Null);
    if is(resource, "", "pods") {
        pod::add_default_tolerations(object);
        pod::resolve_priority(registry, resource, object)?;
        pod::check_runtime_class(resource, object)?;
    }
    escalation::check(registry, ctx, resource, object, None)?;
    Ok(guard)
}

/// What a refusal calls an object whose name is perhaps not made yet. Source: `extractResourceName` in Kubernetes.
fn name_or_prefix(object: &Value) -> &str {
    match meta::name(object) {
        "" => meta::text(object, &["metadata", "generateName"]),
        name => name,
    }
}

/// Completes a changed object.
pub(crate) fn mutate_update(
    registry: &Registry,
    ctx: &RequestContext,
    resource: &Resource,
    part: Part,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    if is(resource, "", "pods") && part == Part::Main {
        pod::add_default_tolerations(new);
    }
    storage::date_phase(resource, part, new, old);
    if part == Part::Main {
        node::fill_key(ctx, resource, new);
        node::date_taints(resource, new, old);
        if is(resource, "", "secrets") {
            account_token::fill(registry, new)?;
        }
    }
    Ok(())
}

/// Refuses a new object, or warns about it.
pub(crate) fn check_create(
    registry: &Registry,
    resource: &Resource,
    object: &Value,
) -> Result<Vec<String>, Status> {
    limits::check(registry, resource, object)?;
    security::check(registry, resource, object, None)
}

/// Refuses a change, or warns about it.
pub(crate) fn check_update(
    registry: &Registry,
    ctx: &RequestContext,
    resource: &Resource,
    part: Part,
    new: &Value,
    old: &Value,
) -> Result<Vec<String>, Status> {
    node::check_update(ctx, resource, part, new, old)?;
    storage::check_resize(registry, resource, new, old)?;
    if part == Part::Other("resize") || (part == Part::Main && is(resource, "", "persistentvolumeclaims")) {
        limits::check(registry, resource, new)?;
    }
    escalation::check(registry, ctx, resource, new, Some(old))?;
    match part {
        Part::Main | Part::Other("ephemeralcontainers") => {
            security::check(registry, resource, new, Some(old))
        }
        _ => Ok(Vec::new()),
    }
}

/// Refuses a deletion.
pub(crate) fn check_delete(
    _registry: &Registry,
    ctx: &RequestContext,
    resource: &Resource,
    old: &Value,
) -> Result<(), Status> {
    namespace::check_delete(resource, old)?;
    node::check_delete(ctx, resource, old)
}

/// Refuses the deletion of an unreadable object. Even a built-in namespace may go: it cannot be repaired otherwise.
pub(crate) fn check_unreadable_delete(
    ctx: &RequestContext,
    resource: &Resource,
    placeholder: &Value,
) -> Result<(), Status> {
    node::check_delete(ctx, resource, placeholder)
}
