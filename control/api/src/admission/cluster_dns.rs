//! Checks the switch that makes NetworkPolicies apply to cluster DNS, and warns of policies that rely on its
//! being off.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use skiff_formats::json::text;
use skiff_protocol::names::cluster_dns::{NAMESPACE, POLICY_ANNOTATION, SERVICE, is_covered};
use skiff_resources::{
    network_policy::{self, Scope},
    validate::{Errors, Path},
};
use skiff_store::{Range, key::prefix};

use super::attributes::Attributes;
use crate::{
    status::Status,
    storage::{Storage, meta, sleep::annotation},
};

/// Keeps the switch through a write that omits it, such as `kubectl replace`, which would otherwise exempt
/// DNS without a word.
pub(super) fn keep_switch(attributes: &Attributes<'_>, object: &mut Value) {
    if attributes.resource.is("", "namespaces")
        && meta::name(object) == NAMESPACE
        && annotation(object, POLICY_ANNOTATION).is_none()
        && let Some(before) = attributes.old.and_then(|old| annotation(old, POLICY_ANNOTATION))
    {
        object["metadata"]["annotations"][POLICY_ANNOTATION] = before.into();
    }
}

/// Refuses a new value of the switch that is neither on nor off.
pub(super) fn check_switch(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if !attributes.resource.is("", "namespaces") || meta::name(object) != NAMESPACE {
        return Ok(());
    }
    let before = attributes.old.and_then(|old| annotation(old, POLICY_ANNOTATION));
    match annotation(object, POLICY_ANNOTATION) {
        None | Some("true" | "false") => Ok(()),
        unchanged if unchanged == before => Ok(()),
        Some(value) => {
            let mut errors = Errors::new();
            let annotations = Path::root("metadata.annotations");
            errors.invalid(
                &annotations.key(POLICY_ANNOTATION),
                value,
                r#"must be "true" or "false""#,
            );
            Err(Status::invalid(
                attributes.resource,
                NAMESPACE,
                &errors.into_vec(),
            ))
        }
    }
}

/// Warns of a NetworkPolicy that would block DNS, in a cluster whose policies do not apply to it.
pub(super) fn warning(attributes: &Attributes<'_>, policy: &Value) -> Option<String> {
    let Attributes {
        storage,
        resource,
        namespace,
        ..
    } = *attributes;
    if !resource.is("networking.k8s.io", "networkpolicies") || meta::deleting(policy) {
        return None;
    }
    // A failed read, here or in `resolver_addresses`, affects only this warning.
    let system = storage.peek("", "namespaces", "", NAMESPACE)?;
    if is_covered(annotation(&system, POLICY_ANNOTATION)) {
        return None;
    }
    let stored = Scope {
        namespace: storage.peek("", "namespaces", "", namespace)?,
        policies: storage.all(resource, namespace).ok()?.1,
    };
    network_policy::blocks_dns(policy, &stored, &system, &resolver_addresses(storage)).then(|| {
        format!(
            "this policy would block DNS on Kubernetes, but this cluster exempts DNS: allow port 53 (UDP and TCP). To end the \
             exemption, an administrator runs: kubectl annotate --overwrite namespace {NAMESPACE} {POLICY_ANNOTATION}=true"
        )
    })
}

/// Returns the addresses by which an `ipBlock` names cluster DNS: that of its Service, and one of the pod
/// range.
fn resolver_addresses(storage: &Storage) -> Vec<IpAddr> {
    let of_service = || {
        let service = storage.peek("", "services", NAMESPACE, SERVICE)?;
        text(&service, "spec.clusterIP").parse().ok()
    };
    let of_pods = || {
        let first = Range {
            prefix: prefix("", "nodes", None),
            limit: 1,
            ..Range::default()
        };
        let page = storage.store().range(&first).ok()?;
        let node = storage.parse(page.entries.first()?).ok()?;
        Some(text(&node, "spec.podCIDR").parse::<IpNet>().ok()?.network())
    };
    of_service().into_iter().chain(of_pods()).collect()
}
