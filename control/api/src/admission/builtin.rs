//! The built-in admission plugins, in the order in which they run.

use serde_json::Value;
use skiff_formats::json::{list, set};
use skiff_resources::Part;

use super::{
    account_token,
    attributes::{Attributes, Operation, name_or_prefix},
    certificate, escalation, ingress, limits, namespace, node, pod, policy, runtime_class, security,
    service_account, volumes,
};
use crate::{profile::Plugin, status::Status, storage::meta};

/// Completes a new or changed object. Every plugin is idempotent, because this may run again.
pub(super) fn mutate(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    let Attributes {
        storage,
        resource,
        operation,
        old,
        ..
    } = *attributes;
    if operation == Operation::Create {
        // First, so that a create in a terminating namespace is told that and nothing else.
        namespace::guard(storage, resource, meta::namespace(object), name_or_prefix(object))?;
    }
    if operation == Operation::Create && storage.runs(Plugin::DefaultIngressClass) {
        ingress::assign_class(storage, resource, object)?;
    }
    if attributes.creates("pods") || attributes.updates("pods") {
        mutate_pod(attributes, object)?;
    }
    if attributes.creates("nodes") && storage.runs(Plugin::TaintNodesByCondition) {
        taint_not_ready(object);
    }
    match (operation, old) {
        (Operation::Update(part), Some(old)) => volumes::date_phase(resource, part, object, old),
        _ => volumes::mutate_create(storage, resource, object)?,
    }
    certificate::date_conditions(attributes, object);
    if resource.is("resource.k8s.io", "resourceslices") {
        super::device::date_taints(object);
    }
    if storage.profile().has_additions {
        mutate_additions(attributes, object)?;
    }
    Ok(())
}

/// Completes a pod that is created, or updated other than through a subresource.
fn mutate_pod(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    let Attributes {
        storage,
        resource,
        old,
        ..
    } = *attributes;
    if old.is_none() && storage.runs(Plugin::LimitRanger) {
        limits::fill(storage, object)?;
    }
    if old.is_none() && storage.runs(Plugin::ServiceAccount) {
        service_account::admit(storage, resource, object)?;
    }
    if storage.runs(Plugin::Priority) {
        match old {
            None => pod::resolve_priority(attributes, object)?,
            Some(old) => pod::keep_priority(object, old),
        }
    }
    if storage.runs(Plugin::DefaultTolerationSeconds) {
        pod::add_default_tolerations(object);
    }
    if old.is_none() && storage.runs(Plugin::RuntimeClass) {
        runtime_class::admit(storage, resource, object)?;
    }
    Ok(())
}

/// Runs the mutating plugins that kube-apiserver does not have.
fn mutate_additions(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    let Attributes {
        storage,
        ctx,
        resource,
        operation,
        old,
        ..
    } = *attributes;
    if attributes.creates("nodes") || attributes.updates("nodes") {
        node::fill_key(ctx, resource, object);
        node::date_taints(resource, object, old.unwrap_or(&Value::Null));
    }
    if let (Operation::Update(Part::Status), Some(old)) = (operation, old) {
        node::keep_key(ctx, resource, object, old);
        if resource.is("", "pods") && ctx.user.node().is_some() {
            pod::correct_agent_status(object, old);
        }
    }
    super::keys::discard_forbidden(attributes, object);
    super::volume_labels::keep(attributes, object);
    super::sleep::mutate(attributes, object);
    if attributes.updates("secrets") {
        account_token::fill(storage, object)?;
    }
    Ok(())
}

