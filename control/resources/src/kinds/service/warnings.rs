//! Warnings about fields of a Service that have no effect.

use serde_json::Value;
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::topology;

use crate::{
    validate::Path,
    value::{has, list, text},
    warn,
};

pub(super) fn service(object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    let [mode, hints] = topology::MODES;
    if object["metadata"]["annotations"][hints].is_string() {
        found.push(format!(
            "annotation {hints} is deprecated, please use {mode} instead"
        ));
    }
    warn::each(
        &Path::root("spec"),
        &object["spec"],
        "loadBalancerSourceRanges",
        |path, range| warn::cidr(&mut found, path, range),
    );
    warn::each(
        &Path::root("spec"),
        &object["spec"],
        "externalIPs",
        |path, address| warn::ip(&mut found, path, address),
    );
    warn::ip(
        &mut found,
        &Path::root("spec.loadBalancerIP"),
        &object["spec"]["loadBalancerIP"],
    );

    if !object.is_external_name() && !text(object, "spec.externalName").is_empty() {
        found.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".into());
    }
    let has_external_ips = !list(object, "spec.externalIPs").is_empty();
    if object.is_external_name() && has_external_ips {
        found.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".into());
    }
    if object.is_headless() {
        if has(object, "spec.loadBalancerIP") {
            found.push("spec.loadBalancerIP is ignored for headless services".into());
        }
        if has_external_ips {
            found.push("spec.externalIPs is ignored for headless services".into());
        }
        if text(object, "spec.sessionAffinity") == "ClientIP" {
            found.push("spec.SessionAffinity is ignored for headless services".into());
        }
    }
    found
}
