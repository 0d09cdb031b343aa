//! The nftables features for destination NAT: verdict maps and counters.

use std::{
    collections::HashMap,
    io,
    net::{SocketAddr, SocketAddrV4},
    time::Duration,
};

use netlink_packet_core::NLM_F_CREATE;

use super::{
    AT_MOST, Changes, EQUAL, End, Family, META_L4PROTO, META_MARK, NETWORK_HEADER, NEWRULE, NEWSETELEM,
    NOT_EQUAL, REGISTER, Rule, SUBSYSTEM, TRANSPORT_HEADER, VERDICT_REGISTER, dump_request, elements,
    message, to_chain, transact,
};
use crate::netlink::{Attributes, Netlink, attribute, attributes, text};

/// The type of NAT that rewrites the destination.
const DESTINATION: u32 = 1;
const GETRULE: u16 = 7;
const DELSETELEM: u16 = 14;

/// Bits of a connection's status: `IPS_SEEN_REPLY`, `IPS_ASSURED` and `IPS_CONFIRMED`
/// (linux/netfilter/nf_conntrack_common.h).
pub(crate) const SEEN_REPLY: u32 = 1 << 1;
pub(crate) const ASSURED: u32 = 1 << 2;
pub(crate) const CONFIRMED: u32 = 1 << 3;

/// `NFT_GOTO`, which is a negative number in the kernel's headers.
const GOTO: u32 = -4_i32 as u32;

/// Consecutive four-byte registers, for concatenated keys.
pub(super) const PARTS: [u32; 3] = [8, 9, 10];

/// The registers for a client's address and port, the mark and direction of its connection, and the time,
/// which takes two.
const CLIENT: [u32; 5] = [8, 9, 10, 11, 12];

/// Set flags (a map, with timeouts, filled by rules), and the data type of verdicts.
const SET_IS_MAP: u32 = 8;
pub(super) const SET_FORGETS: u32 = 0x10;
pub(super) const SET_IS_DYNAMIC: u32 = 0x20;
const TYPE_VERDICT: u32 = 0xffff_ff00;

/// Operations of rules on set elements.
pub(super) const ADD: u32 = 0;
const DELETE: u32 = 2;

/// Nanoseconds of the kernel's clock.
const META_TIME: u32 = 30;

const CT_DIRECTION: u32 = 1;
const CT_STATUS: u32 = 2;
pub(super) const CT_MARK: u32 = 3;
const CT_AVERAGE: u32 = 16;

/// A key of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    /// Protocol number, address and port.
    Destination(u8, SocketAddrV4),
    /// The mark of a connection.
    Mark(u32),
}

/// The key types of maps, which only programs that list the maps use.
const TYPE_OF_DESTINATION: u32 = (12 << 12) | (7 << 6) | 13;
pub(super) const TYPE_OF_MARK: u32 = 19;
pub(super) const TYPE_OF_CLIENT: u32 = (7 << 6) | 13;
const TYPE_OF_TIMES: u32 = (TYPE_OF_CLIENT << 18) | (TYPE_OF_MARK << 12) | (27 << 6) | 43;

impl Key {
    /// Type and length of keys of this kind.
    fn kind(self) -> (u32, u32) {
        match self {
            Self::Destination(..) => (TYPE_OF_DESTINATION, 12),
            Self::Mark(_) => (TYPE_OF_MARK, 4),
        }
    }

    fn bytes(self) -> Vec<u8> {
        match self {
            // Each part begins a register.
            Self::Destination(protocol, to) => {
                let [high, low] = to.port().to_be_bytes();
                [&[protocol, 0, 0, 0][..], &to.ip().octets(), &[high, low, 0, 0]].concat()
            }
            Self::Mark(mark) => mark.to_ne_bytes().into(),
        }
    }
}

/// A packet's direction within its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// The direction of the first packet.
    Original = 0,
    /// The direction from the server to the client.
    Reply = 1,
}

