//! Names that locate a node, and that keep traffic near it.

/// Label of a Node: its zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// Annotations of a Service, the current one first: `Auto` asks for hints in proportion to each zone's CPUs.
pub const MODES: [&str; 2] = [
    "service.kubernetes.io/topology-mode",
    "service.kubernetes.io/topology-aware-hints",
];
