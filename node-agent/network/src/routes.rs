//! The networks that the host itself uses, read from its routing tables. Pods cannot reach those that overlap
//! the cluster's ranges.

use std::{collections::HashMap, fmt, io, net::IpAddr};

use ipnet::IpNet;
use netlink_packet_route::{RouteNetlinkMessage, route::RouteMessage};

use crate::{
    DualRange, egress, link,
    netlink::{Netlink, Request, attribute, ip_address},
};

/// Size of `struct rtmsg`.
const HEADER_BYTES: usize = 12;

/// Shorter prefixes stand in for the default route, as the two /1 routes of a VPN do.
const MIN_PREFIX_LEN: u8 = 8;

/// Whether `address` is the host's own, or on a network to which it has a route. Default routes and skiff's
/// routes do not count. `netlink` is a socket of the host namespace.
pub(crate) fn is_on_host_network(netlink: &mut Netlink, address: IpAddr) -> io::Result<bool> {
    let Some(reply) = link::matching_route(netlink, address)? else {
        return Ok(false);
    };
    let route = reply.body.split_first_chunk::<HEADER_BYTES>();
    let (&[_, prefix, _, _, _, _, _, kind, ..], attributes) = route.ok_or(io::ErrorKind::InvalidData)?;
    if kind != libc::RTN_UNICAST || prefix < MIN_PREFIX_LEN {
        return Ok(kind == libc::RTN_LOCAL);
    }
    // A route with several next hops names no interface, and is never skiff's.
    let Some(index) = attribute(attributes, libc::RTA_OIF).and_then(|bytes| bytes.first_chunk()) else {
        return Ok(true);
    };
    let name = rustix::net::netdevice::index_to_name(&*netlink, u32::from_ne_bytes(*index))?;
    Ok(!egress::is_own_name(&name))
}

/// A destination, address or gateway in the host's routing tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostNetwork {
    /// Its addresses.
    pub range: IpNet,
    /// The interface that leads there, if the route names one.
    pub interface: Option<String>,
}

impl fmt::Display for HostNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.interface {
            Some(interface) => write!(f, "{} on {interface}", self.range),
            None => self.range.fmt(f),
        }
    }
}

/// The host's routes, without those that skiff has added.
#[derive(Clone, Debug, Default)]
pub struct HostRoutes {
    /// Widest first.
    pub networks: Vec<HostNetwork>,
    /// Whether there is a default route for IPv4.
    pub has_default: bool,
}

impl HostRoutes {
    /// Reads all routing tables of the calling thread's namespace. Blocks briefly; needs no privilege.
    ///
    /// # Errors
    /// Those of netlink.
    pub fn read() -> io::Result<Self> {
        let interfaces = link::list()?.into_iter();
        let names: HashMap<u32, String> = interfaces.map(|link| (link.index, link.name)).collect();
        let all = RouteNetlinkMessage::GetRoute(RouteMessage::default());
        let request = Request::dump("list routes", &all);
        let mut routes = Self::default();
        link::open()?.query_each(&request, |reply| {
            routes.add(&reply.body, &names);
        })?;
        routes.networks.sort_by_key(|network| network.range.prefix_len());
        Ok(routes)
    }

    fn add(&mut self, body: &[u8], names: &HashMap<u32, String>) -> Option<()> {
        let (&[family, prefix, _, _, _, _, _, kind, ..], attributes) =
            body.split_first_chunk::<HEADER_BYTES>()?;
        let index = attribute(attributes, libc::RTA_OIF).and_then(|bytes| bytes.try_into().ok());
        let interface = match index {
            // An interface created after the names were read may be another node's.
            Some(index) => Some(names.get(&u32::from_ne_bytes(index))?),
            None => None,
        };
        let is_ours = interface.is_some_and(|name| egress::is_own_name(name));
        let is_ip = [libc::AF_INET, libc::AF_INET6].contains(&family.into());
        if is_ours || !is_ip || ![libc::RTN_UNICAST, libc::RTN_LOCAL].contains(&kind) {
            return None;
        }
        let is_default = prefix < MIN_PREFIX_LEN;
        self.has_default |= is_default && i32::from(family) == libc::AF_INET;
        let range = if is_default {
            ip_address(attributes, libc::RTA_GATEWAY)?.into()
        } else {
            IpNet::new(ip_address(attributes, libc::RTA_DST)?, prefix).ok()?
        };
        let interface = interface.cloned();
        self.networks.push(HostNetwork { range, interface });
        Some(())
    }

    /// Returns the widest network that shares addresses with `range`.
    pub fn overlap(&self, range: IpNet) -> Option<&HostNetwork> {
        let mut networks = self.networks.iter();
        networks.find(|network| network.range.contains(&range) || range.contains(&network.range))
    }

    /// Describes how a cluster's ranges overlap these networks, with the remedy; `None` if they do not.
    pub fn describe_overlap(&self, pods: DualRange, services: DualRange) -> Option<String> {
        let clashes: Vec<String> = [("--cluster-cidr", pods), ("--service-cidr", services)]
            .into_iter()
            .flat_map(|(option, ranges)| ranges.all().map(move |range| (option, range)))
            .filter_map(|(option, range)| {
                let network = self.overlap(range)?;
                Some(format!("{option} {range} overlaps the host's network {network}"))
            })
            .collect();
        (!clashes.is_empty()).then(|| {
            format!(
                "{}: pods cannot reach the addresses that both have. Only a new cluster can have other ranges",
                clashes.join(", and ")
            )
        })
    }
}
