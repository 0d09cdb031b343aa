//! The ConfigMap with custom DNS, which every node reads.

/// Its namespace.
pub const NAMESPACE: &str = "kube-system";

/// Its name, as on k3s and AKS.
pub const CONFIG_MAP: &str = "coredns-custom";
