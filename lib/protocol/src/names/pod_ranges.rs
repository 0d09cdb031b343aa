//! The location of the list of pod ranges that were added to the cluster.

/// The Namespace that has [`ANNOTATION`].
pub const NAMESPACE: &str = "kube-system";
/// Annotation of [`NAMESPACE`]: the added ranges, as a JSON list.
pub const ANNOTATION: &str = "skiff.dev/pod-ranges";
