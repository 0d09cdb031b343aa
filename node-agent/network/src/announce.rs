//! Floating addresses that this host temporarily answers for: each is added to the interface whose subnet
//! contains it, and announced to the neighbours.
//!
//! Each address has a lifetime in the kernel and expires unless renewed, whatever happens to the agent. Two
//! hosts must never answer for the same address.

use std::{fs::File, io, io::Write as _, net::Ipv4Addr, time::Duration};

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::{
    RouteNetlinkMessage,
    address::{AddressAttribute, AddressCacheInfo, AddressMessage},
};
use rtnetlink::AddressMessageBuilder;

use crate::{
    Error, PodNetwork,
    link::{self, Interface, LOOPBACK},
    local_addresses::LocalAddresses,
    netlink::Request,
    run_in,
    tunnel::offload::HEADER_BYTES as OFFLOAD_BYTES,
};

const ETHERNET_BYTES: usize = 14;
const ARP_BYTES: usize = 28;

/// The metric that marks an address as the API's virtual IP. A /32 has no prefix route, so the metric has no
/// other effect.
pub(crate) const API_METRIC: u32 = 6443;

/// The user of a floating address: the LoadBalancer pool or the API's virtual IP. Neither touches the
/// addresses of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Pool,
    Api,
}

impl PodNetwork {
    /// Whether an interface of the host is in the network that an address belongs to.
    ///
    /// # Errors
    /// `AddrInUse` if the address is one of the host's own, or an error from the kernel.
    pub async fn is_on_link(&self, address: Ipv4Addr) -> Result<bool, Error> {
        let find = move || interface_for(address, Owner::Pool).map_err(at(address));
        Ok(run_in(&self.host, find).await?.is_some())
    }

    /// Answers for an address for `lifetime` (whole seconds), and announces it to the neighbours. Calling it
    /// again renews the lifetime.
    ///
    /// # Errors
    /// As [`Self::is_on_link`], and `NetworkUnreachable` where that returns false.
    pub async fn answer_for(&self, address: Ipv4Addr, lifetime: Duration) -> Result<(), Error> {
        run_in(&self.host, move || answer(address, Owner::Pool, lifetime)).await
    }

    /// Stops answering for an address added by [`Self::answer_for`]. Idempotent.
    ///
    /// # Errors
    /// The kernel refused the request.
    pub async fn stop_answering_for(&self, address: Ipv4Addr) -> Result<(), Error> {
        run_in(&self.host, move || withdraw(address, Owner::Pool)).await
    }
}

/// Adds or renews an address in the calling thread's namespace, and announces it.
pub(crate) fn answer(address: Ipv4Addr, owner: Owner, lifetime: Duration) -> Result<(), Error> {
    let interface = interface_for(address, owner)
        .and_then(|found| found.ok_or_else(|| io::ErrorKind::NetworkUnreachable.into()))
        .map_err(at(address))?;
    link::ensure(&[add(interface.index, address, owner, lifetime)])?;
    tell_neighbours(&interface, address)
        .map_err(|source| Error::new(format!("announce {address} on {}", interface.name), source))
}

/// Removes an address if [`answer`] added it for this owner.
pub(crate) fn withdraw(address: Ipv4Addr, owner: Owner) -> Result<(), Error> {
    let own = addresses().map_err(at(address))?;
    let own = own.into_iter().filter(|own| own.is_floating(address, owner));
    for known in own {
        let request = Request::route(
            format!("remove address {address}"),
            0,
            &RouteNetlinkMessage::DelAddress(message(known.interface, address)),
        );
        link::execute_ignoring(libc::EADDRNOTAVAIL, &[request])?;
    }
    Ok(())
}

fn at(address: Ipv4Addr) -> impl Fn(io::Error) -> Error {
    move |source| Error::new(format!("find the interface for {address}"), source)
}

/// An address of an interface.
#[derive(Debug)]
pub(crate) struct InterfaceAddress {
    pub interface: u32,
    pub net: Ipv4Net,
    /// The user of a floating address, or `None` for one of the host's own addresses.
    pub owner: Option<Owner>,
}

impl InterfaceAddress {
    /// Whether it is an address we answer for, not one of the host's own.
    pub fn is_floating(&self, address: Ipv4Addr, owner: Owner) -> bool {
        self.net.addr() == address && self.owner == Some(owner)
    }
}

/// Whether the host has `address` for another purpose than that of `owner`.
pub(crate) fn is_taken(all: &[InterfaceAddress], address: Ipv4Addr, owner: Owner) -> bool {
    all.iter()
        .any(|known| known.net.addr() == address && known.owner != Some(owner))
}

