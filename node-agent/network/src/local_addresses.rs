//! The addresses of this machine, that is, of the calling thread's network namespace.
//!
//! A machine listens on its local addresses. Apart from those it publishes one, which it need not have: a
//! provider's NAT may map the published address to a local one. Nothing in this module sends a packet.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
};

use ipnet::IpNet;
use netlink_packet_route::{RouteNetlinkMessage, address::AddressMessage};

use crate::{
    announce::{API_METRIC, Owner},
    egress,
    link::{self, LOOPBACK},
    netlink::{Request, attribute, ip_address},
    nftables::Family,
    virtual_ip,
};

/// An IPv4 address that only the default route leads to, because it is reserved for documentation (RFC 5737).
pub const ELSEWHERE_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// The counterpart of [`ELSEWHERE_V4`] for IPv6 (RFC 3849).
pub const ELSEWHERE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// The addresses of all interfaces at one moment.
#[derive(Debug)]
pub struct LocalAddresses(pub(crate) Vec<Entry>);

/// An address of an interface.
#[derive(Debug)]
pub(crate) struct Entry {
    pub interface: u32,
    pub net: IpNet,
    /// The user of a floating address, or `None` for one of the host's own addresses.
    pub owner: Option<Owner>,
    /// Whether the address is valid beyond its link, and the kernel does not replace it of its own accord.
    is_stable: bool,
}

impl LocalAddresses {
    /// Reads the addresses from the kernel.
    ///
    /// # Errors
    /// The netlink request failed, as when the process is out of file descriptors.
    pub fn read() -> io::Result<Self> {
        let message = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let request = Request::dump("list addresses", &message);
        let mut entries = Vec::new();
        link::open()?.query_each(&request, |reply| entries.extend(Entry::parse(&reply.body)))?;
        Ok(Self(entries))
    }

    /// Returns every address, including loopback, link-local and floating ones.
    pub fn all(&self) -> impl Iterator<Item = IpAddr> {
        self.0.iter().map(|entry| entry.net.addr())
    }

    /// Returns each address as a range. An IPv4 address of the loopback interface stands for its whole
    /// subnet, such as 127.0.0.0/8.
    pub fn ranges(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().map(|entry| {
            let has_subnet = entry.interface == LOOPBACK && entry.net.addr().is_ipv4();
            if has_subnet {
                entry.net
            } else {
                entry.net.addr().into()
            }
        })
    }

    /// Whether the machine has `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.ranges().any(|range| range.contains(&address.to_canonical()))
    }

    /// Returns the [stable](Self::stable) addresses without the floating ones, which belong to the API or to
    /// a load balancer.
    pub fn lasting(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.stable_entries().filter(|entry| entry.owner.is_none());
        own.map(|entry| entry.net.addr())
    }

    /// Returns the addresses under which other machines may know this one, in the kernel's order. That leaves
    /// out loopback and link-local addresses, IPv6 privacy addresses, and the addresses of skiff's own links
    /// to its pods.
    pub fn stable(&self) -> impl Iterator<Item = IpAddr> {
        self.stable_entries().map(|entry| entry.net.addr())
    }

    fn stable_entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().filter(|entry| {
            // An interface without a name has been deleted since the addresses were read.
            let name = || nix::net::if_::if_indextoname(entry.interface);
            entry.is_stable && name().is_ok_and(|name| !egress::is_own_name(&name.to_string_lossy()))
        })
    }

    /// Returns the IPv4 address that stands for a machine without a default route: the first on a link that
    /// has a carrier.
    fn first_connected(&self) -> io::Result<Option<IpAddr>> {
        let mut candidates = self
            .stable_entries()
            .filter(|entry| {
                entry.net.addr().is_ipv4() && entry.owner.is_none() && entry.interface != LOOPBACK
            })
            .peekable();
        if candidates.peek().is_none() {
            return Ok(None);
        }
        let links = link::list()?;
        let is_running = |index| links.iter().any(|link| link.index == index && link.running);
        let found = candidates.find(|entry| is_running(entry.interface));
        Ok(found.map(|entry| entry.net.addr()))
    }
}

impl Entry {
    /// Parses `struct ifaddrmsg` and its attributes. Source: rtnetlink(7).
    fn parse(message: &[u8]) -> Option<Self> {
        const IFA_ADDRESS: u16 = 1;
        const IFA_LOCAL: u16 = 2;
        const IFA_RT_PRIORITY: u16 = 9;
        // For IPv4 this bit marks a secondary address, which is as stable as the primary one.
        const IFA_F_TEMPORARY: u8 = 0x01;
        const IFA_F_DADFAILED: u8 = 0x08;
        const IFA_F_PERMANENT: u8 = 0x80;
        let (&[family, prefix, flags, scope, index @ ..], attributes) = message.split_first_chunk::<8>()?;
        // If both are there, IFA_ADDRESS is the other end of a point-to-point link.
        let address = ip_address(attributes, IFA_LOCAL).or_else(|| ip_address(attributes, IFA_ADDRESS))?;
        let is_stable = match (family.into(), address) {
            (libc::AF_INET, IpAddr::V4(ip)) => !ip.is_loopback() && !ip.is_link_local(),
            (libc::AF_INET6, IpAddr::V6(_)) => flags & (IFA_F_TEMPORARY | IFA_F_DADFAILED) == 0,
            _ => return None,
        };
        let is_floating = address.is_ipv4() && prefix == 32 && flags & IFA_F_PERMANENT == 0;
        let is_api = attribute(attributes, IFA_RT_PRIORITY) == Some(&API_METRIC.to_ne_bytes()[..]);
        Some(Self {
            interface: u32::from_ne_bytes(index),
            net: IpNet::new(address, prefix).ok()?,
            owner: is_floating.then_some(if is_api { Owner::Api } else { Owner::Pool }),
            is_stable: is_stable && scope < libc::RT_SCOPE_LINK,
        })
    }
}

