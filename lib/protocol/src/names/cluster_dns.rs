//! The pod that cluster DNS is to NetworkPolicies, and the switch that makes them apply to it.
//!
//! Source: the Deployment `coredns` in `cluster/addons/dns/coredns` of Kubernetes.

/// The namespace of the pod and of [`SERVICE`]. The Namespace has [`POLICY_ANNOTATION`].
pub const NAMESPACE: &str = "kube-system";
/// The Service that has the address of cluster DNS.
pub const SERVICE: &str = "kube-dns";
/// The key and the value of the pod's label.
pub const LABEL: (&str, &str) = ("k8s-app", "kube-dns");
/// The number of both ports.
pub const PORT: u16 = 53;
/// The name and the protocol of each port.
pub const PORTS: [(&str, &str); 2] = [("dns", "UDP"), ("dns-tcp", "TCP")];

/// Annotation of [`NAMESPACE`]: whether NetworkPolicies apply to cluster DNS. Clusters that 0.4.0 or an
/// earlier release created lack it.
pub const POLICY_ANNOTATION: &str = "skiff.dev/policies-cover-dns";

/// Whether NetworkPolicies apply to cluster DNS, given the value of [`POLICY_ANNOTATION`].
pub fn is_covered(annotation: Option<&str>) -> bool {
    annotation == Some("true")
}