impl Rule {
    /// Continues in the chain that `map` has for protocol, destination address and port.
    pub fn by_destination(self, map: &str) -> Self {
        let protocol = Attributes::default().number(1, PARTS[0]).number(2, META_L4PROTO);
        self.with("meta", protocol)
            .load_payload(PARTS[1], NETWORK_HEADER, Family::V4.offset(End::To), 4)
            .load_payload(PARTS[2], TRANSPORT_HEADER, 2, 2)
            .look_up(PARTS[0], map)
    }

    /// Continues in the chain that `map` has for the mark of the connection.
    pub fn by_connection_mark(self, map: &str) -> Self {
        self.load_connection(CT_MARK).look_up(REGISTER, map)
    }

    fn look_up(self, register: u32, map: &str) -> Self {
        let lookup = Attributes::default()
            .text(1, map)
            .number(2, register)
            .number(3, VERDICT_REGISTER);
        self.with("lookup", lookup)
    }

    pub(super) fn load_connection(self, key: u32) -> Self {
        self.with("ct", Attributes::default().number(1, REGISTER).number(2, key))
    }

    /// Matches the first of every `count` packets that come here.
    pub fn first_of(self, count: u32) -> Self {
        const INCREMENTAL: u32 = 0;
        let counted = Attributes::default()
            .number(1, REGISTER)
            .number(2, count)
            .number(3, INCREMENTAL);
        self.with("numgen", counted).compare(&0_u32.to_ne_bytes())
    }

    /// Matches packets beyond `packets` a second from one address, with a burst of the same size. They are
    /// counted in a dedicated set.
    pub fn more_from_source_per_second_than(self, packets: u32, set: &str) -> Self {
        const MORE: u32 = 1;
        let limit = per_second(packets).number(5, MORE);
        let each = Attributes::default().text(1, "limit").nest(2, limit);
        let counted = Attributes::default()
            .text(1, set)
            .number(3, ADD)
            .number(4, REGISTER)
            .nest(7, each);
        self.load_address(Family::V4, End::From).with("dynset", counted)
    }

    /// Loads the connection's client, which is at this end of the packet.
    fn load_client(self, end: End) -> Self {
        let port = match end {
            End::From => 0,
            End::To => 2,
        };
        self.load_payload(CLIENT[0], NETWORK_HEADER, Family::V4.offset(end), 4)
            .load_payload(CLIENT[1], TRANSPORT_HEADER, port, 2)
    }

    fn change_set(self, set: &str, operation: u32) -> Self {
        let change = Attributes::default()
            .text(1, set)
            .number(3, operation)
            .number(4, CLIENT[0]);
        self.with("dynset", change)
    }

    /// Adds client, mark, direction and time to a set.
    fn note_time(self, times: &str) -> Self {
        let [_, _, mark, direction, time] = CLIENT;
        let load = |register: u32, key: u32| Attributes::default().number(1, register).number(2, key);
        self.with("ct", load(mark, CT_MARK))
            .with("ct", load(direction, CT_DIRECTION))
            .with("meta", load(time, META_TIME))
            .change_set(times, ADD)
    }

    /// Records a client and the time of its request: see [`Changes::timing_sets`].
    pub fn note_request(self, asking: &str, times: &str) -> Self {
        self.load_client(End::From)
            .change_set(asking, ADD)
            .note_time(times)
    }

    /// Records the time of the reply to a recorded request.
    pub fn note_reply(self, asking: &str, times: &str) -> Self {
        let is_asking = Attributes::default().text(1, asking).number(2, CLIENT[0]);
        self.load_client(End::To)
            .with("lookup", is_asking)
            .change_set(asking, DELETE)
            .note_time(times)
    }

    /// Continues in another chain of the same table without returning.
    pub fn goto(self, chain: &str) -> Self {
        self.load_verdict(to_chain(GOTO, chain))
    }

    /// Counts packets and bytes: see [`counters`].
    pub fn count(self) -> Self {
        self.with("counter", Attributes::default())
    }

    /// Marks the connection.
    pub fn mark_connection(self, mark: u32) -> Self {
        self.load(REGISTER, &mark.to_ne_bytes())
            .with("ct", Attributes::default().number(2, CT_MARK).number(4, REGISTER))
    }

    /// Matches packets of connections with this mark.
    pub fn connection_marked(self, mark: u32) -> Self {
        self.load_connection(CT_MARK).compare(&mark.to_ne_bytes())
    }

