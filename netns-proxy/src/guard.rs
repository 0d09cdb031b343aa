//! The check that keeps listeners off host ports that have another owner, even while they are unbound.

use std::{io, net::SocketAddr};

use crate::Protocol;

/// The party that wants to listen in the host namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimant<'a> {
    /// A node port, a health-check node port or a host port.
    HostPort,
    /// An external address of the service with this name.
    External(&'a str),
    /// A server of this process, through [`Proxy::host_listener`](crate::Proxy::host_listener).
    Server,
    /// A listener of the Gateway whose `namespace/name` starts this string.
    Gateway(&'a str),
}

/// A port that has another owner.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the port is reserved for {owner}")]
pub struct Reserved {
    /// The owner, in the words of an event.
    pub owner: String,
}

impl From<Reserved> for io::Error {
    fn from(error: Reserved) -> Self {
        Self::new(io::ErrorKind::AddrInUse, error)
    }
}

/// Decides which listeners are allowed in the host namespace.
pub trait PortGuard: Send + Sync + 'static {
    /// Checks one listener. An unspecified address stands for all.
    ///
    /// # Errors
    /// The listener would take another owner's port.
    fn check(&self, claimant: Claimant<'_>, protocol: Protocol, address: SocketAddr) -> Result<(), Reserved>;
}
