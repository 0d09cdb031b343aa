//! The sysctls in a pod's spec.

use k8s_openapi::api::core::v1::Pod;

/// A sysctl that a pod sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sysctl {
    /// The name with dots as separators, however the pod spells it.
    pub name: String,
    /// The value as the pod gives it.
    pub value: String,
}

impl Sysctl {
    /// Returns the sysctl's file below `/proc/sys/net`, or `None` if it is no setting of the network.
    pub fn network_path(&self) -> Option<String> {
        self.name.strip_prefix("net.").map(swap_separators)
    }

    /// Whether the sysctl configures interfaces. Such a sysctl is set once `eth0` exists, as under a CNI
    /// plugin.
    pub fn configures_interfaces(&self) -> bool {
        let parts: Vec<&str> = self.name.split('.').collect();
        matches!(parts[..], ["net", "ipv4" | "ipv6", "conf" | "neigh", ..])
    }
}

/// Returns a pod's sysctls in the order of its spec.
pub fn from_pod(pod: &Pod) -> impl Iterator<Item = Sysctl> {
    let contexts = pod.spec.iter().filter_map(|spec| spec.security_context.as_ref());
    let all = contexts.flat_map(|security| security.sysctls.iter().flatten());
    all.map(|sysctl| Sysctl {
        name: dotted(&sysctl.name),
        value: sysctl.value.clone(),
    })
}

/// Converts a name to its dotted form. Where slashes are the separators, dots belong to a component
/// (`net/ipv4/conf/eth0.1/forwarding`).
fn dotted(name: &str) -> String {
    match name.find(['.', '/']) {
        Some(at) if name.as_bytes()[at] == b'/' => swap_separators(name),
        _ => name.to_owned(),
    }
}

fn swap_separators(name: &str) -> String {
    let swap = |character| match character {
        '/' => '.',
        '.' => '/',
        other => other,
    };
    name.chars().map(swap).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn both_spellings_lead_to_the_same_file() {
        for (name, path, configures_interfaces) in [
            ("net.core.somaxconn", Some("core/somaxconn"), false),
            ("net/core/somaxconn", Some("core/somaxconn"), false),
            (
                "net.ipv6.conf.all.disable_ipv6",
                Some("ipv6/conf/all/disable_ipv6"),
                true,
            ),
            (
                "net/ipv4/neigh/eth0.1/locktime",
                Some("ipv4/neigh/eth0.1/locktime"),
                true,
            ),
            (
                "net.ipv4.neigh.eth0/1.locktime",
                Some("ipv4/neigh/eth0.1/locktime"),
                true,
            ),
            ("kernel.msgmax", None, false),
        ] {
            let spec =
                json!({"containers": [], "securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
            let pod: Pod = from_value(json!({"spec": spec})).unwrap();
            let sysctl = from_pod(&pod).next().unwrap();
            assert_eq!(sysctl.network_path().as_deref(), path, "{name}");
            assert_eq!(sysctl.configures_interfaces(), configures_interfaces, "{name}");
        }
    }
}