/// Returns the host's address in the smallest network that contains `address`.
pub(crate) fn nearest(all: &[InterfaceAddress], address: Ipv4Addr) -> Option<&InterfaceAddress> {
    let beside = all.iter().filter(|known| {
        known.interface != LOOPBACK && known.net.prefix_len() < 31 && known.net.contains(&address)
    });
    // On a tie `min_by_key` returns the first address, which is the primary one.
    beside.min_by_key(|known| 32 - known.net.prefix_len())
}

/// The interface that has an address in the smallest network with `address`.
fn interface_for(address: Ipv4Addr, owner: Owner) -> io::Result<Option<Interface>> {
    let all = addresses()?;
    if is_taken(&all, address, owner) {
        let text = "the host has this address itself";
        return Err(io::Error::new(io::ErrorKind::AddrInUse, text));
    }
    let Some(nearest) = nearest(&all, address) else {
        return Ok(None);
    };
    let mut interfaces = link::list()?.into_iter();
    Ok(interfaces.find(|interface| interface.index == nearest.interface && interface.running))
}

/// All IPv4 addresses of the calling thread's namespace.
pub(crate) fn addresses() -> io::Result<Vec<InterfaceAddress>> {
    let of_ipv4 = LocalAddresses::read()?
        .0
        .into_iter()
        .filter_map(|entry| match entry.net {
            IpNet::V4(net) => Some(InterfaceAddress {
                interface: entry.interface,
                net,
                owner: entry.owner,
            }),
            IpNet::V6(_) => None,
        });
    Ok(of_ipv4.collect())
}

fn message(interface: u32, address: Ipv4Addr) -> AddressMessage {
    let builder = AddressMessageBuilder::<Ipv4Addr>::new();
    builder.ifindex(interface).address(address, 32).build()
}

fn add(interface: u32, address: Ipv4Addr, owner: Owner, lifetime: Duration) -> Request {
    let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
    let mut life = AddressCacheInfo::default();
    life.ifa_valid = seconds;
    life.ifa_preferred = seconds;
    let mut message = message(interface, address);
    message.attributes.push(AddressAttribute::CacheInfo(life));
    if owner == Owner::Api {
        message
            .attributes
            .push(AddressAttribute::RoutePriority(API_METRIC));
    }
    Request::route(
        format!("add address {address}"),
        NLM_F_CREATE | NLM_F_REPLACE,
        &RouteNetlinkMessage::NewAddress(message),
    )
}

/// Sends gratuitous ARP to update the neighbours' caches: as a request and as a reply, because some heed only
/// one of them (RFC 5227, 3). An interface without Ethernet needs none.
fn tell_neighbours(interface: &Interface, address: Ipv4Addr) -> io::Result<()> {
    let Some(hardware) = interface.hardware_address else {
        return Ok(());
    };
    let mut socket = File::from(skiff_sys::net::packet_socket(
        interface.index,
        libc::ETH_P_IP as u16,
    )?);
    for operation in [REQUEST, REPLY] {
        let mut frame = vec![0; OFFLOAD_BYTES];
        frame.extend(announcement(operation, hardware, address));
        socket.write_all(&frame)?;
    }
    Ok(())
}

const REQUEST: u8 = 1;
const REPLY: u8 = 2;

/// Builds a gratuitous ARP broadcast. Source: RFC 826, RFC 5227.
fn announcement(operation: u8, hardware: [u8; 6], address: Ipv4Addr) -> [u8; ETHERNET_BYTES + ARP_BYTES] {
    const BROADCAST: [u8; 6] = [0xff; 6];
    let mut frame = [0; ETHERNET_BYTES + ARP_BYTES];
    let (ethernet, arp) = frame.split_at_mut(ETHERNET_BYTES);
    ethernet[..6].copy_from_slice(&BROADCAST);
    ethernet[6..12].copy_from_slice(&hardware);
    ethernet[12..].copy_from_slice(&(libc::ETH_P_ARP as u16).to_be_bytes());
    // Ethernet, IPv4, with addresses of 6 and 4 bytes.
    arp[..8].copy_from_slice(&[0, 1, 8, 0, 6, 4, 0, operation]);
    arp[8..14].copy_from_slice(&hardware);
    arp[14..18].copy_from_slice(&address.octets());
    arp[18..24].copy_from_slice(&BROADCAST);
    arp[24..].copy_from_slice(&address.octets());
    frame
}
