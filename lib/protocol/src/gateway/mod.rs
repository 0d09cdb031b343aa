//! The Gateway API as nodes see it: listeners and routes whose references a server has resolved and checked.
//!
//! A node reads [`Message`]s, one JSON value per line, from [`PATH`], and answers with a [`Report`] in an
//! annotation of its Node. Both are exchanged between different releases: add only fields that have a
//! default, and that an older node may ignore. A new access rule must be a [`Filter`], because an unknown
//! filter makes the requests of its rule fail.

mod route;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use self::route::*;

/// The path of the stream of messages. Only nodes may read it, because it contains private keys.
pub const PATH: &str = "/apis/internal.skiff.dev/v1/gatewayconfigs?watch=true";
/// Namespace and name of a headless Service that exists while any Gateway is served. Nodes watch Services
/// anyway, and open the stream when they see this one. Its ports are those of the listeners on the nodes'
/// addresses.
pub const MARKER_SERVICE: (&str, &str) = ("kube-system", "skiff-gateway");
/// Annotation of the Service that holds a Gateway's address: the generation of the Gateway that it was made
/// for.
pub const SERVICE_ANNOTATION: &str = "skiff.dev/gateway-generation";
/// The `controllerName` of the GatewayClasses that skiff serves.
pub const CONTROLLER: &str = "skiff.dev/gateway";
/// Annotation of a Node: its [`Report`], as JSON.
pub const REPORT_ANNOTATION: &str = "skiff.dev/gateway";

/// One line of the stream.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Adds or replaces the item with this key.
    Set(String, Item),
    /// Removes an item.
    Remove(String),
    /// Applies the messages so far. The first commit of a stream also removes all items that were not set. A
    /// commit is sent at least every minute.
    Commit,
}

/// A part of the configuration.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Item {
    /// A listener.
    Listener(Listener),
    /// A route.
    Route(Route),
    /// A certificate.
    Certificate {
        /// The chain, in PEM.
        chain: String,
        /// The private key, in PEM.
        key: String,
    },
    /// CA certificates, in PEM.
    Roots(String),
}

/// The address, port and transport on which listeners receive traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Socket {
    /// An address from the load balancer pool, or `None` for the nodes' own addresses.
    pub address: Option<IpAddr>,
    /// The port.
    pub port: u16,
    /// Whether the transport is UDP instead of TCP.
    pub udp: bool,
}

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// `HTTP`.
    Http,
    /// `HTTPS`.
    Https,
    /// `TLS` in mode `Terminate`.
    Terminate,
    /// `TLS` in mode `Passthrough`.
    Passthrough,
    /// `TCP`.
    Tcp,
    /// `UDP`.
    Udp,
}

impl Protocol {
    /// Whether connections start with a TLS handshake.
    pub fn is_tls(self) -> bool {
        self.terminates_tls() || self == Self::Passthrough
    }

    /// Whether the listener needs a certificate.
    pub fn terminates_tls(self) -> bool {
        matches!(self, Self::Https | Self::Terminate)
    }
}

/// A listener of a Gateway. The listeners of one socket are compatible with each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    /// The `namespace/name` of the listener's Gateway.
    pub gateway: String,
    /// The address and port to listen on.
    pub socket: Socket,
    /// The protocol that clients speak.
    pub protocol: Protocol,
    /// The host to serve: a name, a wildcard, or empty for all hosts.
    pub host: String,
    /// Keys of [`Item::Certificate`]s. A listener that needs a certificate and has none refuses its hosts, so
    /// that no other listener gets them.
    pub certificates: Vec<String>,
    /// The validation of client certificates, if the listener has any.
    pub clients: Option<Clients>,
}

/// The settings for the validation of client certificates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Clients {
    /// The key of the [`Item::Roots`] with the trusted CAs.
    pub roots: String,
    /// Whether clients without a valid certificate are accepted too.
    pub optional: bool,
}

/// The state of a node's sockets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The node's listening address, if it listens on only one of its own.
    pub address: Option<IpAddr>,
    /// The sockets that the node serves.
    pub open: Vec<Socket>,
    /// The sockets that the node could not open, each with the cause.
    pub failed: Vec<(Socket, String)>,
}
