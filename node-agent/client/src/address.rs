//! Finds the addresses of this host.

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
};

use anyhow::Context as _;

use crate::{Config, OwnAddressFn};

/// Returns the addresses of this host: the configured one or that on the route to the API server, and in a dual-stack cluster that
/// of the IPv6 default route.
pub(crate) fn host_ips(config: &Config, server: &http::Uri) -> anyhow::Result<Vec<IpAddr>> {
    let first = match config.node_ip {
        Some(ip) => ip,
        None => route_to(server, config.own_address)?,
    };
    let mut all = vec![first];
    if first.is_ipv4() && config.is_dual_stack {
        // This address is reserved for documentation (RFC 3849), so the lookup finds the default route.
        let elsewhere = SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 9));
        let second = source_address(elsewhere, config.own_address).ok();
        all.extend(second.filter(|ip| !ip.is_loopback() && !ip.is_unspecified()));
    }
    Ok(all)
}

/// Returns the source address of the route to the API server. For a server on this machine that is a loopback address, which
/// pods cannot use, so the default route's address is returned if there is one.
fn route_to(url: &http::Uri, own_address: OwnAddressFn) -> anyhow::Result<IpAddr> {
    let (host, port) = host_and_port(url);
    let server = (host, port)
        .to_socket_addrs()
        .with_context(|| format!("resolve {host}"))?
        .next()
        .with_context(|| format!("{host} has no address"))?;
    let own = source_address(server, own_address).with_context(|| format!("find the route to {server}"))?;
    if !own.is_loopback() {
        return Ok(own);
    }
    // Nothing is sent: connecting a datagram socket only looks up the route.
    let elsewhere = SocketAddr::from(([192, 0, 2, 1], 9));
    Ok(source_address(elsewhere, own_address)
        .ok()
        .filter(|ip| !ip.is_unspecified())
        .unwrap_or(own))
}

pub(crate) fn host_and_port(url: &http::Uri) -> (&str, u16) {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    (host, url.port_u16().unwrap_or(443))
}

fn source_address(to: SocketAddr, own_address: OwnAddressFn) -> io::Result<IpAddr> {
    let any: SocketAddr = if to.is_ipv4() {
        ([0, 0, 0, 0], 0).into()
    } else {
        (std::net::Ipv6Addr::UNSPECIFIED, 0).into()
    };
    let socket = std::net::UdpSocket::bind(any)?;
    socket.connect(to)?;
    own_address(socket.local_addr()?.ip()).ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
}
