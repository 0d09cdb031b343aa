//! skiff's own limits on the network objects that nodes apply. An update may keep an object above a limit,
//! but may not make it larger.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use skiff_objects::PodFacts as _;
use skiff_protocol::ports::MAX_HOST_IPS;

use crate::{
    validate::{Errors, Path},
    value::{int, list, text},
};

/// The limit on the ports of a Service. A node plans a Service in one step, for which the others wait.
const MAX_SERVICE_PORTS: usize = 10_000;
/// The limit on the ports in all rules of a NetworkPolicy. Each is a packet rule, and a node has no room for
/// more of one namespace.
const MAX_POLICY_PORTS: usize = 10_000;

/// Checks the number of a Service's ports. `old` is the stored object of an update.
pub(super) fn service(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let ports = |service: &Value| list(service, "spec.ports").len();
    if ports(new) > MAX_SERVICE_PORTS.max(old.map_or(0, ports)) {
        errors.too_many(&Path::root("spec.ports"), ports(new), MAX_SERVICE_PORTS);
    }
}

/// Checks the number of a NetworkPolicy's ports. `old` is the stored object of an update.
pub(super) fn policy(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let ports = |policy: &Value| -> usize {
        let rules = list(policy, "spec.ingress")
            .iter()
            .chain(list(policy, "spec.egress"));
        rules.map(|rule| list(rule, "ports").len().max(1)).sum()
    };
    if ports(new) > MAX_POLICY_PORTS.max(old.map_or(0, ports)) {
        let detail = format!(
            "the rules may have at most {MAX_POLICY_PORTS} ports together, and a rule without ports counts as one; use endPort for ranges"
        );
        errors.forbidden(&Path::root("spec"), &detail);
    }
}

/// Checks the addresses of a new pod's host ports, which no update can change.
pub(super) fn host_ports(errors: &mut Errors, pod: &Value) {
    let mut addresses: HashMap<_, HashSet<_>> = HashMap::new();
    for port in pod.pod_ports() {
        let Some(number @ 1..) = int(port, "hostPort") else {
            continue;
        };
        let known = addresses.entry((text(port, "protocol"), number)).or_default();
        known.insert(text(port, "hostIP"));
        if known.len() > MAX_HOST_IPS {
            let detail = format!("the hostPort {number} may have at most {MAX_HOST_IPS} hostIPs");
            errors.forbidden(&Path::root("spec.containers"), &detail);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Part;

    /// Returns the number of errors of a create, or of an update from `old`.
    fn errors(group: &str, plural: &str, mut new: Value, old: Option<Value>) -> usize {
        let strategy = &crate::find(group, "v1", plural).unwrap().strategy;
        let metadata = json!({"name": "wide", "namespace": "red", "resourceVersion": "1"});
        new["metadata"] = metadata.clone();
        strategy.default(&mut new);
        let Some(mut old) = old else {
            return strategy.validate(&new).len();
        };
        old["metadata"] = metadata;
        strategy.default(&mut old);
        strategy.validate_update(Part::Main, &new, &old).len()
    }

    #[test]
    fn an_object_above_a_limit_is_refused_unless_it_was_stored_and_does_not_grow() {
        let service: fn(usize) -> Value = |count| {
            let ports = (1..=count).map(|port| json!({"name": format!("p{port}"), "port": port}));
            json!({"spec": {"ports": Vec::from_iter(ports)}})
        };
        let policy: fn(usize) -> Value = |count| {
            let ports = (1..count).map(|port| json!({"port": port}));
            json!({"spec": {"ingress": [{"ports": Vec::from_iter(ports)}], "egress": [{}]}})
        };
        for (group, plural, object, limit) in [
            ("", "services", service, MAX_SERVICE_PORTS),
            ("networking.k8s.io", "networkpolicies", policy, MAX_POLICY_PORTS),
        ] {
            for (new, old, expected) in [(0, None, 0), (1, None, 1), (1, Some(2), 0), (3, Some(2), 1)] {
                let found = errors(
                    group,
                    plural,
                    object(limit + new),
                    old.map(|old| object(limit + old)),
                );
                assert_eq!(found, expected, "{plural} {new} {old:?}");
            }
        }
    }

    #[test]
    fn a_host_port_has_only_a_few_addresses() {
        for (count, expected) in [(MAX_HOST_IPS, 0), (MAX_HOST_IPS + 1, 1)] {
            let port =
                |last| json!({"containerPort": 80, "hostPort": 80, "hostIP": format!("192.0.2.{last}")});
            let container = json!({"name": "a", "image": "a", "ports": Vec::from_iter((0..count).map(port))});
            let pod = json!({"spec": {"containers": [container]}});
            assert_eq!(errors("", "pods", pod, None), expected);
        }
    }
}
