//! Warnings that several kinds share, worded as Kubernetes words them.

use ipnet::IpNet;
use serde_json::Value;

use crate::{
    quantity::Quantity,
    validate::{Path, names},
    value::{get, list, text},
};

/// A number of warnings above what a response shows. A check whose warnings can be far longer than its input
/// stops at this number.
pub(crate) const MAX_WARNINGS: usize = 1000;

/// Visits the items of a list with their paths.
pub(crate) fn each<'a>(
    path: &Path<'_>,
    object: &'a Value,
    field: &str,
    mut visit: impl FnMut(&Path<'_>, &'a Value),
) {
    for (i, item) in list(object, field).iter().enumerate() {
        visit(&path.field(field).index(i), item);
    }
}

/// Returns the version that deprecated a beta node label, and the label's successor.
pub(crate) fn beta_label(key: &str) -> Option<(&'static str, &'static str)> {
    Some(match key {
        "beta.kubernetes.io/arch" => ("v1.14", "kubernetes.io/arch"),
        "beta.kubernetes.io/os" => ("v1.14", "kubernetes.io/os"),
        "failure-domain.beta.kubernetes.io/region" => ("v1.17", "topology.kubernetes.io/region"),
        "failure-domain.beta.kubernetes.io/zone" => ("v1.17", "topology.kubernetes.io/zone"),
        "beta.kubernetes.io/instance-type" => ("v1.17", "node.kubernetes.io/instance-type"),
        _ => return None,
    })
}

/// Returns the advice for a deprecated node label.
pub(crate) fn node_label(key: &str) -> Option<String> {
    if key == "node-role.kubernetes.io/master" {
        return Some("use \"node-role.kubernetes.io/control-plane\" instead".into());
    }
    let (since, instead) = beta_label(key)?;
    Some(format!("deprecated since {since}; use {instead:?} instead"))
}

/// Warns if `field` names a deprecated node label.
pub(crate) fn node_label_field(found: &mut Vec<String>, path: &Path<'_>, object: &Value, field: &str) {
    let key = text(object, field);
    found.extend(node_label(key).map(|advice| format!("{path}.{field}: {key} is {advice}")));
}

/// Warns about the keys and values of a NodeSelectorTerm.
pub(crate) fn node_term(found: &mut Vec<String>, path: &Path<'_>, term: &Value) {
    each(path, term, "matchExpressions", |path, expression| {
        node_label_field(found, path, expression, "key");
        each(path, expression, "values", |path, value| {
            if found.len() >= MAX_WARNINGS {
                return;
            }
            let value = text(value, "");
            for problem in names::label_value(value) {
                found.push(format!("{path}: {value} is invalid, {problem}"));
            }
        });
    });
}

/// Warns about a fraction of a byte in the resource list at `field`.
pub(crate) fn fractional_bytes(found: &mut Vec<String>, path: &Path<'_>, object: &Value, field: &str) {
    let Some(amounts) = get(object, field) else {
        return;
    };
    for name in ["memory", "ephemeral-storage", "storage"] {
        let amount = amounts
            .get(name)
            .and_then(|amount| Quantity::from_value(amount).ok());
        if let Some(amount) = amount.filter(|amount| !amount.is_whole()) {
            found.push(format!(
                "{path}.{field}[{name}]: fractional byte value \"{amount}\" is invalid, must be an integer"
            ));
        }
    }
}

/// Warns about the `resources` of a container or of a claim's spec.
pub(crate) fn resources(found: &mut Vec<String>, path: &Path<'_>, owner: &Value) {
    fractional_bytes(found, path, owner, "resources.limits");
    fractional_bytes(found, path, owner, "resources.requests");
}

/// Warns about an IPv6 address that is not in canonical form.
pub(crate) fn ip(found: &mut Vec<String>, path: &Path<'_>, value: &Value) {
    let value = text(value, "");
    if let Ok(address) = value.parse::<std::net::Ipv6Addr>()
        && address.to_string() != value
    {
        found.push(format!(
            "{path}: IPv6 address {value:?} should be in RFC 5952 canonical format (\"{address}\")"
        ));
    }
}

/// Warns about a CIDR with host bits.
pub(crate) fn cidr(found: &mut Vec<String>, path: &Path<'_>, value: &Value) {
    let value = text(value, "");
    if let Ok(net) = value.parse::<IpNet>()
        && net != net.trunc()
    {
        let network = net.trunc();
        let host = IpNet::from(net.addr());
        found.push(format!(
            "{path}: CIDR value {value:?} is ambiguous in this context (should be \"{network}\" or \"{host}\"?)"
        ));
    }
}

/// Warns about a volume source that Kubernetes has removed. `path` is the place of the volume.
pub(crate) fn removed_source(found: &mut Vec<String>, path: &Path<'_>, source: &str) {
    let (shown, deprecated, removed) = match source {
        "cephfs" | "rbd" => (source, 28, 31),
        "flocker" | "quobyte" => (source, 22, 25),
        "glusterfs" => (source, 25, 26),
        "photonPersistentDisk" => (source, 11, 16),
        "scaleIO" => (source, 16, 22),
        "storageos" => ("storageOS", 22, 25),
        _ => return,
    };
    found.push(format!(
        "{path}.{shown}: deprecated in v1.{deprecated}, non-functional in v1.{removed}+"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_invalid_values_give_a_bounded_number_of_warnings() {
        let term = serde_json::json!({"matchExpressions": [{"values": vec!["!"; 3 * MAX_WARNINGS]}]});
        let mut found = Vec::new();
        node_term(&mut found, &Path::root("term"), &term);
        assert_eq!(found.len(), MAX_WARNINGS);
    }
}
