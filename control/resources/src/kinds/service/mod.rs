//! Service.

mod validate;
mod warnings;

use std::{
    collections::{HashMap, HashSet},
    hash::Hash,
};

use serde_json::{Value, json};
use skiff_objects::ServiceFacts as _;

use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column, wide},
    validate::Errors,
    value::{
        carry, get, get_mut, has, int, list, list_mut, remove, set, set_default, set_default_int,
        set_default_text, text,
    },
};

pub(crate) struct Service;

impl Strategy for Service {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            defaults(spec);
            defaults_of_type(object);
        }
        for ingress in list_mut(object, "status.loadBalancer.ingress") {
            if !text(ingress, "ip").is_empty() {
                set_default(ingress, "ipMode", "VIP");
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        set(object, "status", json!({"loadBalancer": {}}));
        addresses(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        if part == Part::Main {
            keep_allocated(new, old);
            drop_fields_of_old_type(new, old);
            // Releases up to 0.2.0 stored an ExternalName Service with only `clusterIP`. Defaulting
            // `clusterIPs` would make it invalid.
            if !new.is_external_name() || get(new, "spec.clusterIP") != get(old, "spec.clusterIP") {
                addresses(new);
            }
        }
        meta::keep_generation(new, old);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        super::network_limits::service(errors, object, None);
        validate::service(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        super::network_limits::service(errors, new, Some(old));
        validate::update(errors, part, new, old);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        warnings::service(object)
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        matches!(path, "spec.clusterIP" | "spec.type").then(|| text(object, path).to_owned())
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Type", "string", "How the service is reached."),
            column("Cluster-IP", "string", "Address inside the cluster."),
            column("External-IP", "string", "Addresses outside the cluster."),
            column("Port(s)", "string", "Ports, with their node ports."),
            AGE,
            wide("Selector", "string", "Selects the pods behind it."),
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let cluster_ip = list(object, "spec.clusterIPs")
            .first()
            .and_then(Value::as_str)
            .unwrap_or_else(|| match text(object, "spec.clusterIP") {
                "" => "<none>",
                address => address,
            });
        vec![
            text(object, "spec.type").into(),
            cluster_ip.into(),
            external_ip(object).into(),
            ports(object).into(),
            print::labels(get(object, "spec.selector")).into(),
        ]
    }
}

fn defaults(spec: &mut Value) {
    set_default_text(spec, "type", "ClusterIP");
    set_default_text(spec, "sessionAffinity", "None");
    match text(spec, "sessionAffinity") {
        "None" => {
            remove(spec, "sessionAffinityConfig");
        }
        "ClientIP" if !has(spec, "sessionAffinityConfig.clientIP.timeoutSeconds") => {
            set(spec, "sessionAffinityConfig.clientIP.timeoutSeconds", 10800);
        }
        _ => {}
    }
    for port in list_mut(spec, "ports") {
        set_default_text(port, "protocol", "TCP");
        let target = get(port, "targetPort");
        if target.is_none_or(|t| t.as_i64() == Some(0) || t.as_str() == Some("")) {
            let number = int(port, "port").unwrap_or_default();
            set(port, "targetPort", number);
        }
    }
}

fn defaults_of_type(object: &mut Value) {
    if object.is_external_name() {
        return;
    }
    set_default(&mut object["spec"], "internalTrafficPolicy", "Cluster");
    if object.may_have_node_ports() || !list(object, "spec.externalIPs").is_empty() {
        set_default_text(&mut object["spec"], "externalTrafficPolicy", "Cluster");
    }
    if object.is_load_balancer() {
        set_default(&mut object["spec"], "allocateLoadBalancerNodePorts", true);
    }
}

/// Defaults `clusterIPs` to `clusterIP`. Only the allocator knows the cluster's families.
fn addresses(object: &mut Value) {
    let address = text(object, "spec.clusterIP").to_owned();
    if !address.is_empty() && list(object, "spec.clusterIPs").is_empty() {
        set(object, "spec.clusterIPs", vec![address]);
    }
}

fn needs_node_ports(object: &Value) -> bool {
    match text(object, "spec.type") {
        "NodePort" => true,
        "LoadBalancer" => {
            get(object, "spec.allocateLoadBalancerNodePorts").is_none_or(|v| v == &Value::Bool(true))
        }
        _ => false,
    }
}

fn needs_health_port(object: &Value) -> bool {
    object.is_load_balancer() && text(object, "spec.externalTrafficPolicy") == "Local"
}

/// Whether clients outside the cluster reach it.
fn external(object: &Value) -> bool {
    object.may_have_node_ports()
        || text(object, "spec.type") == "ClusterIP" && !list(object, "spec.externalIPs").is_empty()
}

/// Keeps the allocated values that an update omits.
fn keep_allocated(new: &mut Value, old: &Value) {
    if !new.is_external_name() && !old.is_external_name() {
        if text(new, "spec.clusterIP").is_empty() {
            carry("spec.clusterIP", old, new);
        }
        if text(new, "spec.clusterIP") == text(old, "spec.clusterIP")
            && list(new, "spec.clusterIPs").is_empty()
        {
            carry("spec.clusterIPs", old, new);
        }
        // If a client changes only `clusterIP`, the first item of `clusterIPs` follows it, and validation
        // reports any error.
        let single = text(new, "spec.clusterIP").to_owned();
        if single != text(old, "spec.clusterIP")
            && get(new, "spec.clusterIPs") == get(old, "spec.clusterIPs")
            && let Some(first) = list_mut(new, "spec.clusterIPs").first_mut()
        {
            *first = single.into();
        }
        for field in ["spec.ipFamilies", "spec.ipFamilyPolicy"] {
            if !has(new, field) {
                carry(field, old, new);
            }
        }
    }
    if needs_node_ports(new) && needs_node_ports(old) {
        keep_node_ports(new, old, |port| text(port, "name").to_owned());
        // Kubernetes gives a renamed port any free node port. Keeping its former one is the least surprising
        // choice.
        keep_node_ports(new, old, |port| {
            (text(port, "protocol").to_owned(), int(port, "port"))
        });
    }
    if needs_health_port(new)
        && needs_health_port(old)
        && int(new, "spec.healthCheckNodePort").unwrap_or_default() == 0
    {
        carry("spec.healthCheckNodePort", old, new);
    }
}

/// Gives each port without a node port that of the stored port with the same `key`, unless another port has
/// taken it.
fn keep_node_ports<Key: Eq + Hash>(new: &mut Value, old: &Value, key: impl Fn(&Value) -> Key) {
    let taken = node_ports(new);
    let former: HashMap<Key, i64> = list(old, "spec.ports")
        .iter()
        .filter_map(|port| Some((key(port), int(port, "nodePort")?)))
        .collect();
    for port in list_mut(new, "spec.ports") {
        if let Some(number) = former.get(&key(port)).filter(|number| !taken.contains(number)) {
            set_default_int(port, "nodePort", *number);
        }
    }
}

fn node_ports(object: &Value) -> HashSet<i64> {
    list(object, "spec.ports")
        .iter()
        .filter_map(|port| int(port, "nodePort"))
        .collect()
}

/// Drops the fields that only the former type had, unless the client has changed them too.
fn drop_fields_of_old_type(new: &mut Value, old: &Value) {
    if !old.is_external_name() && new.is_external_name() {
        let is_unchanged = |field| !has(new, field) || get(new, field) == get(old, field);
        if is_unchanged("spec.clusterIP") && is_unchanged("spec.clusterIPs") {
            remove(new, "spec.clusterIP");
            remove(new, "spec.clusterIPs");
        }
        for field in [
            "spec.ipFamilies",
            "spec.ipFamilyPolicy",
            "spec.internalTrafficPolicy",
        ] {
            if get(new, field) == get(old, field) {
                remove(new, field);
            }
        }
    }
    if old.may_have_node_ports() && !new.may_have_node_ports() && node_ports(new).is_subset(&node_ports(old))
    {
        for port in list_mut(new, "spec.ports") {
            remove(port, "nodePort");
        }
    }
    if needs_health_port(old)
        && !needs_health_port(new)
        && get(new, "spec.healthCheckNodePort") == get(old, "spec.healthCheckNodePort")
    {
        remove(new, "spec.healthCheckNodePort");
    }
    if external(old)
        && !external(new)
        && get(new, "spec.externalTrafficPolicy") == get(old, "spec.externalTrafficPolicy")
    {
        remove(new, "spec.externalTrafficPolicy");
    }
    if old.is_load_balancer() && !new.is_load_balancer() {
        for field in ["spec.allocateLoadBalancerNodePorts", "spec.loadBalancerClass"] {
            if get(new, field) == get(old, field) {
                remove(new, field);
            }
        }
        set(new, "status.loadBalancer", json!({}));
    }
}

fn external_ip(object: &Value) -> String {
    let declared: Vec<&str> = list(object, "spec.externalIPs")
        .iter()
        .filter_map(Value::as_str)
        .collect();

    match text(object, "spec.type") {
        "ClusterIP" | "NodePort" => print::join_or(&declared, "<none>"),
        "LoadBalancer" => {
            let mut addresses: Vec<&str> = list(object, "status.loadBalancer.ingress")
                .iter()
                .map(|i| match text(i, "ip") {
                    "" => text(i, "hostname"),
                    ip => ip,
                })
                .filter(|a| !a.is_empty())
                .collect();
            addresses.sort_unstable();
            addresses.dedup();
            addresses.extend(declared);
            print::join_or(&addresses, "<pending>")
        }
        "ExternalName" => text(object, "spec.externalName").to_owned(),
        _ => "<unknown>".to_owned(),
    }
}

fn ports(object: &Value) -> String {
    let ports: Vec<String> = list(object, "spec.ports")
        .iter()
        .map(|p| {
            let port = int(p, "port").unwrap_or_default();
            let protocol = text(p, "protocol");
            match int(p, "nodePort").unwrap_or_default() {
                0 => format!("{port}/{protocol}"),
                node_port => format!("{port}:{node_port}/{protocol}"),
            }
        })
        .collect();
    print::join_or(&ports, "<none>")
}
