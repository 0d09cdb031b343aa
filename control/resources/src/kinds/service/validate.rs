//! Validation of services.

use std::collections::BTreeSet;

use std::collections::HashSet;

use serde_json::Value;
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::load_balancer::SOURCE_RANGES;
use skiff_protocol::names::topology;

use super::{external, needs_health_port};
use crate::{
    Part,
    kinds::endpoints::usable_ip,
    validate::{
        Errors, Path, fields, ip, labels,
        meta::{self, Scope},
        names, one_per_family, port, port_or_name,
    },
    value::{get, has, int, list, text},
};

const SPEC: Path<'static> = Path::root("spec");

/// A whole service, after defaults.
pub(super) fn service(errors: &mut Errors, object: &Value) {
    meta::object(errors, object, Scope::Namespaced, names::dns1123_label);
    let spec = &object["spec"];
    let types = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
    fields::choice(errors, &SPEC, spec, "type", &types);
    labels::labels(errors, &SPEC.field("selector"), get(spec, "selector"));
    affinity(errors, spec);
    addresses(errors, object);
    ports(errors, object);
    external_access(errors, object);
    annotations(errors, object);
}

/// A change of a service.
pub(super) fn update(errors: &mut Errors, part: Part, new: &Value, old: &Value) {
    if part == Part::Status {
        meta::status_update(errors, new, old);
        load_balancer_status(errors, new);
        return;
    }
    service(errors, new);
    meta::update(errors, new, old);
    if !old.is_external_name() && !new.is_external_name() {
        let before = list(old, "spec.clusterIPs");
        let after = list(new, "spec.clusterIPs");
        if let Some(first) = before.first() {
            let at = SPEC.field("clusterIPs");
            match after.first() {
                None => errors.invalid(&at.index(0), after.to_vec(), "primary clusterIP can not be unset"),
                Some(now) if now != first => {
                    errors.invalid(&at.index(0), after.to_vec(), "may not change once set");
                }
                Some(_) => {}
            }
            if let (Some(before), Some(now)) = (before.get(1), after.get(1))
                && before != now
            {
                errors.invalid(&at.index(1), after.to_vec(), "may not change once set");
            }
        }
        let before = list(old, "spec.ipFamilies");
        let after = list(new, "spec.ipFamilies");
        if let (Some(before), Some(now)) = (before.first(), after.first())
            && before != now
            && !new.is_headless()
        {
            errors.invalid(
                &SPEC.field("ipFamilies").index(0),
                after.to_vec(),
                "may not change once set",
            );
        }
    }
    let health_port = |object| int(object, "spec.healthCheckNodePort");
    if needs_health_port(old)
        && needs_health_port(new)
        && let (Some(before), Some(now)) = (health_port(old), health_port(new))
        && before != now
    {
        errors.forbidden(&SPEC.field("healthCheckNodePort"), "field is immutable");
    }
    let class = |o| get(o, "spec.loadBalancerClass");
    if old.is_load_balancer() && new.is_load_balancer() && class(old) != class(new) {
        errors.invalid(
            &SPEC.field("loadBalancerClass"),
            class(new).cloned().unwrap_or_default(),
            "may not change once set",
        );
    }
}

fn affinity(errors: &mut Errors, spec: &Value) {
    let affinity = text(spec, "sessionAffinity");
    errors.one_of(&SPEC.field("sessionAffinity"), affinity, &["ClientIP", "None"]);
    if affinity == "ClientIP" {
        let seconds = int(spec, "sessionAffinityConfig.clientIP.timeoutSeconds").unwrap_or_default();
        if !(1..=86400).contains(&seconds) {
            errors.invalid(
                &SPEC.field("sessionAffinityConfig.clientIP.timeoutSeconds"),
                seconds,
                "must be greater than 0 and less than 86400",
            );
        }
    }
}

