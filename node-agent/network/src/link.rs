//! Interfaces, addresses, routes and rules as netlink requests, and a namespace's sysctls.
//!
//! The messages are rtnetlink's; they are sent by `netlink`, many in one datagram from a thread inside the
//! namespace, because connecting a pod one answered message at a time takes several times as long.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd as _, BorrowedFd},
    time::{Duration, Instant},
};

use ipnet::IpNet;
use libc::NETLINK_ROUTE;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressHeaderFlags, AddressScope},
    link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkMessage},
    route::{RouteAttribute, RouteFlags, RouteMessage, RouteScope, RouteType},
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use rtnetlink::{AddressMessageBuilder, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};
use skiff_netns_proxy::netns::Namespace;
use tokio::sync::Semaphore;

use crate::{
    Error,
    netlink::{Netlink, Reply, Request, attribute, ip_address, text},
    nftables::Family,
};

/// Number of the loopback interface in every network namespace.
pub(crate) const LOOPBACK: u32 = 1;

/// A rtnetlink socket in the calling thread's namespace.
pub(crate) fn open() -> io::Result<Netlink> {
    Netlink::open(NETLINK_ROUTE)
}

/// Executes `requests`, ignoring objects that already exist.
pub(crate) fn ensure(requests: &[Request]) -> Result<(), Error> {
    execute_ignoring(libc::EEXIST, requests)
}

/// Executes `requests` in the calling thread's namespace. A request that fails with `errno` counts as done.
pub(crate) fn execute_ignoring(errno: i32, requests: &[Request]) -> Result<(), Error> {
    let mut netlink = open().map_err(Error::during("open netlink"))?;
    netlink.execute(requests, |error| error.raw_os_error() == Some(errno))
}

fn set_link(what: String, message: LinkMessage) -> Request {
    Request::route(what, 0, &RouteNetlinkMessage::SetLink(message))
}

/// A veth pair: `name` here and up, `peer` in the namespace behind `netns` (still down: the kernel makes that
/// end first, and an end without the other can't be up). `name` joins an interface group, by default 0.
pub(crate) fn add_veth(name: &str, group: u32, peer: &str, netns: BorrowedFd<'_>) -> Request {
    let other = LinkUnspec::new_with_name(peer)
        .setns_by_fd(netns.as_raw_fd())
        .build();
    let message = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(name)
        .append_attribute(LinkAttribute::Group(group))
        .up();
    create_veth(name, message, other)
}

/// A veth pair with both ends here, the first without address resolution: whatever is routed to it comes out
/// at the other.
pub(crate) fn add_veth_without_arp(name: &str, peer: &str) -> Request {
    let other = LinkUnspec::new_with_name(peer).build();
    let message = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(name)
        .arp(false);
    create_veth(name, message, other)
}

fn create_veth(name: &str, own: LinkMessageBuilder<LinkVeth>, mut other: LinkMessage) -> Request {
    // By default the kernel registers two queues per CPU for each end, and then removes all but the first
    // two.
    let queues = [LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)];
    other.attributes.extend(queues.clone());
    let mut message = own
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(other)]))
        .build();
    message.attributes.extend(queues);
    Request::route(
        format!("create veth pair {name}"),
        NLM_F_CREATE | NLM_F_EXCL,
        &RouteNetlinkMessage::NewLink(message),
    )
}

pub(crate) fn set_group(index: u32, group: u32) -> Request {
    let message = LinkUnspec::new_with_ifindex(index)
        .append_attribute(LinkAttribute::Group(group))
        .build();
    set_link(format!("set the group of interface {index}"), message)
}

pub(crate) fn set_mtu(index: u32, mtu: u32) -> Request {
    let message = LinkUnspec::new_with_ifindex(index).mtu(mtu).build();
    set_link(format!("set MTU {mtu} of interface {index}"), message)
}

/// The largest segment size that sockets pass to an interface. Large segments suit traffic that stays on this
/// machine, where each segment is one pass through the whole stack. Before a tunnel or a network card they
/// would be split in software. The kernel's own limit is a little higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Segments {
    Usual = 65_536,
    Large = 500_000,
}

