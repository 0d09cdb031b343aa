//! Connections that the kernel tracks (ctnetlink). Source of the numbers:
//! linux/netfilter/nfnetlink_conntrack.h.

use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use skiff_netns_proxy::Frontend;

use super::table::protocol_number;
use crate::{
    kept_clients,
    netlink::{Attributes, Netlink, Reply, Request, attribute, number},
    nftables::SEEN_REPLY,
};

const SUBSYSTEM: u16 = 1;
const GET: u16 = 1;
const DELETE: u16 = 2;

const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOCOL_INFO: u16 = 4;
const MARK: u16 = 8;

/// States of TCP (linux/netfilter/nf_conntrack_tcp.h) between the first answer and the last acknowledgement.
const TCP_OPEN: std::ops::RangeInclusive<u8> = 2..=6;
const TCP_TIME_WAIT: u8 = 7;
const TCP_CLOSE: u8 = 8;

/// A connection to a service.
pub(super) struct Entry {
    /// Its mark: the number of the frontend.
    pub mark: u32,
    /// The backend that the connection was translated to.
    pub backend: SocketAddrV4,
    pub client: Ipv4Addr,
    tcp_state: Option<u8>,
    pub is_udp: bool,
    is_open: bool,
    original: Attributes,
}

fn request(what: &str, kind: u16, flags: u16, attributes: &Attributes) -> Request {
    let header = [libc::AF_INET as u8, 0, 0, 0];
    Request::netfilter(what, (SUBSYSTEM << 8) | kind, flags, header, attributes)
}

impl Entry {
    /// Whether the entry is a TCP connection that is open or being opened.
    pub fn is_alive(&self) -> bool {
        !matches!(self.tcp_state, None | Some(TCP_TIME_WAIT | TCP_CLOSE))
    }

    pub fn was_reset(&self) -> bool {
        self.tcp_state == Some(TCP_CLOSE)
    }

    fn parse(reply: &Reply) -> Option<Self> {
        let attributes = reply.body.get(4..)?;
        let mark = number(attribute(attributes, MARK)?)?;
        let reply = attribute(attributes, TUPLE_REPLY)?;
        let address: [u8; 4] = *attribute(attribute(reply, 1)?, 1)?.first_chunk()?;
        let port: [u8; 2] = *attribute(attribute(reply, 2)?, 2)?.first_chunk()?;
        let tcp_state = attribute(attributes, PROTOCOL_INFO)
            .and_then(|info| attribute(attribute(info, 1)?, 1)?.first().copied());
        let status = number(attribute(attributes, STATUS)?)?;
        Some(Self {
            mark,
            client: Ipv4Addr::from(*attribute(attribute(reply, 1)?, 2)?.first_chunk::<4>()?),
            tcp_state,
            backend: SocketAddrV4::new(Ipv4Addr::from(address), u16::from_be_bytes(port)),
            is_udp: attribute(attribute(reply, 2)?, 1)? == [libc::IPPROTO_UDP as u8],
            is_open: tcp_state.map_or(status & SEEN_REPLY != 0, |state| TCP_OPEN.contains(&state)),
            original: Attributes(attribute(attributes, TUPLE_ORIGINAL)?.into()),
        })
    }
}

/// Calls `each` with every translated connection of the calling thread's namespace.
fn each(netlink: &mut Netlink, mut each: impl FnMut(Entry)) -> io::Result<()> {
    let list = request("list conntrack entries", GET, NLM_F_DUMP, &Attributes::default());
    netlink.query_each(&list, |reply| {
        if let Some(entry) = Entry::parse(&reply).filter(|entry| entry.mark > kept_clients::MARK) {
            each(entry);
        }
    })
}

/// Returns the connections that have been answered and have not ended.
pub(super) fn open() -> io::Result<Vec<Entry>> {
    let mut open = Vec::new();
    let mut netlink = Netlink::netfilter()?;
    each(&mut netlink, |entry| {
        if entry.is_open {
            open.push(entry);
        }
    })?;
    Ok(open)
}

/// Deletes the entries that `unwanted` selects: their next packets start new connections.
pub(super) fn forget(mut unwanted: impl FnMut(&Entry) -> bool) -> io::Result<()> {
    let mut netlink = Netlink::netfilter()?;
    let mut requests = Vec::new();
    each(&mut netlink, |entry| {
        if unwanted(&entry) {
            requests.push(forget_request(entry.original));
        }
    })?;
    execute_all(&mut netlink, &requests)
}

/// Deletes the connection of a client to a frontend.
pub(super) fn forget_one(frontend: Frontend, client: SocketAddrV4) -> io::Result<()> {
    let ip = Attributes::default()
        .bytes(1, &client.ip().octets())
        .bytes(2, &frontend.address.ip().octets());
    let transport = Attributes::default()
        .bytes(1, &[protocol_number(frontend.protocol)])
        .bytes(2, &client.port().to_be_bytes())
        .bytes(3, &frontend.address.port().to_be_bytes());
    let original = Attributes::default().nest(1, ip).nest(2, transport);
    let mut netlink = Netlink::netfilter()?;
    execute_all(&mut netlink, &[forget_request(original)])
}

fn forget_request(original: Attributes) -> Request {
    let tuple = Attributes::default().nest(TUPLE_ORIGINAL, original);
    request("delete a conntrack entry", DELETE, NLM_F_ACK, &tuple)
}

/// Executes requests about connections that may have ended meanwhile.
fn execute_all(netlink: &mut Netlink, requests: &[Request]) -> io::Result<()> {
    // A netlink message holds some hundred.
    for some in requests.chunks(128) {
        netlink
            .execute(some, |error| error.raw_os_error() == Some(libc::ENOENT))
            .map_err(|refused| refused.source)?;
    }
    Ok(())
}
