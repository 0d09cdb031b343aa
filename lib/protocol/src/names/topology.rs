//! Labels that locate a node.

/// Label of a Node: its zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