/// Sets the size of segments that sockets of the calling thread's namespace hand to an interface. Kernels
/// before 6.3 support only one.
pub(crate) fn set_segments(index: u32, segments: Segments) {
    let message = LinkUnspec::new_with_ifindex(index)
        .append_attribute(LinkAttribute::GsoIpv4MaxSize(segments as u32))
        .build();
    let request = set_link(
        format!("let interface {index} take segments of {} bytes", segments as u32),
        message,
    );
    if let Err(error) = ensure(&[request]) {
        tracing::debug!(%error, "segments stay as they are");
    }
}

pub(crate) fn set_up(index: u32) -> Request {
    let message = LinkUnspec::new_with_ifindex(index).up().build();
    set_link(format!("set interface {index} up"), message)
}

/// Sets an interface's alias, a free-form note.
pub(crate) fn set_alias(index: u32, alias: &str) -> Request {
    let message = LinkUnspec::new_with_ifindex(index).alias(alias).build();
    set_link(format!("set alias of interface {index}"), message)
}

/// Deletes the interface `name` of the calling thread's namespace, and with it its peer. Idempotent.
pub(crate) fn delete(name: &str) -> Result<(), Error> {
    let message = LinkUnspec::new_with_name(name).build();
    let request = Request::route(
        format!("delete interface {name}"),
        0,
        &RouteNetlinkMessage::DelLink(message),
    );
    execute_ignoring(libc::ENODEV, &[request])
}

/// Deletes an interface like [`delete`], without blocking the namespace's thread. The kernel answers after
/// two RCU grace periods, some 25 ms, which concurrent deletions share.
pub(crate) async fn delete_concurrently(namespace: &Namespace, name: String) -> Result<(), Error> {
    static THREADS: Semaphore = Semaphore::const_new(16);
    let _thread = THREADS.acquire().await;
    let what = format!("delete interface {name}");
    let found = namespace.run(move || Ok((find(&name)?, open()?))).await;
    let (Some(interface), mut netlink) = found.flatten().map_err(Error::during(&what))? else {
        return Ok(());
    };
    // The request names the index, because the name may pass to a new interface meanwhile.
    let message = LinkUnspec::new_with_ifindex(interface.index).build();
    let request = Request::route(&what, 0, &RouteNetlinkMessage::DelLink(message));
    let delete = move || netlink.execute(&[request], |error| error.raw_os_error() == Some(libc::ENODEV));
    let deleted = tokio::task::spawn_blocking(delete).await;
    deleted.map_err(|error| Error::during(&what)(error.into()))?
}

/// An interface as the kernel reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub index: u32,
    pub name: String,
    /// The index of the veth peer, in the peer's namespace.
    pub peer: Option<u32>,
    /// The maximum size of a packet.
    pub mtu: Option<u32>,
    /// Ready to send.
    pub running: bool,
    /// A note made by [`set_alias`].
    pub alias: Option<String>,
    /// The interface group, as set by [`add_veth`].
    pub group: u32,
    /// The Ethernet address.
    pub hardware_address: Option<[u8; 6]>,
}