/// Whether the machine has `address` now: see [`LocalAddresses::contains`].
///
/// # Errors
/// As [`LocalAddresses::read`].
pub fn has(address: IpAddr) -> io::Result<bool> {
    Ok(LocalAddresses::read()?.contains(address))
}

/// Whether the machine has `address` as its own, which the API's virtual IP never is, because that moves
/// between machines.
///
/// # Errors
/// As [`LocalAddresses::read`].
pub fn has_own(address: IpAddr) -> io::Result<bool> {
    let mut local = LocalAddresses::read()?;
    local.0.retain(|entry| entry.owner != Some(Owner::Api));
    Ok(local.contains(address))
}

/// Returns the source address of the route to `to`, at which peers there reach this machine. It is never the
/// API's virtual IP.
///
/// # Errors
/// `NetworkUnreachable` without a route, and `AddrNotAvailable` if the route has no source that stays on this
/// machine.
pub fn towards(to: IpAddr) -> io::Result<IpAddr> {
    // Connecting a datagram socket only looks up the route.
    let socket = UdpSocket::bind((Family::from_ip(to).unspecified(), 0))?;
    socket.connect((to, 9))?;
    match socket.local_addr()?.ip() {
        source if source.is_unspecified() => Err(io::ErrorKind::AddrNotAvailable.into()),
        source => virtual_ip::own_address(source),
    }
}

/// The IPv4 address that a machine publishes unless it is given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultAddress {
    /// The address of the default route, else that of a connected link, else loopback.
    pub ip: IpAddr,
    /// Whether the machine has a default route.
    pub is_routed: bool,
}

/// Returns the IPv4 address that this machine publishes unless it is given one.
///
/// # Errors
/// As [`LocalAddresses::read`].
pub fn default_address() -> io::Result<DefaultAddress> {
    use io::ErrorKind::{
        AddrNotAvailable, HostUnreachable, InvalidInput, NetworkUnreachable, PermissionDenied,
    };
    match towards(ELSEWHERE_V4) {
        Ok(ip) if !ip.is_loopback() => return Ok(DefaultAddress { ip, is_routed: true }),
        Ok(_) => {}
        // Routes of the types unreachable, blackhole and prohibit each have an error of their own.
        Err(error)
            if matches!(
                error.kind(),
                NetworkUnreachable | AddrNotAvailable | HostUnreachable | InvalidInput | PermissionDenied
            ) => {}
        Err(error) => return Err(error),
    }
    let connected = LocalAddresses::read()?.first_connected()?;
    Ok(DefaultAddress {
        ip: connected.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        is_routed: false,
    })
}

#[cfg(test)]
mod tests {
    use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressScope};

    use super::*;

    /// Parses the message that the kernel would send for an address. `peer` is the other end of a
    /// point-to-point link.
    fn entry(net: &str, flags: u8, scope: AddressScope, peer: Option<&str>) -> Entry {
        let net: IpNet = net.parse().unwrap();
        let mut message = AddressMessage::default();
        let family = if net.addr().is_ipv4() {
            libc::AF_INET
        } else {
            libc::AF_INET6
        };
        message.header.family = u8::try_from(family).unwrap().into();
        message.header.prefix_len = net.prefix_len();
        message.header.flags = AddressHeaderFlags::from_bits_retain(flags);
        message.header.scope = scope;
        message.header.index = 2;
        message.attributes = match peer {
            Some(peer) => vec![
                AddressAttribute::Address(peer.parse().unwrap()),
                AddressAttribute::Local(net.addr()),
            ],
            None => vec![AddressAttribute::Address(net.addr())],
        };
        Entry::parse(&Request::route("", 0, &RouteNetlinkMessage::NewAddress(message)).body).unwrap()
    }

    #[test]
    fn only_an_address_that_others_can_keep_using_is_stable() {
        use AddressScope::{Host, Link, Universe};
        for (net, flags, scope, is_stable) in [
            ("10.0.0.5/24", 0x80, Universe, true),
            ("10.0.0.6/24", 0x81, Universe, true),
            ("10.0.0.7/32", 0x00, Universe, true),
            ("2001:db8::5/64", 0x00, Universe, true),
            ("2001:db8::6/64", 0x01, Universe, false),
            ("2001:db8::7/64", 0x48, Universe, false),
            ("fe80::1/64", 0x80, Link, false),
            ("10.244.0.0/32", 0x80, Link, false),
            ("169.254.64.1/30", 0x80, Universe, false),
            ("127.0.0.1/8", 0x80, Host, false),
            ("::1/128", 0x80, Host, false),
        ] {
            assert_eq!(entry(net, flags, scope, None).is_stable, is_stable, "{net}");
        }
    }

    #[test]
    fn a_machine_has_its_loopback_subnet_but_not_its_neighbours_or_its_peer() {
        let loopback = Entry {
            interface: LOOPBACK,
            ..entry("127.0.0.1/8", 0x80, AddressScope::Host, None)
        };
        let local = LocalAddresses(vec![
            loopback,
            entry("10.0.0.5/24", 0x80, AddressScope::Universe, None),
            entry("10.8.0.2/32", 0x80, AddressScope::Universe, Some("10.8.0.1")),
        ]);
        let has = |text: &str| local.contains(text.parse().unwrap());
        assert!(
            ["127.64.0.1", "10.0.0.5", "::ffff:10.0.0.5", "10.8.0.2"]
                .into_iter()
                .all(has)
        );
        assert!(!["10.0.0.6", "10.8.0.1", "0.0.0.0"].into_iter().any(has));
    }
}