    /// Matches the packet with which connection tracking begins a connection.
    pub fn first_tracked(self) -> Self {
        self.connection_status(CONFIRMED, 0)
    }

    /// Gives the packet the mark of its connection.
    pub fn mark_as_connection(self) -> Self {
        let mark = Attributes::default().number(2, META_MARK).number(3, REGISTER);
        self.load_connection(CT_MARK).with("meta", mark)
    }

    /// Translates the connection's destination to `to`.
    pub fn translate_to(self, to: SocketAddr) -> Self {
        let registers = Attributes::default()
            .number(1, DESTINATION)
            .number(2, Family::from_ip(to.ip()).number().into())
            .number(3, REGISTER)
            .number(5, super::OTHER_REGISTER);
        self.load(REGISTER, &super::octets(to.ip()))
            .load(super::OTHER_REGISTER, &to.port().to_be_bytes())
            .with("nat", registers)
    }

    /// Translates the connection's destination to the address in `range` with the same host part. The port
    /// stays.
    pub fn translate_into(self, range: ipnet::Ipv4Net) -> Self {
        let registers = Attributes::default()
            .number(1, DESTINATION)
            .number(2, Family::V4.number().into())
            .number(3, REGISTER);
        self.load_address(Family::V4, super::End::To)
            .masked_and_flipped(&range.hostmask().octets(), &range.network().octets())
            .with("nat", registers)
    }

    /// Logs the packet to this nflog group.
    pub fn log(self, group: u16) -> Self {
        self.with("log", Attributes::default().bytes(1, &group.to_be_bytes()))
    }

    /// Answers TCP with a reset.
    pub fn reset(self) -> Self {
        const TCP_RESET: u8 = 1;
        self.with(
            "reject",
            Attributes::default().number(1, 1).bytes(2, &[TCP_RESET]),
        )
    }

    /// Matches packets in this direction.
    pub fn direction(self, direction: Direction) -> Self {
        self.load_connection(CT_DIRECTION).compare(&[direction as u8])
    }

    /// Matches packets of connections whose status (`IPS_*`), masked with `mask`, equals `value`.
    pub fn connection_status(self, mask: u32, value: u32) -> Self {
        self.load_connection(CT_STATUS)
            .masked(&mask.to_ne_bytes())
            .compare(&value.to_ne_bytes())
    }

    /// Matches IPv4 packets of this length, headers included.
    pub fn length(self, bytes: u16) -> Self {
        self.load_payload(REGISTER, NETWORK_HEADER, 2, 2)
            .compare(&bytes.to_be_bytes())
    }

    /// Matches TCP packets by comparing their flags, masked with `mask`, with `value`.
    fn tcp_flags_as(self, how: u32, mask: u8, value: u8) -> Self {
        self.protocol(libc::IPPROTO_TCP as u8)
            .load_payload(REGISTER, TRANSPORT_HEADER, 13, 1)
            .masked(&[mask])
            .compare_as(how, &[value])
    }

    /// Matches TCP packets whose flags, masked with `mask`, equal `value`.
    pub fn tcp_flags(self, mask: u8, value: u8) -> Self {
        self.tcp_flags_as(EQUAL, mask, value)
    }

    /// Matches TCP packets whose flags, masked with `mask`, differ from `value`.
    pub fn other_tcp_flags(self, mask: u8, value: u8) -> Self {
        self.tcp_flags_as(NOT_EQUAL, mask, value)
    }

    /// Matches packets of connections whose replies average at most `bytes`, headers included. Needs
    /// `nf_conntrack_acct`.
    pub fn answers_average_at_most(self, bytes: u64) -> Self {
        const TO_NETWORK_ORDER: u32 = 1;
        let average = Attributes::default()
            .number(1, REGISTER)
            .number(2, CT_AVERAGE)
            .bytes(3, &[Direction::Reply as u8]);
        // Compared as bytes, so the most significant must come first.
        let turned = Attributes::default()
            .number(1, REGISTER)
            .number(2, REGISTER)
            .number(3, TO_NETWORK_ORDER)
            .number(4, 8)
            .number(5, 8);
        self.with("ct", average)
            .with("byteorder", turned)
            .compare_as(AT_MOST, &bytes.to_be_bytes())
    }

