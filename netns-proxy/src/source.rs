//! The meaning of a client's source address, and how the proxy keeps it on its connection to a pod.
//!
//! The proxy's socket is in the node namespace, so its packets enter the pod by its interface, like all
//! others. The socket is bound to the client's address and a free port, and has a mark by which the pod
//! network returns the pod's replies to it.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Socket, Type};

/// The mark of sockets that have a client's address.
pub const KEPT_CLIENT: u32 = 0x5c1e;

/// The addresses by which pods and their policies know an [overlapping](Origin::Overlapping) client: the IPv4
/// dummy address (RFC 7600), and one of the IPv6 discard prefix (RFC 6666). Nodes of different releases
/// exchange them.
pub const STRANGERS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)),
    IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 8)),
];

/// The meaning of the source address of a client on the host's network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The address is outside the cluster's ranges.
    Outside,
    /// The address is in the cluster's ranges, and also on a network of the host. The client is served, but
    /// not as the pod or node that has the same address.
    Overlapping,
    /// The address is in the cluster's ranges, and on no network of the host. The client is refused.
    Forged,
}

impl Origin {
    /// Returns the address by which pods and their policies know `client`; `None` if it is refused.
    pub fn known_as(self, client: SocketAddr) -> Option<SocketAddr> {
        let stranger = STRANGERS[usize::from(client.ip().to_canonical().is_ipv6())];
        match self {
            Self::Outside => Some(client),
            Self::Overlapping => Some(SocketAddr::new(stranger, client.port())),
            Self::Forged => None,
        }
    }
}

/// Returns the address of `client` if it can be the source of a packet to `backend`, and would mean the
/// client there.
pub fn usable(client: IpAddr, backend: IpAddr) -> Option<IpAddr> {
    let client = client.to_canonical();
    let is_of_a_link = matches!(client, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let means_another = client.is_loopback() || client.is_unspecified() || is_of_a_link || client == backend;
    (!means_another && client.is_ipv4() == backend.is_ipv4()).then_some(client)
}

/// Lets a socket bind to foreign addresses of the family of `address`, and receive their packets.
///
/// # Errors
/// As setsockopt(2).
pub fn set_transparent(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    if address.is_ipv4() {
        socket.set_ip_transparent_v4(true)
    } else {
        socket.set_ip_transparent_v6(true)
    }
}

/// Binds a TCP or UDP socket of the node namespace to a client's address.
pub(crate) fn bind_as(socket: &Socket, client: IpAddr) -> io::Result<()> {
    let address = SocketAddr::new(client, 0);
    set_transparent(socket, address)?;
    socket.set_mark(KEPT_CLIENT)?;
    let address = address.into();
    if socket.r#type()? == Type::STREAM {
        // The port is chosen once the destination is known, so a client has the whole range of ports for each
        // backend.
        setsockopt(socket, sockopt::IpBindAddressNoPort, &true)?;
        return socket.bind(&address);
    }
    socket.bind(&address)?;
    // Egress binds the addresses and ports that pods send to, and this socket must not be in its way. The
    // option is set after the bind, which could otherwise choose a port that is in use.
    socket.set_reuse_address(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_kept_only_where_it_means_the_client() {
        for (client, backend, kept) in [
            ("192.0.2.7", "10.42.3.2", Some("192.0.2.7")),
            ("::ffff:192.0.2.7", "10.42.3.2", Some("192.0.2.7")),
            ("2001:db8::7", "fd00:42::2", Some("2001:db8::7")),
            ("2001:db8::7", "10.42.3.2", None),
            ("10.42.3.2", "10.42.3.2", None),
            ("127.0.0.1", "10.42.3.2", None),
            ("0.0.0.0", "10.42.3.2", None),
            ("fe80::7", "fd00:42::2", None),
        ] {
            let usable = usable(client.parse().unwrap(), backend.parse().unwrap());
            assert_eq!(
                usable,
                kept.map(|kept| kept.parse().unwrap()),
                "{client} to {backend}"
            );
        }
    }
}
