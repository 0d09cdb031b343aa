//! Annotations about nodes' keys and the cluster's CAs.

/// Annotation of a Node: identifies the key that it joined with. The server gives the node's name to no other
/// key.
pub const NODE_KEY: &str = "skiff.dev/key";
/// Annotation of the EndpointSlices of the Service `kubernetes`: the trusted CAs, as the comma-separated hex
/// SHA-256 of their certificates. The first one signs. A node that knows a different list renews its
/// certificate.
pub const AUTHORITIES: &str = "skiff.dev/authorities";
/// Annotation of a Node: the CA that signed its certificate, in the form of [`AUTHORITIES`].
pub const AUTHORITY: &str = "skiff.dev/authority";
