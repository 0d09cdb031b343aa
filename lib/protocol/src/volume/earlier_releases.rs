//! The annotations of a Node without which a leader of release 0.5.0 neither moves nor copies its volumes.
//!
//! Remove in the release after 0.6.0.

/// Annotation of a Node: the version of the volume protocol that its agent speaks.
pub const NODE_VERSION: &str = "skiff.dev/volume-protocol";
/// The value of [`NODE_VERSION`].
pub const VERSION: &str = "1";
/// Annotation of a Node whose agent records lineages and keeps an inventory. Its value is `1`.
pub const NODE_LINEAGE: &str = "skiff.dev/volume-lineage";
