//! The exceptions to the rule that pods never reach the machine's loopback. They apply to egress through
//! sockets.
//!
//! | a pod connects to | the host socket connects to |
//! | --- | --- |
//! | a chosen TCP port, at an address of the machine or at [`OFFLINE_ADDRESS`] | that port on loopback |
//! | a port that the proxy has only on loopback, at an address of the machine | the proxy, unless a program listens at that address |
//! | the port of a closed cluster's kubelet endpoint, at an address of the machine | that endpoint, with the same exception |
//! | an address that a [`Forwarder`] knows | its target |

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

use skiff_netns_proxy::{Predialer, Protocol, netns::Namespace};
use tokio::sync::watch;

use crate::{
    aliases::{self, Forwarder, Target},
    local_addresses::{self, ELSEWHERE_V4},
};

/// The address that stands for the machine while it has none but loopback.
pub const OFFLINE_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 2);

/// The parts of the machine's loopback that pods reach.
#[derive(Clone, Debug, Default)]
pub struct MachineAccess {
    /// The TCP ports that the user has chosen.
    pub loopback_ports: Vec<u16>,
    /// The loopback address at which the proxy has the ports that it would otherwise have on the machine's
    /// other addresses.
    pub published_at: Option<IpAddr>,
    /// The kubelet endpoint, if it listens on loopback only because the cluster does.
    pub kubelet: Option<SocketAddr>,
    /// Whether the pods get the route and the rule for [`aliases::SUBNET`].
    pub has_aliases: bool,
    /// In the router of local nodes, the source of the targets in that network.
    pub forwarder: Option<Arc<dyn Forwarder>>,
}

impl MachineAccess {
    /// Whether pods reach anything on loopback.
    pub(super) fn is_used(&self) -> bool {
        !self.loopback_ports.is_empty() || self.published_at.is_some()
    }
}

/// The real destination of a pod's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The address that the pod has named.
    Named,
    /// The port that the pod has dialled, on loopback, in either family.
    Loopback,
    /// A listener of the proxy, or the kubelet endpoint. The client must have the named address and not a
    /// loopback one, which NetworkPolicies always admit.
    Published(SocketAddr),
    /// An address that is dialled from the node namespace.
    Inside(SocketAddr),
    /// Another address of the host's side, and the source address if the kernel is not to choose it.
    Other(SocketAddr, Option<IpAddr>),
}

/// Finds the real destinations. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Machine {
    pub access: Arc<MachineAccess>,
    pub node: Arc<Namespace>,
    pub host: Arc<Namespace>,
    pub proxy: watch::Receiver<Option<Predialer>>,
}

impl Machine {
    /// Returns where a pod's connection to `to` leads.
    ///
    /// # Errors
    /// `ConnectionRefused` for a port of [`OFFLINE_ADDRESS`] that was not chosen, and the forwarder's errors.
    pub(super) async fn destination(
        &self,
        protocol: Protocol,
        from: SocketAddr,
        to: SocketAddr,
    ) -> io::Result<Destination> {
        if let Some(forwarder) = &self.access.forwarder
            && let Some(target) = forwarder.target(protocol, from, to)?
        {
            return Ok(match target {
                Target::Inside(address) => Destination::Inside(address),
                Target::Machine(address) => Destination::Other(address, None),
                Target::Subnet(address) => Destination::Other(address, Some(self.outer_address().await?)),
            });
        }
        let is_chosen = protocol == Protocol::Tcp && self.access.loopback_ports.contains(&to.port());
        let found = if is_chosen {
            Some(Destination::Loopback)
        } else {
            self.published(protocol, to).map(Destination::Published)
        };
        match found {
            Some(Destination::Loopback) if to.ip() == OFFLINE_ADDRESS => Ok(Destination::Loopback),
            _ if to.ip() == OFFLINE_ADDRESS => Err(io::ErrorKind::ConnectionRefused.into()),
            Some(found) if self.host.run(move || local_addresses::has(to.ip())).await?? => Ok(found),
            _ => Ok(Destination::Named),
        }
    }

    /// Returns the source that the machine's programs see of pods: the address of its default route, or else
    /// its address in the network of aliases.
    async fn outer_address(&self) -> io::Result<IpAddr> {
        let address = self
            .host
            .run(|| MachineRoute::open().map(|route| route.address()))
            .await??;
        if address == OFFLINE_ADDRESS {
            return Ok(aliases::MACHINE.into());
        }
        Ok(address)
    }

    fn published(&self, protocol: Protocol, to: SocketAddr) -> Option<SocketAddr> {
        let ip = self
            .access
            .published_at
            .filter(|ip| ip.is_ipv4() == to.is_ipv4())?;
        let address = SocketAddr::new(ip, to.port());
        if protocol == Protocol::Tcp && self.access.kubelet == Some(address) {
            return Some(address);
        }
        let listens = self.proxy.borrow().as_ref()?.listens(protocol, address);
        listens.then_some(address)
    }
}

/// Looks up the machine's address for a process that has since left the machine's network namespace.
#[derive(Debug)]
pub struct MachineRoute(UdpSocket);

impl MachineRoute {
    /// Opens a socket in the calling thread's namespace. The socket has no port between two lookups.
    ///
    /// # Errors
    /// As socket(2).
    pub fn open() -> io::Result<Self> {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None)?;
        Ok(Self(socket.into()))
    }

    /// Returns the source address of the default route, or [`OFFLINE_ADDRESS`] if there is none. Sends
    /// nothing.
    pub fn address(&self) -> IpAddr {
        let source = self
            .0
            .connect((ELSEWHERE_V4, 9))
            .and_then(|()| self.0.local_addr());
        // A connected socket would keep its first source address.
        let _ = rustix::net::connect_unspec(&self.0);
        let source = source.ok().map(|source| source.ip());
        let usable = source.filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
        usable.unwrap_or(OFFLINE_ADDRESS.into())
    }
}
