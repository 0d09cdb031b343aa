//! Warnings about fields of a Service that have no effect.

use serde_json::Value;

use crate::{
    validate::Path,
    value::{has, list, text},
    warn,
};

/// Annotations that ask for topology hints in proportion to each zone's CPUs.
pub(super) const TOPOLOGY: [&str; 2] = [
    "service.kubernetes.io/topology-mode",
    "service.kubernetes.io/topology-aware-hints",
];

pub(super) fn service(object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (i, port) in list(object, "spec.ports").iter().enumerate() {
        if text(port, "protocol") == "SCTP" {
            found.push(format!(
                "spec.ports[{i}].protocol: SCTP is not supported: skiff proxies only TCP and UDP"
            ));
        }
    }
    for name in TOPOLOGY {
        let mode = object["metadata"]["annotations"][name].as_str();
        if mode.is_some_and(|mode| mode.eq_ignore_ascii_case("auto")) {
            found.push(format!(
                "metadata.annotations[{name}]: not supported by skiff; use spec.trafficDistribution"
            ));
        }
    }
    let [mode, hints] = TOPOLOGY;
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
    let kind = text(object, "spec.type");
    if kind != "ExternalName" && !text(object, "spec.externalName").is_empty() {
        found.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".into());
    }
    let has_external_ips = !list(object, "spec.externalIPs").is_empty();
    if kind == "ExternalName" && has_external_ips {
        found.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".into());
    }
    if text(object, "spec.clusterIP") == "None" {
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
    // With a class it is for another controller to read.
    if !text(object, "spec.loadBalancerIP").is_empty() && !has(object, "spec.loadBalancerClass") {
        found.push(
            "spec.loadBalancerIP: has an effect only for type LoadBalancer on servers with --load-balancer-pool"
                .into(),
        );
    }
    found
}
