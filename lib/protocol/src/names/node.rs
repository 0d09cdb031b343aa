//! Names that mark the node beside a server.

/// Label of a Node that shares a server's data directory. A node may not set it itself.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Annotation of such a Node: the member ID of the server.
pub const SERVER: &str = "skiff.dev/server";