fn addresses(errors: &mut Errors, object: &Value) {
    let spec = &object["spec"];
    let at = SPEC.field("clusterIPs");
    let addresses = list(spec, "clusterIPs");
    let single = text(spec, "clusterIP");
    if object.is_external_name() {
        if !addresses.is_empty() {
            errors.forbidden(&at, "may not be set for ExternalName services");
        }
        let why = "may not be set for ExternalName services";
        fields::forbid(errors, &SPEC, spec, &["ipFamilies", "ipFamilyPolicy"], why);
        let name = text(spec, "externalName");
        let plain = name.strip_suffix('.').unwrap_or(name);
        if name.is_empty() {
            errors.required(&SPEC.field("externalName"), "");
        } else {
            errors.invalid_each(&SPEC.field("externalName"), name, names::dns1123_subdomain(plain));
        }
        return;
    }
    let first = addresses.first().and_then(Value::as_str).unwrap_or(single);
    if single.is_empty() && !addresses.is_empty() {
        errors.invalid(&at, addresses, "must be empty when `clusterIP` is not specified");
    } else if first != single {
        errors.invalid(&at, addresses.to_vec(), "first value must match `clusterIP`");
    }
    if first == "None" {
        if addresses.len() > 1 {
            errors.invalid(
                &at,
                addresses.to_vec(),
                "may not hold both empty and non-empty values",
            );
        }
        if object.may_have_node_ports() {
            errors.invalid(
                &at.index(0),
                "None",
                &format!("may not be set to 'None' for {} services", object.service_type()),
            );
        }
        families(errors, spec, &[]);
        return;
    }
    if addresses.len() > 2 {
        errors.invalid(&at, addresses.to_vec(), "may only hold up to 2 values");
    }
    for (i, address) in addresses.iter().enumerate() {
        ip(errors, &at.index(i), address.as_str().unwrap_or_default());
    }
    one_per_family(errors, &at, addresses, "", "IP");
    families(errors, spec, addresses);
}

/// Validates the IP families, which must match the addresses.
fn families(errors: &mut Errors, spec: &Value, addresses: &[Value]) {
    let families = list(spec, "ipFamilies");
    let at = SPEC.field("ipFamilies");
    let mut seen = HashSet::new();
    for (i, family) in families.iter().enumerate() {
        let is_first = seen.insert(family);
        let family = family.as_str().unwrap_or_default();
        errors.enumerated(&at.index(i), families.get(i), &["IPv4", "IPv6"]);
        if !is_first {
            errors.duplicate(&at.index(i), family);
        }
        let fits = addresses
            .get(i)
            .and_then(Value::as_str)
            .is_none_or(|a| a.contains(':') == (family == "IPv6"));
        if !fits {
            errors.invalid(
                &SPEC.field("clusterIPs").index(i),
                addresses[i].clone(),
                &format!("expected an {family} value as indicated by `ipFamilies[{i}]`"),
            );
        }
    }
    errors.enumerated(
        &SPEC.field("ipFamilyPolicy"),
        get(spec, "ipFamilyPolicy"),
        &["PreferDualStack", "RequireDualStack", "SingleStack"],
    );
}

fn ports(errors: &mut Errors, object: &Value) {
    let at = SPEC.field("ports");
    let ports = list(object, "spec.ports");
    let kind = object.service_type();
    if ports.is_empty() && object.needs_cluster_ip() {
        errors.required(&at, "");
    }
    let mut seen_names = BTreeSet::new();
    let mut seen_ports = BTreeSet::new();
    let mut seen_node_ports = BTreeSet::new();
    for (i, found) in ports.iter().enumerate() {
        let at = at.index(i);
        let name = text(found, "name");
        if name.is_empty() {
            if ports.len() > 1 {
                errors.required(&at.field("name"), "");
            }
        } else {
            errors.invalid_each(&at.field("name"), name, names::dns1123_label(name));
            if !seen_names.insert(name) {
                errors.duplicate(&at.field("name"), name);
            }
        }
        let number = int(found, "port").unwrap_or_default();
        port(errors, &at.field("port"), number);
        let protocol = text(found, "protocol");
        errors.one_of(&at.field("protocol"), protocol, &["SCTP", "TCP", "UDP"]);
        port_or_name(errors, &at.field("targetPort"), get(found, "targetPort"));
        fields::optional_name(errors, &at, found, "appProtocol", names::qualified_name);
        if !seen_ports.insert((protocol, number)) {
            errors.duplicate(&at, serde_json::json!({"port": number, "protocol": protocol}));
        }
        let node_port = int(found, "nodePort").unwrap_or_default();
        if node_port == 0 {
            continue;
        }
        if matches!(kind, "ClusterIP" | "ExternalName") {
            errors.forbidden(
                &at.field("nodePort"),
                &format!("may not be used when `type` is '{kind}'"),
            );
        }
        port(errors, &at.field("nodePort"), node_port);
        if !seen_node_ports.insert((protocol, node_port)) {
            errors.duplicate(&at.field("nodePort"), node_port);
        }
    }
}