/// The interface `name` of the calling thread's namespace, if there is one.
pub(crate) fn find(name: &str) -> io::Result<Option<Interface>> {
    let mut message = LinkMessage::default();
    message.attributes = vec![LinkAttribute::IfName(name.into())];
    let request = Request::route(
        format!("find interface {name}"),
        0,
        &RouteNetlinkMessage::GetLink(message),
    );
    match interfaces(&request) {
        Ok(found) => Ok(found.into_iter().next()),
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the index of an interface that must exist in the calling thread's namespace.
pub(crate) fn index_of(name: &str) -> Result<u32, Error> {
    let found = find(name).and_then(|found| found.ok_or_else(|| io::ErrorKind::NotFound.into()));
    Ok(found
        .map_err(Error::during(&format!("find interface {name}")))?
        .index)
}

/// Waits until the interface `name` of `namespace` can send.
///
/// The kernel makes an interface ready in the background when its peer comes up. Packets sent before that are
/// dropped, and the sender retries a whole second later. Querying the interface (Linux 6.8) speeds the kernel
/// up.
pub(crate) async fn wait_until_running(namespace: &Namespace, name: &str) -> Result<(), Error> {
    const READY_TIMEOUT: Duration = Duration::from_secs(2);
    let refused = |source| Error::new(format!("wait for interface {name}"), source);
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let wanted = name.to_owned();
        let found = namespace
            .run(move || find(&wanted))
            .await
            .flatten()
            .map_err(refused)?;
        match found {
            Some(interface) if interface.running => return Ok(()),
            Some(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(1)).await,
            Some(_) => return Err(refused(io::ErrorKind::TimedOut.into())),
            None => return Err(refused(io::ErrorKind::NotFound.into())),
        }
    }
}

/// Waits, for two seconds at most, until an IPv6 address of `namespace` is local.
///
/// The kernel adds the local route in a work item, even without duplicate address detection. Until then a
/// connection to the own address leaves by the interface, and fails after three seconds.
pub(crate) async fn wait_until_local(namespace: &Namespace, address: std::net::Ipv6Addr) {
    const RTF_LOCAL: u32 = 1 << 31;
    let has_route = move || {
        let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route")?;
        let destination = format!("{:032x} 80 ", address.to_bits());
        let routes = routes.lines().filter(|route| route.starts_with(&destination));
        let mut flags =
            routes.filter_map(|route| u32::from_str_radix(route.split_whitespace().nth(8)?, 16).ok());
        io::Result::Ok(flags.any(|flags| flags & RTF_LOCAL != 0))
    };
    let deadline = Instant::now() + Duration::from_secs(2);
    while matches!(namespace.run(has_route).await, Ok(Ok(false))) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// All interfaces of the calling thread's namespace.
pub(crate) fn list() -> io::Result<Vec<Interface>> {
    let all = RouteNetlinkMessage::GetLink(LinkMessage::default());
    interfaces(&Request::dump("list interfaces", &all))
}

fn interfaces(request: &Request) -> io::Result<Vec<Interface>> {
    // The attributes follow struct ifinfomsg. Only these are parsed, because a driver may add unknown ones.
    const HEADER_BYTES: usize = 16;
    const RUNNING: u32 = 0x40;
    let replies = open()?.query(request)?;
    let parsed = replies.iter().map(|reply| {
        let number = |bytes: &[u8]| bytes.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes));
        let attributes = reply.body.get(HEADER_BYTES..)?;
        Some(Interface {
            index: number(&reply.body[4..])?,
            name: text(attributes, libc::IFLA_IFNAME)?,
            peer: attribute(attributes, libc::IFLA_LINK).and_then(number),
            mtu: attribute(attributes, libc::IFLA_MTU).and_then(number),
            running: number(&reply.body[8..])? & RUNNING != 0,
            alias: text(attributes, libc::IFLA_IFALIAS),
            group: attribute(attributes, libc::IFLA_GROUP)
                .and_then(number)
                .unwrap_or(0),
            hardware_address: attribute(attributes, libc::IFLA_ADDRESS)
                .and_then(|bytes| bytes.try_into().ok()),
        })
    });
    let parsed: Option<Vec<Interface>> = parsed.collect();
    parsed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "malformed netlink link message"))
}

pub(crate) fn add_address(index: u32, address: IpAddr, prefix: u8, scope: AddressScope) -> Request {
    let mut message = match address {
        IpAddr::V4(address) => AddressMessageBuilder::<Ipv4Addr>::new()
            .ifindex(index)
            .address(address, prefix)
            .build(),
        IpAddr::V6(address) => AddressMessageBuilder::<Ipv6Addr>::new()
            .ifindex(index)
            .address(address, prefix)
            .build(),
    };
    message.header.scope = scope;
    if address.is_ipv6() {
        // The address cannot be a duplicate, and DAD would make it unusable for a second.
        message.header.flags = AddressHeaderFlags::NoDad;
    }
    Request::route(
        format!("add address {address}/{prefix}"),
        NLM_F_CREATE | NLM_F_REPLACE,
        &RouteNetlinkMessage::NewAddress(message),
    )
}

/// A route, built up by its fields.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub to: IpNet,
    pub kind: RouteType,
    pub device: Option<u32>,
    /// Of the family of `to`, as `source` is.
    pub via: Option<IpAddr>,
    /// `via` is on the device's link, whatever other routes say.
    pub is_via_on_link: bool,
    pub source: Option<IpAddr>,
    pub metric: Option<u32>,
    pub table: u8,
}

