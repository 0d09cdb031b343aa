//! Returns pods' replies to the proxy's sockets that have a client's address (`skiff_netns_proxy::source`).
//!
//! ```text
//! socket with the mark KEPT_CLIENT ─► output: mark the connection ─► veth ─► pod
//! socket ◄─ routing rule: deliver locally ◄─ prerouting: mark the packet as its connection ◄─ veth ◄─ reply to the client's address
//! ```
//!
//! All of this is in the node namespace. The pod sees an ordinary connection on its interface, and may filter
//! or redirect it.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use netlink_packet_route::route::RouteType;
use parking_lot::Mutex;
use skiff_netns_proxy::source::KEPT_CLIENT;
use skiff_support::absence::if_present;

use crate::{
    Error,
    link::{self, LOOPBACK, Route},
    netlink::Netlink,
    nftables::{self, Chain, Direction, Family, Hook, Rule, Table},
    pod,
};

const TABLE: &str = "skiff-clients";

/// The mark of the proxy's connections that have a client's address, and of the packets that answer them.
pub(crate) const MARK: u32 = 1;

/// The routing table that delivers every packet locally, and the priority of the rule that leads there.
const ROUTES: u8 = 102;
const RULE_PRIORITY: u32 = 100;

/// Installs the rules in the calling thread's namespace, the node's. Idempotent.
pub(crate) fn set_up(families: &[Family]) -> Result<(), Error> {
    // With this setting, which a host with a VPN passes on, the reverse path filter would follow the mark
    // too, and drop every reply.
    let unset = || -> io::Result<()> {
        for interface in fs::read_dir("/proc/sys/net/ipv4/conf")? {
            if_present(fs::write(interface?.path().join("src_valid_mark"), "0"))?;
        }
        Ok(())
    };
    unset().map_err(Error::during("turn src_valid_mark off"))?;
    let tables: Vec<_> = families.iter().copied().map(table).collect();
    nftables::replace(&tables)?;
    let requests = families.iter().flat_map(|&family| {
        let local = Route {
            kind: RouteType::Local,
            device: Some(LOOPBACK),
            table: ROUTES,
            ..Route::new(family.everything())
        };
        let rule = link::add_mark_rule(family, MARK, ROUTES, RULE_PRIORITY);
        [local.request(), rule]
    });
    link::ensure(&requests.collect::<Vec<_>>())
}

fn table(family: Family) -> Table<'static> {
    // Only a new connection is marked. An existing one with the same addresses and ports is the client's own.
    let dial = Rule::new()
        .marked(KEPT_CLIENT)
        .first_tracked()
        .mark_connection(MARK);
    let reply = Rule::new()
        .connection_marked(MARK)
        .direction(Direction::Reply)
        .mark_as_connection();
    Table::new(
        TABLE,
        family,
        vec![
            Chain::at(Hook::Output, "output", vec![dial]),
            Chain::at(Hook::EarlyPrerouting, "prerouting", vec![reply]),
        ],
    )
}

/// Returns the rule that lets these replies pass the egress rules, to which they look like packets for the
/// outside.
pub(crate) fn pass_replies() -> Rule {
    Rule::new().marked(MARK).accept()
}

/// A socket for asking a pod's routing tables.
pub(crate) struct PodRoutes(Mutex<Netlink>);

impl PodRoutes {
    /// Opens the socket in the calling thread's namespace, which it keeps alive.
    pub fn open() -> Result<Self, Error> {
        let netlink = link::open().map_err(Error::during("open netlink"))?;
        Ok(Self(Mutex::new(netlink)))
    }

    /// Whether the pod at `pod` has moved its default route, as a VPN client does, so that its replies to
    /// `client` would not come back.
    ///
    /// A route that the pod has made for certain clients does not count: it may be meant to ban them.
    pub fn diverts(&self, pod: IpAddr, client: IpAddr) -> bool {
        let family = Family::from_ip(pod);
        // These addresses are reserved for documentation, so only a default route covers them.
        let anyone: IpAddr = match family {
            Family::V4 => Ipv4Addr::new(203, 0, 113, 254).into(),
            Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1).into(),
        };
        let mut netlink = self.0.lock();
        let mut returns = |to| link::next_hop(&mut netlink, pod, to) == Some(pod::gateway(family));
        !returns(anyone) && !returns(client)
    }
}
