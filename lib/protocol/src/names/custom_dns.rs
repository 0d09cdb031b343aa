//! The ConfigMap with custom DNS, which every node reads.

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";

/// The name of the ConfigMap, which is the same as on k3s and AKS.
pub const CONFIG_MAP: &str = "coredns-custom";