fn external_access(errors: &mut Errors, object: &Value) {
    let spec = &object["spec"];
    let at = SPEC.field("externalIPs");
    for (i, address) in list(spec, "externalIPs").iter().enumerate() {
        usable_ip(errors, &at.index(i), address.as_str().unwrap_or_default());
    }
    let policy = text(spec, "externalTrafficPolicy");
    let at = SPEC.field("externalTrafficPolicy");
    if external(object) {
        errors.one_of(&at, policy, &["Cluster", "Local"]);
    } else if !policy.is_empty() {
        errors.invalid(&at, policy, "may only be set for externally-accessible services");
    }
    errors.enumerated(
        &SPEC.field("internalTrafficPolicy"),
        get(spec, "internalTrafficPolicy"),
        &["Cluster", "Local"],
    );
    let health = int(spec, "healthCheckNodePort").unwrap_or_default();
    if health != 0 && !needs_health_port(object) {
        errors.invalid(
            &SPEC.field("healthCheckNodePort"),
            health,
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'",
        );
    } else if health != 0 {
        port(errors, &SPEC.field("healthCheckNodePort"), health);
    }
    if !object.is_load_balancer() {
        let why = "may only be used when `type` is 'LoadBalancer'";
        let refused = ["loadBalancerClass", "allocateLoadBalancerNodePorts"];
        fields::forbid(errors, &SPEC, spec, &refused, why);
        if !list(spec, "loadBalancerSourceRanges").is_empty() {
            errors.forbidden(&SPEC.field("LoadBalancerSourceRanges"), why);
        }
    } else {
        let at = SPEC.field("LoadBalancerSourceRanges");
        for (i, range) in list(spec, "loadBalancerSourceRanges").iter().enumerate() {
            source_range(errors, &at.index(i), text(range, ""));
        }
        fields::optional_name(errors, &SPEC, spec, "loadBalancerClass", names::qualified_name);
    }
    errors.enumerated(
        &SPEC.field("trafficDistribution"),
        get(spec, "trafficDistribution"),
        &["PreferClose", "PreferSameNode", "PreferSameZone"],
    );
}

fn source_range(errors: &mut Errors, path: &Path<'_>, range: &str) {
    if range.trim().parse::<ipnet::IpNet>().is_err() {
        errors.invalid(path, range, crate::validate::NOT_A_CIDR);
    }
}

fn annotations(errors: &mut Errors, object: &Value) {
    let path = Path::root("metadata.annotations");
    let annotation = |key: &str| object["metadata"]["annotations"][key].as_str();
    if let [Some(mode), Some(hints)] = topology::MODES.map(annotation)
        && mode != hints
    {
        let detail = format!(
            "must match annotations[{}] when both are specified",
            topology::MODES[1]
        );
        errors.invalid(&path.key(topology::MODES[0]), mode, &detail);
    }
    if let Some(ranges) = annotation(SOURCE_RANGES)
        && !has(object, "spec.loadBalancerSourceRanges")
    {
        let at = path.key(SOURCE_RANGES);
        if !object.is_load_balancer() {
            errors.forbidden(&at, "may only be used when `type` is 'LoadBalancer'");
        }
        if !ranges.trim().is_empty() {
            ranges
                .split(',')
                .for_each(|range| source_range(errors, &at, range));
        }
    }
}

fn load_balancer_status(errors: &mut Errors, service: &Value) {
    const FIELD: &str = "status.loadBalancer.ingress";
    let root = Path::root("");
    if !service.is_load_balancer() {
        fields::forbid(
            errors,
            &root,
            service,
            &[FIELD],
            "may only be used when `spec.type` is 'LoadBalancer'",
        );
        return;
    }
    fields::each(errors, &root, service, FIELD, |errors, path, ingress| {
        match text(ingress, "ip") {
            "" => fields::forbid(
                errors,
                path,
                ingress,
                &["ipMode"],
                "may not be specified when `ip` is not set",
            ),
            address => {
                ip(errors, &path.field("ip"), address);
                fields::optional_choice(errors, path, ingress, "ipMode", &["Proxy", "VIP"]);
            }
        }
        fields::optional_name(errors, path, ingress, "hostname", |name| {
            match name.parse::<std::net::IpAddr>() {
                Ok(_) => vec!["must be a DNS name, not an IP address".into()],
                Err(_) => names::dns1123_subdomain(name),
            }
        });
    });
}
