//! This machine's names, addresses and ports.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use anyhow::{Context as _, Result, bail};
use nix::unistd::getuid;
use skiff_node_agent::virtual_ip;

/// Returns the source address of the route to `to`, at which peers reach this machine: never a virtual IP. Sends nothing.
pub fn address_towards(to: IpAddr) -> Option<IpAddr> {
    route_source(to).and_then(virtual_ip::own_address)
}

/// Whether an interface of this machine has `address`.
pub fn is_assigned(address: IpAddr) -> bool {
    route_source(address) == Some(address)
}

fn route_source(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        std::net::Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|a| !a.is_unspecified())
}

/// Returns the source address of the default route, or loopback on a machine without a network.
pub fn default_address() -> IpAddr {
    // 192.0.2.1 is reserved for documentation (RFC 5737); only its route is looked up.
    address_towards(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

pub fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("read the host name")?;
    Ok(name.to_string_lossy().into_owned())
}

/// Returns the name of the user.
pub fn login() -> String {
    skiff_node_agent::login(getuid()).unwrap_or_else(|| getuid().to_string())
}

/// Fails if a TCP port is taken. `option` is the flag that chooses another.
pub fn require_free_port(address: IpAddr, port: u16, option: &str) -> Result<()> {
    match std::net::TcpListener::bind((address, port)) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => bail!(
            "this machine does not have the address {address}: choose another, or drop a remembered one with --forget-flags"
        ),
        bound => bound.map(drop).with_context(|| {
            format!("port {port} is in use on {address}: stop the process that listens on it, or choose another with {option}")
        }),
    }
}
