//! The few nftables rules we need, written over netlink: no `nft` program has to be there.
//!
//! Source of the numbers: linux/netfilter/nf_tables.h, linux/netfilter/nfnetlink.h.
//!
//! Encoding the messages here also avoids linking a GPL library.

mod ageing;
mod chains;
mod changes;
mod denials;
mod groups;
mod holding;
mod translation;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP};

pub(crate) use ageing::ages;
pub(crate) use chains::{BaseChain, base_chains, chain_names, set_names};
pub(crate) use changes::{Changes, commit_all};
pub(crate) use denials::{ICMP_PROHIBITED, TranslatedDestination, tallies};
pub(crate) use holding::{replace_owned, try_out};
pub(crate) use translation::{ASSURED, CONFIRMED, Counter, Direction, Key, SEEN_REPLY, counters, take_spans};

use crate::{
    Error,
    netlink::{Attributes, Netlink, Request, attribute, attributes},
    policy::AddressRange,
};

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NEWTABLE: u16 = 0;
const DELTABLE: u16 = 2;
const NEWCHAIN: u16 = 3;
const GETCHAIN: u16 = 4;
const NEWRULE: u16 = 6;
const NEWSET: u16 = 9;
const NEWSETELEM: u16 = 12;
const GETSETELEM: u16 = 13;

const VERDICT_REGISTER: u32 = 0;
const REGISTER: u32 = 1;
const OTHER_REGISTER: u32 = 2;

const DROP: u32 = 0;
const ACCEPT: u32 = 1;
// JUMP and RETURN are negative numbers in the kernel's headers.
const JUMP: u32 = -3_i32 as u32;
const RETURN: u32 = -5_i32 as u32;

/// Comparison operators.
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;

/// The conntrack states "established" and "related", which match replies and errors about tracked
/// connections.
const CT_STATE_OF_ANSWERS: u32 = 0b110;

/// The set flag for intervals.
const SET_OF_RANGES: u32 = 4;
/// An element that ends a range.
const RANGE_END: u32 = 1;
/// Elements in one message: the length of an attribute is 16 bits.
const ELEMENTS: usize = 512;

/// Bases of payload expressions.
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;

const META_MARK: u32 = 3;
const META_OIFNAME: u32 = 7;
const META_L4PROTO: u32 = 16;

/// The route back to a packet's sender by the interface it came in on; compared with the number of its
/// interface.
const FIB_SOURCE_AND_INTERFACE: u32 = 1 | 8;
const FIB_RESULT_INTERFACE: u32 = 1;

/// A table's address family. A chain sees packets of its own family only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Family {
    V4,
    V6,
}

/// Which of the two addresses in the IP header.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    From,
    To,
}

impl Family {
    pub fn from_ip(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// All addresses.
    pub fn everything(self) -> IpNet {
        match self {
            Self::V4 => Ipv4Net::default().into(),
            Self::V6 => Ipv6Net::default().into(),
        }
    }

    /// The loopback address.
    pub fn loopback(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::LOCALHOST.into(),
            Self::V6 => Ipv6Addr::LOCALHOST.into(),
        }
    }

    /// The wildcard address.
    pub fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Self::V6 => Ipv6Addr::UNSPECIFIED.into(),
        }
    }

    fn number(self) -> u8 {
        match self {
            Self::V4 => libc::AF_INET as u8,
            Self::V6 => libc::AF_INET6 as u8,
        }
    }

    fn address_bytes(self) -> u32 {
        match self {
            Self::V4 => 4,
            Self::V6 => 16,
        }
    }

    /// The type of a set's elements, as the `nft` program names it.
    fn set_type(self) -> u32 {
        match self {
            Self::V4 => 7,
            Self::V6 => 8,
        }
    }

    /// Where an address is in the IP header.
    fn offset(self, end: End) -> u32 {
        match (self, end) {
            (Self::V4, End::From) => 12,
            (Self::V4, End::To) => 16,
            (Self::V6, End::From) => 8,
            (Self::V6, End::To) => 24,
        }
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// A base chain's hook and priority.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hook {
    /// First of all: priority of `raw`, type `filter`.
    Raw,
    /// After connection tracking, and before [`Hook::Prerouting`].
    EarlyPrerouting,
    /// Before routing: priority of `mangle`, type `filter`.
    Prerouting,
    /// For routed packets, with the priority and type of `filter`.
    Forward,
    /// After routing: priority of `srcnat`, type `nat`.
    SourceNat,
    /// Before routing, for the first packet of a connection: priority of `dstnat`, type `nat`.
    DestinationNat,
    /// For routed packets, before [`Hook::Forward`].
    EarlyForward,
    /// Routed packets, after [`Hook::Forward`].
    LateForward,
    /// Packets for sockets of the namespace, before [`Hook::Input`].
    EarlyInput,
    /// Packets for sockets of the namespace: priority and type of `filter`.
    Input,
    /// Packets from sockets of the namespace: priority and type of `filter`.
    Output,
    /// The first packet of a connection from a socket of the namespace: after `dstnat`, type `nat`.
    LateOutputNat,
}