/// Refuses the final object, or returns warnings about it.
pub(super) fn validate(attributes: &Attributes<'_>, object: &Value) -> Result<Vec<String>, Status> {
    let Attributes {
        storage,
        ctx,
        resource,
        operation,
        old,
        ..
    } = *attributes;
    match operation {
        Operation::Connect => return Ok(Vec::new()),
        Operation::Delete => {
            if storage.runs(Plugin::NamespaceLifecycle) {
                namespace::check_delete(resource, object)?;
            }
            if storage.runs(Plugin::NodeRestriction) {
                node::check_delete(ctx, resource, object)?;
            }
            super::system_pod::warn_of_delete(attributes);
            return Ok(Vec::new());
        }
        _ if !storage.runs(Plugin::NodeRestriction) => {}
        Operation::Create => node::check_create(ctx, resource, object)?,
        Operation::Update(part) => {
            node::check_update(ctx, resource, part, object, old.unwrap_or(&Value::Null))?
        }
    }
    if let Some(old) = old {
        if storage.runs(Plugin::PersistentVolumeClaimResize) {
            volumes::check_resize(storage, resource, object, old)?;
        }
        if storage.runs(Plugin::NodeDeclaredFeatureValidator) {
            super::node_features::check(storage, resource, object, old)?;
        }
    }
    if storage.runs(Plugin::ServiceAccount) {
        service_account::check_secrets(attributes, object)?;
    }
    escalation::check(storage, ctx, resource, object, old)?;
    certificate::check(attributes, object)?;
    policy::check_access(attributes, object)?;
    node::check_pod_certificate(attributes, object)?;
    super::signer::check(attributes, object)?;
    super::device::check_admin_access(attributes, object)?;
    let mut own_warnings = Vec::new();
    if storage.profile().has_additions {
        own_warnings = validate_additions(attributes, object)?;
    }
    let may_exceed_limits = matches!(
        operation,
        Operation::Create | Operation::Update(Part::Other("resize"))
    ) || (attributes.updates("persistentvolumeclaims")
        && !old.is_some_and(meta::deleting));
    if may_exceed_limits && storage.runs(Plugin::LimitRanger) {
        limits::check(storage, resource, object)?;
    }
    if storage.runs(Plugin::Priority) {
        pod::check_single_default(attributes, object)?;
    }
    let mut warnings = Vec::new();
    if writes_spec(operation) && storage.runs(Plugin::PodSecurity) {
        warnings = security::check(attributes, object)?;
    }
    if storage.runs(Plugin::PodResizeValidator) {
        super::pod_resize::check(attributes, object)?;
    }
    warnings.extend(own_warnings);
    Ok(warnings)
}

/// Runs the validating plugins that kube-apiserver does not have, and returns their warnings.
fn validate_additions(attributes: &Attributes<'_>, object: &Value) -> Result<Vec<String>, Status> {
    let Attributes {
        storage, resource, ..
    } = *attributes;
    pod::check_size(attributes, object)?;
    pod::check_host_ports(attributes, object)?;
    super::virtual_ip::check(attributes, object)?;
    super::pool_lease::check(attributes, object)?;
    // A write of the status can change annotations too.
    super::keys::check(attributes, object)?;
    super::volume_source::check(attributes, object)?;
    let sleep_warnings = super::sleep::check(attributes, object)?;
    let mut warnings = super::gaps::check(attributes, object)?;
    if writes_spec(attributes.operation) {
        warnings.extend(ingress::warnings(storage, resource, object)?);
        warnings.extend(super::volumes::alias_warning(storage, resource, object));
        warnings.extend(super::volume_settings::check(attributes, object)?);
        warnings.extend(super::rootless::warnings(attributes, object));
        warnings.extend(super::system_pod::check(attributes, object)?);
        warnings.extend(sleep_warnings);
    }
    Ok(warnings)
}

/// Whether an operation can change the settings or the containers of an object.
fn writes_spec(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Create | Operation::Update(Part::Main | Part::Other("ephemeralcontainers"))
    )
}

/// Keeps pods off a new Node until the node controller has seen that it is ready. Source:
/// `TaintNodesByCondition` in Kubernetes.
fn taint_not_ready(node: &mut Value) {
    const KEY: &str = "node.kubernetes.io/not-ready";
    let mut taints = list(node, "spec.taints").to_vec();
    if !taints
        .iter()
        .any(|taint| taint["key"] == KEY && taint["effect"] == "NoSchedule")
    {
        taints.push(serde_json::json!({"key": KEY, "effect": "NoSchedule"}));
        set(node, "spec.taints", taints);
    }
}
