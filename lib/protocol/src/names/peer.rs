//! Annotations by which a node tells the other nodes how to reach it.

/// Annotation of a Node: the public key of its tunnel, in base64.
pub const TUNNEL_KEY: &str = "skiff.dev/tunnel-key";
/// Annotation of a Node: the address and UDP port of its tunnel.
pub const TUNNEL_ENDPOINT: &str = "skiff.dev/tunnel-endpoint";
/// Annotation of a Node: the address and TCP port at which its agent accepts other nodes' streams.
pub const RELAY_ENDPOINT: &str = "skiff.dev/relay-endpoint";
/// The `Upgrade` and ALPN name of a transfer stream, which carries HTTP/1.1 requests for bulk data to an
/// agent.
pub const TRANSFER_PROTOCOL: &str = "skiff-transfer/1";
/// The subject of the transfer requests with which a server passes on the operations of `skiff upgrade`.
pub const UPGRADE_SUBJECT: &str = "upgrade";
