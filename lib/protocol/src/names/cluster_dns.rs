//! The pod that cluster DNS is to NetworkPolicies, and the names that it gives to Services.
//!
//! Source: the Deployment `coredns` in `cluster/addons/dns/coredns` of Kubernetes.

/// The namespace of the pod and of [`SERVICE`].
pub const NAMESPACE: &str = "kube-system";
/// The Service that has the address of cluster DNS.
pub const SERVICE: &str = "kube-dns";
/// The key and the value of the pod's label.
pub const LABEL: (&str, &str) = ("k8s-app", "kube-dns");
/// The number of both ports.
pub const PORT: u16 = 53;
/// The name and the protocol of each port.
pub const PORTS: [(&str, &str); 2] = [("dns", "UDP"), ("dns-tcp", "TCP")];

/// Returns `namespace/name` of the Service that `host` may name for a client in `namespace`, and whether it
/// can mean nothing else: `name.namespace` could also be a public domain.
pub fn service_of(host: &str, namespace: &str, cluster_domain: &str) -> Option<(String, bool)> {
    let labels: Vec<_> = host.trim_end_matches('.').splitn(4, '.').collect();
    let (name, namespace, is_certain) = match labels[..] {
        [name, namespace, "svc"] => (name, namespace, true),
        [name, namespace, "svc", domain] if domain == cluster_domain => (name, namespace, true),
        _ if host.ends_with('.') => return None,
        [name, namespace] => (name, namespace, false),
        [name] => (name, namespace, false),
        _ => return None,
    };
    Some((format!("{namespace}/{name}"), is_certain))
}