    /// Matches at most `packets` a second, with a burst of the same size.
    pub fn at_most_per_second(self, packets: u32) -> Self {
        self.with("limit", per_second(packets))
    }
}

fn per_second(packets: u32) -> Attributes {
    Attributes::default()
        .bytes(1, &u64::from(packets).to_be_bytes())
        .bytes(2, &1_u64.to_be_bytes())
        .number(3, packets)
        .number(4, 0)
}

impl Changes<'_> {
    /// Makes a map from keys of the kind of `like` to chains.
    pub fn map(self, name: &str, like: Key) -> Self {
        let data = Attributes::default().number(6, TYPE_VERDICT);
        self.create_set(name, SET_IS_MAP, like.kind(), data)
    }

    /// Makes a set in which rules count packets of addresses.
    pub fn counting_set(self, name: &str) -> Self {
        let key = (Family::V4.set_type(), Family::V4.address_bytes());
        self.create_set(name, SET_IS_DYNAMIC, key, Attributes::default())
    }

    /// Creates the sets that rules record times in: the clients that are `asking`, for five seconds, and the
    /// `times` of requests and replies, for a minute or until they are read: see [`take_spans`].
    pub fn timing_sets(self, asking: &str, times: &str) -> Self {
        let flags = SET_IS_DYNAMIC | SET_FORGETS;
        let timeout = |seconds: u64| Attributes::default().bytes(11, &(seconds * 1000).to_be_bytes());
        self.create_set(asking, flags, (TYPE_OF_CLIENT, 8), timeout(5))
            .create_set(times, flags, (TYPE_OF_TIMES, 24), timeout(60))
    }

    pub(super) fn element(self, what: &str, kind: u16, map: &str, key: Key, value: Attributes) -> Self {
        let key = Attributes::default().bytes(1, &key.bytes());
        let mut element = Attributes::default().nest(1, key);
        element.0.extend(value.0);
        let list = Attributes::default()
            .text(2, map)
            .nest(3, Attributes::default().nest(1, element));
        self.ask(what, map, kind, NLM_F_CREATE, list)
    }

    /// Maps `key` to `chain`.
    pub fn put(self, map: &str, key: Key, chain: &str) -> Self {
        let value = Attributes::default().nest(2, Attributes::default().nest(2, to_chain(GOTO, chain)));
        self.element("add to nftables map", NEWSETELEM, map, key, value)
    }

    /// Takes a key out of a map.
    pub fn take(self, map: &str, key: Key) -> Self {
        self.element(
            "delete from nftables map",
            DELSETELEM,
            map,
            key,
            Attributes::default(),
        )
    }
}

/// The values of a [`Rule::count`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Counter {
    /// The chain of its rule.
    pub chain: String,
    /// Packets.
    pub packets: u64,
    /// Their bytes, IP headers included.
    pub bytes: u64,
}

/// The counters of a table in the calling thread's namespace, or of one of its chains, those of a chain in
/// the order of its rules.
pub(crate) fn counters(table: &str, chain: Option<&str>) -> io::Result<Vec<Counter>> {
    let mut which = Attributes::default().text(1, table);
    if let Some(chain) = chain {
        which = which.text(2, chain);
    }
    let request = dump_request("list nftables rules", GETRULE, which);
    let is_rule = (SUBSYSTEM << 8) | NEWRULE;
    let mut counters = Vec::new();
    Netlink::netfilter()?.query_each(&request, |rule| {
        if rule.kind == is_rule {
            counters.extend(rule.body.get(4..).and_then(counter));
        }
    })?;
    Ok(counters)
}

fn counter(rule: &[u8]) -> Option<Counter> {
    let number = |value: &[u8]| value.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    let counted = attributes(attribute(rule, 4)?)
        .find(|(_, expression)| attribute(expression, 1) == Some(b"counter\0"))
        .and_then(|(_, expression)| attribute(expression, 2))?;
    Some(Counter {
        chain: text(rule, 2)?,
        packets: number(attribute(counted, 2)?)?,
        bytes: number(attribute(counted, 1)?)?,
    })
}