/// The main routing table, and the kernel's own of local addresses.
pub(crate) const MAIN: u8 = 254;
pub(crate) const LOCAL: u8 = 255;

impl Route {
    /// To a range, or to a single address.
    pub fn new(to: impl Into<IpNet>) -> Self {
        Self {
            to: to.into(),
            kind: RouteType::Unicast,
            device: None,
            via: None,
            is_via_on_link: false,
            source: None,
            metric: None,
            table: MAIN,
        }
    }

    /// Adds the route, or replaces the one to the same destination with the same metric.
    pub fn request(&self) -> Request {
        self.add(NLM_F_REPLACE)
    }

    /// Adds the route unless there is one to the same destination with the same metric.
    pub fn offer(&self) -> Request {
        self.add(NLM_F_EXCL)
    }

    fn add(&self, if_there: u16) -> Request {
        Request::route(
            format!("add route to {}", self.to),
            NLM_F_CREATE | if_there,
            &RouteNetlinkMessage::NewRoute(self.message()),
        )
    }

    pub fn message(&self) -> RouteMessage {
        let scope = match (self.kind, self.via) {
            (RouteType::Local, _) => RouteScope::Host,
            (RouteType::Unicast, None) => RouteScope::Link,
            _ => RouteScope::Universe,
        };
        let mut message = RouteMessageBuilder::<IpAddr>::new_static()
            .kind(self.kind)
            .scope(scope)
            .table_id(self.table.into());
        let header = &mut message.get_mut().header;
        header.address_family = number_of(Family::from_ip(self.to.addr()));
        header.destination_prefix_length = self.to.prefix_len();
        header.flags.set(RouteFlags::OnLink, self.is_via_on_link);
        let mut addresses = Vec::new();
        if self.to.prefix_len() > 0 {
            addresses.push(RouteAttribute::Destination(self.to.network().into()));
        }
        addresses.extend(self.via.map(|via| RouteAttribute::Gateway(via.into())));
        addresses.extend(self.source.map(|from| RouteAttribute::PrefSource(from.into())));
        message.get_mut().attributes.extend(addresses);
        if let Some(device) = self.device {
            message = message.output_interface(device);
        }
        if let Some(metric) = self.metric {
            message = message.priority(metric);
        }
        message.build()
    }
}

/// Removes a route. Idempotent.
pub(crate) fn remove_route(route: &Route) -> Result<(), Error> {
    let request = Request::route(
        format!("remove route to {}", route.to),
        0,
        &RouteNetlinkMessage::DelRoute(route.message()),
    );
    execute_ignoring(libc::ESRCH, &[request])
}

/// Returns the entry of the routing tables that `address` matches; `None` if it has no route.
pub(crate) fn matching_route(netlink: &mut Netlink, address: IpAddr) -> io::Result<Option<Reply>> {
    let mut message = Route::new(address).message();
    message.header.flags = RouteFlags::FibMatch;
    let request = Request::route("find a route", 0, &RouteNetlinkMessage::GetRoute(message));
    match netlink.query(&request) {
        Err(error) if error.raw_os_error() == Some(libc::ENETUNREACH) => Ok(None),
        other => Ok(other?.pop()),
    }
}

/// Whether the calling thread's namespace has a route for `address`, other than the default one, that leads
/// to another interface than this.
pub(crate) fn leads_elsewhere(address: IpAddr, interface: u32) -> Result<bool, Error> {
    // After struct rtmsg, whose second byte is the length of the destination's prefix; RTA_OIF.
    const HEADER_BYTES: usize = 12;
    let route = open().and_then(|mut netlink| matching_route(&mut netlink, address));
    let route = route.map_err(Error::during(&format!("find the route to {address}")))?;
    Ok(route.is_some_and(|route| {
        let device = attribute(route.body.get(HEADER_BYTES..).unwrap_or_default(), 4);
        route.body[1] > 0 && device != Some(&interface.to_ne_bytes())
    }))
}

