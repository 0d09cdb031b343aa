//! Finds the node's addresses: the local ones, at which pods and probes reach it, and the one that it
//! publishes.
//!
//! The published address is the configured one. It is also the first local address if the machine has it.
//! Behind a provider's NAT the machine does not, and no packet that arrives there carries it.

use std::{
    io,
    net::{IpAddr, ToSocketAddrs as _},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use anyhow::{Context as _, ensure};

use crate::Config;

/// The lookups of this machine's addresses. The pod network implements them, and this crate is built without
/// it.
#[derive(Clone, Copy, Debug)]
pub struct AddressLookups {
    /// Whether the machine has an address, other than as the API's virtual IP.
    pub has_own: fn(IpAddr) -> io::Result<bool>,
    /// Returns the source address of the route to an address.
    pub towards: fn(IpAddr) -> io::Result<IpAddr>,
    /// Returns the IPv4 address that the machine publishes by default.
    pub default_v4: fn() -> io::Result<IpAddr>,
    /// Returns the source address of the IPv6 default route.
    pub default_v6: fn() -> io::Result<IpAddr>,
}

/// Follows the local addresses of the node.
pub(crate) struct AddressFinder {
    configured: Option<IpAddr>,
    is_dual_stack: bool,
    lookups: AddressLookups,
    /// Whether the machine has had the configured address. That address then stays, so that a VPN that
    /// reconnects does not move the node.
    is_configured_local: AtomicBool,
}

impl AddressFinder {
    pub fn new(config: &Config) -> Self {
        Self {
            configured: config.node_ip,
            is_dual_stack: config.is_dual_stack,
            lookups: config.lookups,
            is_configured_local: AtomicBool::new(false),
        }
    }

    /// Returns the addresses at the agent's start. The configured address stands in until the machine has a
    /// network.
    pub fn at_start(&self, server: &http::Uri) -> anyhow::Result<Vec<IpAddr>> {
        let first = self
            .primary(server)
            .or_else(|error| self.configured.ok_or(error))?;
        Ok(self.with_ipv6(first))
    }

    /// Returns the primary address and, in a dual-stack cluster, that of the IPv6 default route.
    pub fn current(&self, server: &http::Uri) -> anyhow::Result<Vec<IpAddr>> {
        Ok(self.with_ipv6(self.primary(server)?))
    }

    fn with_ipv6(&self, first: IpAddr) -> Vec<IpAddr> {
        let mut all = vec![first];
        if first.is_ipv4() && self.is_dual_stack {
            // A host without an IPv6 route has no such address, and the lookup is repeated periodically.
            all.extend((self.lookups.default_v6)().ok().filter(|ip| !ip.is_loopback()));
        }
        all
    }

    /// Returns the configured address if it is local, and otherwise that on the route to the API server.
    fn primary(&self, server: &http::Uri) -> anyhow::Result<IpAddr> {
        let Some(configured) = self.configured else {
            return self.route_to(server);
        };
        if self.is_configured_local.load(Relaxed) || (self.lookups.has_own)(configured)? {
            self.is_configured_local.store(true, Relaxed);
            return Ok(configured);
        }
        let local = self.route_to(server)?;
        ensure!(
            !local.is_loopback() && local.is_ipv4() == configured.is_ipv4(),
            "no local address can stand for {configured}"
        );
        Ok(local)
    }

    /// Returns the source address of the route to the API server. For a server on this machine that is a
    /// loopback address, which pods cannot use, so the machine's default address is returned if it has one.
    fn route_to(&self, url: &http::Uri) -> anyhow::Result<IpAddr> {
        let (host, port) = host_and_port(url);
        let server = (host, port)
            .to_socket_addrs()
            .with_context(|| format!("resolve {host}"))?
            .next()
            .with_context(|| format!("{host} has no address"))?;
        let own =
            (self.lookups.towards)(server.ip()).with_context(|| format!("find the route to {server}"))?;
        if !own.is_loopback() {
            return Ok(own);
        }
        let default = (self.lookups.default_v4)().context("list this machine's addresses")?;
        Ok(if default.is_loopback() { own } else { default })
    }
}

pub(crate) fn host_and_port(url: &http::Uri) -> (&str, u16) {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    (host, url.port_u16().unwrap_or(443))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        /// The addresses of the simulated machine. The first has the default route.
        static MACHINE: RefCell<Vec<IpAddr>> = const { RefCell::new(Vec::new()) };
    }

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// The lookups of a machine that has only loopback, until a test gives it addresses.
    pub const LOOKUPS: AddressLookups = AddressLookups {
        has_own: |ip| Ok(ip.is_loopback() || MACHINE.with_borrow(|all| all.contains(&ip))),
        towards: |_| Ok(LOOPBACK),
        default_v4: || Ok(MACHINE.with_borrow(|all| all.first().copied().unwrap_or(LOOPBACK))),
        default_v6: || Err(io::ErrorKind::NetworkUnreachable.into()),
    };

    #[test]
    fn a_configured_address_is_local_only_once_the_machine_has_had_it() {
        let [configured, first, second] = [[203, 0, 113, 9], [10, 0, 0, 5], [10, 0, 0, 6]].map(IpAddr::from);
        let finder = AddressFinder {
            configured: Some(configured),
            is_dual_stack: true,
            lookups: LOOKUPS,
            is_configured_local: AtomicBool::new(false),
        };
        let server = http::Uri::from_static("https://127.0.0.1:6443");
        assert_eq!(finder.at_start(&server).unwrap(), [configured]);
        for (machine, expected) in [
            (vec![first], Some(first)),
            (vec![], None),
            (vec![second], Some(second)),
            (vec![second, configured], Some(configured)),
            (vec![second], Some(configured)),
        ] {
            MACHINE.set(machine);
            assert_eq!(finder.current(&server).ok(), expected.map(|ip| vec![ip]));
        }
    }
}