impl Hook {
    fn kind(self) -> &'static str {
        match self {
            Self::SourceNat | Self::DestinationNat | Self::LateOutputNat => "nat",
            _ => "filter",
        }
    }

    fn number(self) -> u32 {
        match self {
            Self::Raw | Self::EarlyPrerouting | Self::Prerouting | Self::DestinationNat => 0,
            Self::EarlyInput | Self::Input => 1,
            Self::Forward | Self::EarlyForward | Self::LateForward => 2,
            Self::Output | Self::LateOutputNat => 3,
            Self::SourceNat => 4,
        }
    }

    fn priority(self) -> i32 {
        match self {
            Self::Raw => -300,
            Self::EarlyPrerouting => -160,
            Self::Prerouting => -150,
            Self::DestinationNat => -100,
            Self::LateOutputNat => -90,
            Self::EarlyForward | Self::EarlyInput => -5,
            Self::Forward | Self::Input | Self::Output => 0,
            Self::LateForward => 5,
            Self::SourceNat => 100,
        }
    }
}

/// A rule: expressions in order, each with its name and attributes.
#[derive(Clone, Default)]
pub(crate) struct Rule(Vec<(&'static str, Attributes)>);

impl Rule {
    pub fn new() -> Self {
        Self::default()
    }

    fn with(mut self, name: &'static str, attributes: Attributes) -> Self {
        self.0.push((name, attributes));
        self
    }

    fn compare(self, value: &[u8]) -> Self {
        self.compare_as(EQUAL, value)
    }

    fn compare_as(self, how: u32, value: &[u8]) -> Self {
        let data = Attributes::default().bytes(1, value);
        self.with(
            "cmp",
            Attributes::default()
                .number(1, REGISTER)
                .number(2, how)
                .nest(3, data),
        )
    }

    /// Loads `length` bytes at `offset` of a header.
    fn load_payload(self, register: u32, base: u32, offset: u32, length: u32) -> Self {
        let load = Attributes::default()
            .number(1, register)
            .number(2, base)
            .number(3, offset)
            .number(4, length);
        self.with("payload", load)
    }

    fn load_meta(self, key: u32) -> Self {
        self.with("meta", Attributes::default().number(1, REGISTER).number(2, key))
    }

    fn load_address(self, family: Family, end: End) -> Self {
        self.load_payload(
            REGISTER,
            NETWORK_HEADER,
            family.offset(end),
            family.address_bytes(),
        )
    }

    /// Applies `mask` to the loaded value.
    fn masked(self, mask: &[u8]) -> Self {
        self.masked_and_flipped(mask, &[0; 16][..mask.len()])
    }

    /// Applies `mask` to the loaded value, and then inverts the bits of `flip`.
    fn masked_and_flipped(self, mask: &[u8], flip: &[u8]) -> Self {
        let data = |bytes: &[u8]| Attributes::default().bytes(1, bytes);
        let masked = Attributes::default()
            .number(1, REGISTER)
            .number(2, REGISTER)
            .number(3, mask.len() as u32);
        self.with("bitwise", masked.nest(4, data(mask)).nest(5, data(flip)))
    }

    /// Matches packets with an address in `range`, which is of the table's family.
    fn address(self, end: End, range: IpNet) -> Self {
        self.load_address(Family::from_ip(range.addr()), end)
            .masked(&octets(range.netmask()))
            .compare(&octets(range.network()))
    }

    /// Matches packets to `range`.
    pub fn to(self, range: impl Into<IpNet>) -> Self {
        self.address(End::To, range.into())
    }

    /// Matches packets from `range`.
    pub fn from(self, range: impl Into<IpNet>) -> Self {
        self.address(End::From, range.into())
    }

    /// Matches packets whose address at one end is in a set of the same table.
    pub fn address_in(self, family: Family, end: End, set: &str) -> Self {
        let lookup = Attributes::default().text(1, set).number(2, REGISTER);
        self.load_address(family, end).with("lookup", lookup)
    }

    /// Matches packets whose sender is not reached by the interface they came in on.
    pub fn fails_reverse_path(self) -> Self {
        let lookup = Attributes::default()
            .number(1, REGISTER)
            .number(2, FIB_RESULT_INTERFACE)
            .number(3, FIB_SOURCE_AND_INTERFACE);
        self.with("fib", lookup).compare(&0_u32.to_ne_bytes())
    }

    /// Matches packets to a port between these two, both included. Match the protocol first.
    pub fn port_between(self, first: u16, last: u16) -> Self {
        self.load_payload(REGISTER, TRANSPORT_HEADER, 2, 2)
            .compare_as(AT_LEAST, &first.to_be_bytes())
            .compare_as(AT_MOST, &last.to_be_bytes())
    }

    /// Matches packets of established or related connections.
    pub fn answers(self) -> Self {
        let state = Attributes::default().number(1, REGISTER).number(2, 0);
        self.with("ct", state)
            .masked(&CT_STATE_OF_ANSWERS.to_ne_bytes())
            .compare_as(NOT_EQUAL, &0_u32.to_ne_bytes())
    }

    /// Matches packets with this mark.
    pub fn marked(self, mark: u32) -> Self {
        self.load_meta(META_MARK).compare(&mark.to_ne_bytes())
    }

    /// Matches packets of a protocol (`libc::IPPROTO_TCP`).
    pub fn protocol(self, protocol: u8) -> Self {
        self.load_meta(META_L4PROTO).compare(&[protocol])
    }

    /// Matches messages of an ICMP protocol by their type.
    pub fn icmp(self, protocol: u8, kind: u8) -> Self {
        self.protocol(protocol)
            .load_payload(REGISTER, TRANSPORT_HEADER, 0, 1)
            .compare(&[kind])
    }

    /// Matches packets that leave by `interface`.
    pub fn out_by(self, interface: &str) -> Self {
        let mut name = [0; 16];
        let length = interface.len().min(15);
        name[..length].copy_from_slice(&interface.as_bytes()[..length]);
        self.load_meta(META_OIFNAME).compare(&name)
    }

    fn load(self, register: u32, value: &[u8]) -> Self {
        let data = Attributes::default().bytes(1, value);
        self.with(
            "immediate",
            Attributes::default().number(1, register).nest(2, data),
        )
    }

    /// Hands the packet to the socket at this address; the rule ends here if there is none.
    pub fn tproxy(self, address: IpAddr, port: u16) -> Self {
        let registers = Attributes::default()
            .number(1, Family::from_ip(address).number().into())
            .number(2, REGISTER)
            .number(3, OTHER_REGISTER);
        self.load(REGISTER, &octets(address))
            .load(OTHER_REGISTER, &port.to_be_bytes())
            .with("tproxy", registers)
    }

    fn verdict(self, code: u32) -> Self {
        self.load_verdict(Attributes::default().number(1, code))
    }

    fn load_verdict(self, verdict: Attributes) -> Self {
        let data = Attributes::default().nest(2, verdict);
        self.with(
            "immediate",
            Attributes::default().number(1, VERDICT_REGISTER).nest(2, data),
        )
    }

    /// Jumps to an earlier-created chain of the same table, which may return here.
    pub fn jump(self, chain: &str) -> Self {
        self.load_verdict(to_chain(JUMP, chain))
    }

    /// Returns to the calling chain.
    pub fn back(self) -> Self {
        self.verdict(RETURN)
    }

    /// Lets the packet pass.
    pub fn accept(self) -> Self {
        self.verdict(ACCEPT)
    }

    /// Drops the packet.
    pub fn drop(self) -> Self {
        self.verdict(DROP)
    }

    /// Gives the packet the source address of the interface it leaves by.
    pub fn masquerade(self) -> Self {
        self.with("masq", Attributes::default())
    }

    fn attributes(&self) -> Attributes {
        self.0
            .iter()
            .fold(Attributes::default(), |list, (name, attributes)| {
                let expression = Attributes::default().text(1, name).nest(2, attributes.clone());
                list.nest(1, expression)
            })
    }
}

/// Builds a verdict that continues in another chain.
fn to_chain(code: u32, chain: &str) -> Attributes {
    Attributes::default().number(1, code).text(2, chain)
}

/// A chain: at a hook, or to be jumped to.
pub(crate) struct Chain {
    pub name: String,
    pub hook: Option<Hook>,
    pub rules: Vec<Rule>,
}

impl Chain {
    /// A chain without a hook, which rules jump to.
    pub fn regular(name: &str, rules: Vec<Rule>) -> Self {
        Self {
            name: name.into(),
            hook: None,
            rules,
        }
    }

    /// A chain at a hook.
    pub fn at(hook: Hook, name: &str, rules: Vec<Rule>) -> Self {
        Self {
            name: name.into(),
            hook: Some(hook),
            rules,
        }
    }
}

/// A set of inclusive address ranges, ascending and disjoint.
pub(crate) struct Set {
    pub name: String,
    pub ranges: Vec<AddressRange>,
}

/// A table; chains come after those they jump to.
pub(crate) struct Table<'a> {
    pub name: &'a str,
    pub family: Family,
    pub sets: Vec<Set>,
    pub chains: Vec<Chain>,
}

impl<'a> Table<'a> {
    /// A table without sets.
    pub fn new(name: &'a str, family: Family, chains: Vec<Chain>) -> Self {
        Self {
            name,
            family,
            sets: Vec::new(),
            chains,
        }
    }
}

fn message(what: &str, family: Family, kind: u16, flags: u16, attributes: Attributes) -> Request {
    let header = [family.number(), 0, 0, 0];
    Request::netfilter(what, (SUBSYSTEM << 8) | kind, flags, header, &attributes)
}

/// Builds a request that lists the IPv4 objects which `filter` selects.
fn dump_request(what: &str, kind: u16, filter: Attributes) -> Request {
    message(what, Family::V4, kind, NLM_F_DUMP, filter)
}

/// Lists the elements of an IPv4 set in the calling thread's namespace. `parse` gets the key of each, and
/// all its attributes.
fn elements<T, C: FromIterator<T>>(
    table: &str,
    set: &str,
    parse: impl Fn(&[u8], &[u8]) -> Option<T>,
) -> io::Result<C> {
    let set = Attributes::default().text(1, table).text(2, set);
    let replies = Netlink::netfilter()?.query(&dump_request("list nftables set", GETSETELEM, set))?;
    let lists = replies
        .iter()
        .filter_map(|reply| attribute(reply.body.get(4..)?, 3));
    let parse = |(_, element)| parse(attribute(attribute(element, 1)?, 1)?, element);
    Ok(lists.flat_map(attributes).filter_map(parse).collect())
}

/// Runs `changes` as one transaction in the calling thread's namespace: all or nothing.
fn transact(changes: Vec<Request>) -> Result<(), Error> {
    let mut netlink = Netlink::netfilter().map_err(Error::during("open netlink for nftables"))?;
    transact_on(&mut netlink, changes)
}

fn transact_on(netlink: &mut Netlink, mut changes: Vec<Request>) -> Result<(), Error> {
    // Only the last change is acknowledged, because a few hundred acknowledgements overflow the socket's
    // buffer. Errors are sent without being requested, and arrive before that acknowledgement.
    if let Some(last) = changes.last_mut() {
        last.flags |= NLM_F_ACK;
    }
    let [high, low] = SUBSYSTEM.to_be_bytes();
    let none = Attributes::default();
    let mark = |kind| Request::netfilter("change nftables", kind, 0, [0, 0, high, low], &none);
    let mut requests = vec![mark(BATCH_BEGIN)];
    requests.extend(changes);
    requests.push(mark(BATCH_END));
    netlink.execute(&requests, |_| false)
}

fn remove_requests(name: &str, family: Family) -> [Request; 2] {
    // The table is created first, so that deleting it cannot fail.
    [("create", NEWTABLE, NLM_F_CREATE), ("remove", DELTABLE, 0)].map(|(verb, kind, flags)| {
        let table = Attributes::default().text(1, name);
        let what = format!("{verb} nftables table {name}");
        message(&what, family, kind, flags, table)
    })
}

/// Atomically replaces the tables of the same names and families in the calling thread's namespace.
pub(crate) fn replace(tables: &[Table<'_>]) -> Result<(), Error> {
    let requests = |table: &Table<'_>| fill(Changes::recreate_in(table.family, table.name), table);
    transact(tables.iter().flat_map(requests).collect())
}

/// Adds the sets and chains of `table` to the changes that create it.
fn fill(mut changes: Changes<'_>, table: &Table<'_>) -> Vec<Request> {
    for set in &table.sets {
        changes = changes.set(set);
    }
    for chain in &table.chains {
        changes = changes.chain(chain);
    }
    changes.requests
}

/// Removes the table of this name and family from the calling thread's namespace. Idempotent.
pub(crate) fn remove(name: &str, family: Family) -> Result<(), Error> {
    transact(Vec::from(remove_requests(name, family)))
}
