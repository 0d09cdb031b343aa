//! The API's virtual IP on the interfaces of the calling thread's network namespace.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use ipnet::Ipv4Net;

use crate::announce::{self, InterfaceAddress, Owner};

/// The reason why this machine cannot hold a virtual IP.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An interface has the address, and no server added it.
    #[error("this machine already has that address; choose an unused one")]
    OwnAddress,
    /// No interface is in the address's subnet, so ARP cannot announce it.
    #[error("no interface of this machine is in its subnet; choose an unused address in the servers' subnet")]
    NoInterface,
    /// The address is the network or broadcast address of this subnet.
    #[error("it is the network or broadcast address of {0}")]
    NotAHost(Ipv4Net),
    /// The kernel refused a request.
    #[error("{operation}")]
    Kernel {
        /// The request.
        operation: String,
        /// The cause.
        source: io::Error,
    },
}

impl From<crate::Error> for Error {
    fn from(crate::Error { operation, source }: crate::Error) -> Self {
        Self::Kernel { operation, source }
    }
}

/// Checks that this process could announce `address`. It changes and sends nothing, and accepts a link that
/// is down.
///
/// # Errors
/// See [`Error`](enum@Error).
pub fn check(address: Ipv4Addr) -> Result<(), Error> {
    let all = announce::addresses().map_err(crate::Error::during("list this machine's addresses"))?;
    skiff_sys::net::packet_socket(choose_interface(&all, address)?, libc::ETH_P_IP as u16).map_err(
        crate::Error::during("open a packet socket, which needs CAP_NET_RAW"),
    )?;
    Ok(())
}

fn choose_interface(all: &[InterfaceAddress], address: Ipv4Addr) -> Result<u32, Error> {
    if announce::is_taken(all, address, Owner::Api) {
        return Err(Error::OwnAddress);
    }
    let nearest = announce::nearest(all, address).ok_or(Error::NoInterface)?;
    if address == nearest.net.network() || address == nearest.net.broadcast() {
        return Err(Error::NotAHost(nearest.net.trunc()));
    }
    Ok(nearest.interface)
}

/// Adds or renews `address` for `lifetime` (whole seconds, at least one), and sends gratuitous ARP.
///
/// # Errors
/// `Kernel`, also if the link is down or the host has the address for another purpose.
pub fn announce(address: Ipv4Addr, lifetime: Duration) -> Result<(), Error> {
    Ok(announce::answer(address, Owner::Api, lifetime)?)
}

/// Removes `address` if a server added it. Idempotent.
///
/// # Errors
/// `Kernel`.
pub fn withdraw(address: Ipv4Addr) -> Result<(), Error> {
    Ok(announce::withdraw(address, Owner::Api)?)
}

/// Returns `source`, unless it is a virtual IP that this machine holds: then the machine's own address in
/// that subnet.
///
/// The kernel picks the virtual IP as the source of the route to itself, and of all routes of an interface
/// that has lost its address.
///
/// # Errors
/// `AddrNotAvailable` if the machine has no such address of its own, or the kernel's error.
pub fn own_address(source: IpAddr) -> io::Result<IpAddr> {
    match source {
        IpAddr::V4(ip) if !ip.is_loopback() => {
            let own = own_among(&announce::addresses()?, ip);
            Ok(own.ok_or(io::ErrorKind::AddrNotAvailable)?.into())
        }
        _ => Ok(source),
    }
}

fn own_among(all: &[InterfaceAddress], source: Ipv4Addr) -> Option<Ipv4Addr> {
    if !all.iter().any(|known| known.is_floating(source, Owner::Api)) {
        return Some(source);
    }
    announce::nearest(all, source).map(|own| own.net.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, last)
    }

    fn host() -> [InterfaceAddress; 4] {
        let all = [
            (1, 25, None),
            (2, 25, None),
            (8, 32, Some(Owner::Pool)),
            (9, 32, Some(Owner::Api)),
        ];
        all.map(|(last, prefix, owner)| InterfaceAddress {
            interface: 2,
            net: Ipv4Net::new(ip(last), prefix).unwrap(),
            owner,
        })
    }

    #[test]
    fn only_a_free_host_address_or_that_of_a_killed_server_is_accepted() {
        let choose = |last| choose_interface(&host(), ip(last));
        assert!(matches!([9, 10].map(choose), [Ok(2), Ok(2)]));
        assert!(matches!(choose(1), Err(Error::OwnAddress)));
        assert!(matches!(choose(8), Err(Error::OwnAddress)));
        assert!(matches!(choose(0), Err(Error::NotAHost(_))));
        assert!(matches!(choose(127), Err(Error::NotAHost(_))));
        assert!(matches!(choose(200), Err(Error::NoInterface)));
    }

    #[test]
    fn the_virtual_ip_is_never_the_machines_address() {
        assert_eq!(own_among(&host(), ip(2)), Some(ip(2)));
        assert_eq!(own_among(&host(), ip(9)), Some(ip(1)));
        assert_eq!(own_among(&host()[2..], ip(9)), None);
    }
}