/// Removes the times that rules have recorded in the set `times` of a table of the calling thread's
/// namespace. Returns the mark of each connection, and the time from its request to its reply.
pub(crate) fn take_spans(table: &str, times: &str) -> io::Result<Vec<(u32, Duration)>> {
    let noted: Vec<_> = elements(table, times, |key, _| Timestamp::parse(key))?;
    if !noted.is_empty() {
        let set = Attributes::default().text(1, table).text(2, times);
        let emptied = message("empty nftables set", Family::V4, DELSETELEM, 0, set);
        transact(vec![emptied]).map_err(|refused| refused.source)?;
    }
    Ok(spans(noted))
}

/// An element of the set of times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timestamp {
    /// Nanoseconds.
    at: u64,
    is_answer: bool,
    client: [u8; 8],
    mark: u32,
}

impl Timestamp {
    fn parse(key: &[u8]) -> Option<Self> {
        let (client, rest) = key.split_first_chunk()?;
        let (mark, rest) = rest.split_first_chunk()?;
        let (direction, time) = rest.split_first_chunk::<4>()?;
        Some(Self {
            at: u64::from_ne_bytes(*time.first_chunk()?),
            is_answer: direction[0] == Direction::Reply as u8,
            client: *client,
            mark: u32::from_ne_bytes(*mark),
        })
    }
}

/// Pairs every reply with the last request before it.
fn spans(mut noted: Vec<Timestamp>) -> Vec<(u32, Duration)> {
    noted.sort_unstable();
    let mut questions = HashMap::new();
    let mut spans = Vec::new();
    for one in noted {
        let connection = (one.client, one.mark);
        if !one.is_answer {
            questions.insert(connection, one.at);
        } else if let Some(asked) = questions.remove(&connection) {
            spans.push((one.mark, Duration::from_nanos(one.at - asked)));
        }
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_several_parts_fill_a_register_each() {
        let key = Key::Destination(6, "10.43.0.10:443".parse().unwrap());
        assert_eq!(key.bytes(), [6, 0, 0, 0, 10, 43, 0, 10, 1, 187, 0, 0]);
        assert_eq!(key.kind().1 as usize, key.bytes().len());
        assert_eq!(Key::Mark(7).kind().1 as usize, Key::Mark(7).bytes().len());
    }

    #[test]
    fn an_answer_belongs_to_the_last_question_of_the_same_connection() {
        let noted = |client: u8, mark: u32, direction: Direction, at: u64| {
            let client = [10, 42, 3, client, 156, 64, 0, 0];
            let parts = [mark.to_ne_bytes(), [direction as u8, 0, 0, 0]].concat();
            let key = [&client[..], &parts, &at.to_ne_bytes()].concat();
            assert_eq!(Timestamp::parse(&key[..23]), None);
            Timestamp::parse(&key).unwrap()
        };
        let question = Direction::Original;
        let answer = Direction::Reply;
        let found = spans(vec![
            noted(2, 7, answer, 5_300),
            noted(2, 7, question, 1_000),
            noted(2, 7, question, 5_000),
            noted(2, 8, question, 5_200),
            noted(3, 7, answer, 6_000),
        ]);
        let time = Duration::from_nanos(300);
        assert_eq!(found, [(7, time)]);
    }

    #[test]
    fn a_counter_is_found_among_the_expressions_of_its_rule() {
        let rule = Rule::new().direction(Direction::Original).count();
        let listed = Attributes::default()
            .text(1, "t")
            .text(2, "c1")
            .nest(4, rule.attributes());
        assert_eq!(counter(&listed.0), None, "no values: as we send it");
        let values = Attributes::default()
            .bytes(1, &1234_u64.to_be_bytes())
            .bytes(2, &5_u64.to_be_bytes());
        let rule = Rule::new().direction(Direction::Original).with("counter", values);
        let listed = Attributes::default()
            .text(1, "t")
            .text(2, "c1")
            .nest(4, rule.attributes());
        let found = counter(&listed.0).unwrap();
        assert_eq!(
            (found.chain.as_str(), found.packets, found.bytes),
            ("c1", 5, 1234)
        );
    }
}
