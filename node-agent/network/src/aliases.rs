//! Lets pods and local nodes reach [`SUBNET`], a network whose addresses are on the machine's loopback.
//!
//! The kernel keeps a packet for a loopback address in its namespace. So each namespace gets a route for the
//! network, which gives such a packet the right source, and a rule that replaces its destination before it
//! leaves. No interface needs `route_localnet`.
//!
//! ```text
//! 127.243.X.Y ─► in a pod: 240.243.X.Y ─► in its node ─┬─ a node of the cluster: its real address
//!                                                      └─ else on to the router, which asks a Forwarder
//! ```
//!
//! The addresses are on loopback because an ordinary user can add no route. Kubernetes refuses loopback
//! addresses in endpoints, so the nodes' interfaces keep other ones.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use ipnet::Ipv4Net;
use skiff_netns_proxy::Protocol;

use crate::{
    Error, GATEWAY,
    link::{self, LOCAL, Route},
    nftables::{Chain, Changes, Hook, Rule},
    pod,
};

/// The network, as Nodes, Services and the machine know it.
pub const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 243, 0, 0), 16);
/// The address of the machine in [`SUBNET`].
pub const MACHINE: Ipv4Addr = Ipv4Addr::new(127, 243, 0, 1);
/// The network between namespaces. The range is reserved (RFC 1112), so it hides no real host.
const ROUTED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 243, 0, 0), 16);

const TABLE: &str = "skiff-aliases";

/// Returns the address in `range` that has the host part of `address`.
fn moved(address: Ipv4Addr, range: Ipv4Net) -> Ipv4Addr {
    range.network() | (address & range.hostmask())
}

/// Returns the form that an address of [`SUBNET`] has between namespaces.
pub fn routed(address: Ipv4Addr) -> Ipv4Addr {
    moved(address, ROUTED)
}

/// Returns the address that the sender of a packet has named: the inverse of [`routed`].
pub fn named(destination: Ipv4Addr) -> Ipv4Addr {
    if ROUTED.contains(&destination) {
        moved(destination, SUBNET)
    } else {
        destination
    }
}

/// The two addresses of each node of one cluster, which have the same host part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aliases {
    /// The cluster's part of [`SUBNET`], with the addresses that the Nodes publish.
    pub published: Ipv4Net,
    /// The range of the nodes' interfaces.
    pub real: Ipv4Net,
}

impl Aliases {
    /// Returns the published address of a node. Any other address stays as it is.
    pub fn to_published(self, address: IpAddr) -> IpAddr {
        translate(address, self.real, self.published)
    }

    /// Returns the real address of a node. Any other address stays as it is.
    pub fn to_real(self, address: IpAddr) -> IpAddr {
        translate(address, self.published, self.real)
    }
}

fn translate(address: IpAddr, from: Ipv4Net, to: Ipv4Net) -> IpAddr {
    match address {
        IpAddr::V4(address) if from.contains(&address) => moved(address, to).into(),
        other => other,
    }
}

/// A node whose published address leads straight to its real one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AliasedNode {
    /// The address that its Node publishes.
    pub published: Ipv4Addr,
    /// The address of its interface.
    pub real: Ipv4Addr,
    /// A TCP port of both addresses, and the port that it leads to.
    pub moved_port: Option<(u16, u16)>,
}

/// The place to which a [`Forwarder`] leads a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// An address that the router dials from its own namespace.
    Inside(SocketAddr),
    /// An address that the machine dials.
    Machine(SocketAddr),
    /// An address of [`SUBNET`] that the machine dials. The client does not get the source 127.0.0.1, which
    /// some programs trust.
    Subnet(SocketAddr),
}

/// Redirects the connections that leave a network through sockets.
pub trait Forwarder: fmt::Debug + Send + Sync {
    /// Returns where a connection leads; `None` if it leaves as any other does.
    ///
    /// # Errors
    /// The connection is to be refused.
    fn target(&self, protocol: Protocol, from: SocketAddr, to: SocketAddr) -> io::Result<Option<Target>>;
}

/// Installs the route and the rule in the calling thread's namespace, a pod's, which has the address `own`.
pub(crate) fn install_in_pod(own: Ipv4Addr) -> Result<(), Error> {
    install(own, vec![Chain::at(Hook::LateOutputNat, "output", rules(&[]))])
}

/// Like [`install_in_pod`] for a local node, which also forwards the packets of its pods.
pub(crate) fn install_in_node(own: Ipv4Addr, nodes: &[AliasedNode]) -> Result<(), Error> {
    let chains = vec![
        Chain::at(Hook::LateOutputNat, "output", rules(nodes)),
        Chain::at(Hook::DestinationNat, "prerouting", rules(nodes)),
    ];
    install(own, chains)
}

fn install(own: Ipv4Addr, chains: Vec<Chain>) -> Result<(), Error> {
    // The table is not replaced as a whole, because a deletion waits for an RCU grace period.
    let mut changes = Changes::ipv4(TABLE).table();
    for mut chain in chains {
        let rules = std::mem::take(&mut chain.rules);
        changes = changes
            .chain(&chain)
            .flush(&chain.name)
            .rules(&chain.name, &rules);
    }
    changes.commit()?;
    // The kernel's own route of 127.0.0.0/8 is in the table of local addresses, which is asked first.
    let route = Route {
        device: Some(link::index_of(pod::INTERFACE)?),
        via: Some(GATEWAY.into()),
        is_via_on_link: true,
        source: Some(own.into()),
        table: LOCAL,
        ..Route::new(SUBNET)
    };
    link::ensure(&[route.request()])
}

fn rules(nodes: &[AliasedNode]) -> Vec<Rule> {
    let to = |address: Ipv4Addr| Rule::new().to(IpAddr::V4(address));
    let mut rules = Vec::new();
    for node in nodes {
        let aliases = [node.published, routed(node.published)];
        if let Some((named, real)) = node.moved_port {
            for address in aliases.into_iter().chain([node.real]) {
                let to_port = to(address)
                    .protocol(libc::IPPROTO_TCP as u8)
                    .port_between(named, named);
                rules.push(to_port.translate_to((node.real, real).into()));
            }
        }
        rules.extend(aliases.map(|address| to(address).translate_into(node.real.into())));
    }
    rules.push(Rule::new().to(SUBNET).translate_into(ROUTED));
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_of_the_range_are_translated() {
        let aliases = Aliases {
            published: "127.243.7.0/24".parse().unwrap(),
            real: "10.243.0.0/24".parse().unwrap(),
        };
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(aliases.to_published(ip("10.243.0.102")), ip("127.243.7.102"));
        assert_eq!(aliases.to_real(ip("127.243.7.102")), ip("10.243.0.102"));
        for other in ["127.243.8.102", "127.0.0.1", "10.243.1.102", "fd00::102"].map(ip) {
            assert_eq!(
                (aliases.to_real(other), aliases.to_published(other)),
                (other, other)
            );
        }
        assert_eq!(named(routed(MACHINE)), MACHINE);
        assert_eq!(named([240, 0, 0, 1].into()), Ipv4Addr::new(240, 0, 0, 1));
    }
}
