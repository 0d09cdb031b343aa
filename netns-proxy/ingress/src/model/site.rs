//! Sites: the listeners that the proxy serves on a port besides Ingresses.

use std::net::IpAddr;

use super::Host;
use crate::{
    routing::Table,
    tls::{Certificate, ClientValidation},
};

/// The listeners on one port. A connection finds its site by its local address.
#[derive(Clone, Debug)]
pub struct Site {
    /// An address that belongs to this site alone. `None` stands for all other addresses, where the Ingress
    /// table may share the port.
    pub address: Option<IpAddr>,
    /// The port.
    pub port: u16,
    /// The listeners: all `Http`, all with TLS, or one `Tcp`. Of two with the same host, the earlier one
    /// wins.
    pub listeners: Vec<SiteListener>,
}

/// A listener of a site. It gets the traffic for the names that no more specific listener of the site
/// matches.
#[derive(Clone, Debug)]
pub struct SiteListener {
    /// Condition on the SNI and on the host of requests. A request whose two names select different listeners
    /// gets 421.
    pub host: Host,
    /// The protocol.
    pub mode: Mode,
    /// The routes. A request tries those of its exact host, then of each wildcard from the longest, then of
    /// [`Host::Any`].
    pub table: Table,
}

/// The protocol of a listener.
#[derive(Clone, Debug, PartialEq)]
pub enum Mode {
    /// HTTP without TLS.
    Http,
    /// HTTP over TLS.
    Https(Termination),
    /// A byte stream over TLS, routed by SNI.
    Terminate(Termination),
    /// TLS that the backend terminates, routed by SNI.
    Passthrough,
    /// A byte stream, sent to the route for [`Host::Any`].
    Tcp,
}

/// How a listener terminates TLS.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Termination {
    /// The certificates. The first that suits the client and its SNI is served, else the first of all. With
    /// none, handshakes fail.
    pub certificates: Vec<Certificate>,
    /// The check of client certificates.
    pub clients: Option<ClientValidation>,
}

/// The ports on which the Ingress table is served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IngressPorts {
    /// The only local address on which the Ingress table is served.
    pub address: Option<IpAddr>,
    /// The HTTP port.
    pub http: Option<u16>,
    /// The HTTPS port.
    pub https: Option<u16>,
}