/// Returns the gateway to which the namespace of `netlink` sends packets from its address `from` to `to`;
/// `None` if there is no route, or one without a gateway. The kernel reports a missing route as an error, so
/// any failure counts as that.
pub(crate) fn next_hop(netlink: &mut Netlink, from: IpAddr, to: IpAddr) -> Option<IpAddr> {
    // The attributes follow struct rtmsg.
    const HEADER_BYTES: usize = 12;
    let mut message = Route::new(to).message();
    message.header.source_prefix_length = IpNet::from(from).prefix_len();
    message.attributes.push(RouteAttribute::Source(from.into()));
    let request = Request::route("find a route", 0, &RouteNetlinkMessage::GetRoute(message));
    let route = netlink.query(&request).ok()?.pop()?;
    ip_address(route.body.get(HEADER_BYTES..)?, libc::RTA_GATEWAY)
}

fn number_of(family: Family) -> AddressFamily {
    match family {
        Family::V4 => AddressFamily::Inet,
        Family::V6 => AddressFamily::Inet6,
    }
}

/// Packets of a family with this mark are routed by this table.
pub(crate) fn add_mark_rule(family: Family, mark: u32, table: u8, priority: u32) -> Request {
    let mut message = RuleMessage::default();
    message.header.family = number_of(family);
    message.header.table = table;
    message.header.action = RuleAction::ToTable;
    message.attributes = vec![
        RuleAttribute::FwMark(mark),
        RuleAttribute::FwMask(u32::MAX),
        RuleAttribute::Priority(priority),
    ];
    Request::route(
        format!("add rule for mark {mark}"),
        NLM_F_CREATE | NLM_F_EXCL,
        &RouteNetlinkMessage::NewRule(message),
    )
}

/// Writes a sysctl of the calling thread's network namespace; `name` with slashes, below `net/`.
pub(crate) fn sysctl(name: &str, value: &str) -> io::Result<()> {
    // The name may come from a pod's spec, and must not lead to the host's settings.
    let written = if name.split('/').any(|part| part == "..") {
        Err(io::ErrorKind::InvalidInput.into())
    } else {
        fs::write(format!("/proc/sys/net/{name}"), value)
    };
    written.map_err(|error| io::Error::new(error.kind(), format!("net/{name}={value}: {error}")))
}

/// Writes sysctls like [`sysctl`]. `operation` names them in an error.
pub(crate) fn sysctls(operation: &str, settings: &[(&str, &str)]) -> Result<(), Error> {
    let write = |&(name, value): &(&str, &str)| sysctl(name, value).map_err(Error::during(operation));
    settings.iter().try_for_each(write)
}

/// Enables IPv6 on new interfaces of the calling thread's namespace, with only the addresses that we assign:
/// none from router advertisements, and none derived from the hardware address.
pub(crate) fn use_given_ipv6() -> Result<(), Error> {
    // `addr_gen_mode` 1 is IN6_ADDR_GEN_MODE_NONE, which turns link-local addresses off.
    let settings = [
        ("ipv6/conf/default/disable_ipv6", "0"),
        ("ipv6/conf/default/accept_ra", "0"),
        ("ipv6/conf/default/autoconf", "0"),
        ("ipv6/conf/default/addr_gen_mode", "1"),
        ("ipv6/conf/default/accept_dad", "0"),
        ("ipv6/conf/default/accept_redirects", "0"),
        ("ipv6/conf/default/router_solicitations", "0"),
    ];
    sysctls("set up IPv6", &settings)
}

/// Sets a sysctl that the network works without, and only logs a failure. A kernel may lack the sysctl, as
/// one without IPv6 does.
pub(crate) fn optional_sysctl(name: &str, value: &str) {
    if let Err(error) = sysctl(name, value) {
        tracing::debug!(%error, name, "failed to set an optional sysctl");
    }
}

/// Gives the calling thread's namespace a congestion control made for short paths. A new namespace inherits
/// the host's, and bbr, made for WANs, loses a third and more on veth.
pub(crate) fn set_congestion_control() {
    const NAME: &str = "ipv4/tcp_congestion_control";
    // The setting affects only speed, so a failure to read or write it is ignored.
    let inherited = fs::read_to_string(format!("/proc/sys/net/{NAME}")).unwrap_or_default();
    if inherited.trim().starts_with("bbr") && sysctl(NAME, "cubic").is_err() {
        // Every kernel has reno.
        optional_sysctl(NAME, "reno");
    }
}
