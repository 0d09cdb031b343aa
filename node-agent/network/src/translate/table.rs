//! The table `skiff-services`: its rules, and what they have counted. Drawn in the parent's header.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
};

use ipnet::Ipv4Net;
use skiff_netns_proxy::{Frontend, Protocol, RoundRobin};

use crate::{
    Error, kept_clients, link,
    nftables::{self, ASSURED, CONFIRMED, Chain, Changes, Direction, Family, Hook, Key, Rule, SEEN_REPLY},
    tunnel::offload::{ACK, FIN, RST, SYN},
};

/// Name of the nftables table in the node namespace.
pub(super) const TABLE: &str = "skiff-services";

/// The map from protocol, address and port to a round robin, and the one from connections to their counts.
const FRONTENDS: &str = "fronts";
const CONNECTIONS: &str = "connections";

/// The sets for connect times: the timed clients, and the times of their requests and replies.
const ASKING: &str = "asking";
pub(super) const TIMES: &str = "times";
/// The number of connections per port and second whose connect time is sampled.
const TIMED: u32 = 20;

/// The nflog groups. The namespace is ours, so any numbers will do.
pub(super) mod group {
    /// Refusals that the client does not get.
    pub const SWALLOWED: u16 = 1;
    /// Refusals that it gets.
    pub const REFUSED: u16 = 2;
    /// Retransmitted SYNs.
    pub const SILENT: u16 = 3;
    /// Resets after the handshake.
    pub const RESETS: u16 = 4;

    pub const ALL: [u16; 4] = [SWALLOWED, REFUSED, SILENT, RESETS];
}

/// A placeholder address, for key types and the trial frontend.
const NOWHERE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);

/// Average bytes of answers without any data: a handshake's 60, a reset's 40 or 52, acknowledgements of 52
/// between.
const NO_DATA: u64 = 56;

/// Bytes of headers that the kernel counts and the proxy does not: of IP and TCP with timestamps, or UDP.
pub(super) const TCP_HEADERS: u16 = 52;
pub(super) const UDP_HEADERS: u16 = 28;

/// The limit on new UDP flows per second from one client to one frontend, so that a flood from a pod leaves
/// room for others. A flow that is answered once, like a DNS query, stays for 30 s, so these take 60 000 of
/// the 262 144 conntrack entries. The limit is on the rate because, to count flows, the kernel would walk all
/// of a client's flows for each new one.
const MAX_NEW_FLOWS: u32 = 2000;

/// The limit on resets examined per second, each of which costs a query to the kernel.
const MAX_RESETS: u32 = 20;

/// Returns the number of a frontend, which is its FNV-1a hash. It must be the same in every run, since
/// connections outlive the agent.
pub(super) fn number(frontend: Frontend) -> u32 {
    let protocol = protocol_number(frontend.protocol);
    let port = frontend.address.port().to_be_bytes();
    let bytes = [&frontend.address.ip().octets()[..], &port, &[protocol]].concat();
    // The lower marks are those of connections that are not translated.
    crate::stable_hash(&bytes).max(kept_clients::MARK + 1)
}

pub(crate) fn protocol_number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => libc::IPPROTO_TCP as u8,
        Protocol::Udp => libc::IPPROTO_UDP as u8,
    }
}

/// Each of `all` that is not among `those`, once.
pub(super) fn without(all: &[SocketAddrV4], those: &[SocketAddrV4]) -> Vec<SocketAddrV4> {
    let [all, those] = [all, those].map(|list| BTreeSet::from_iter(list.iter().copied()));
    all.difference(&those).copied().collect()
}

fn round_robin_chain(number: u32) -> String {
    format!("turns-{number:08x}")
}

fn backend_chain(number: u32, backend: SocketAddrV4) -> String {
    format!("to-{number:08x}-{backend}")
}

fn flow_set(number: u32) -> String {
    format!("flows-{number:08x}")
}

fn flood_chain(number: u32) -> String {
    format!("flood-{number:08x}")
}

fn first_chain(number: u32) -> String {
    format!("first-{number:08x}")
}

fn count_chain(number: u32) -> String {
    format!("count-{number:08x}")
}

/// Creates the table without any frontend, and tunes connection tracking.
pub(crate) fn set_up(pods: Ipv4Net) -> Result<(), Error> {
    let made = make_table(pods)
        .and_then(|()| try_out())
        // The sysctls exist only once connection tracking is loaded.
        .and_then(|()| tune_tracking());
    if made.is_err() {
        // A partial table would be worse than none. The error of the set-up is the one to report.
        let _ = nftables::remove(TABLE, Family::V4);
    }
    made
}

fn make_table(pods: Ipv4Net) -> Result<(), Error> {
    Changes::recreate(TABLE)
        .map(FRONTENDS, Key::Destination(0, NOWHERE))
        .map(CONNECTIONS, Key::Mark(0))
        .timing_sets(ASKING, TIMES)
        .chain(&Chain::at(
            Hook::DestinationNat,
            "prerouting",
            vec![
                // A packet that is not a SYN belongs to a proxied connection, and must not be translated.
                Rule::new().other_tcp_flags(SYN | ACK | RST | FIN, SYN).accept(),
                Rule::new().from(pods.trunc()).by_destination(FRONTENDS),
            ],
        ))
        .chain(&Chain::at(
            Hook::EarlyForward,
            "forward",
            vec![
                // Nothing but headers, which are not counted: more than half of the packets of a short
                // connection.
                Rule::new().length(TCP_HEADERS).tcp_flags(SYN | RST, 0).accept(),
                Rule::new().by_connection_mark(CONNECTIONS),
            ],
        ))
        .commit()
}

/// Adds and removes a dummy frontend, to check that the kernel supports frontends and the policies about
/// them.
fn try_out() -> Result<(), Error> {
    let round_robin = RoundRobin {
        backends: vec![NOWHERE],
        others: 1,
        is_alone: false,
    };
    let none = RoundRobin::default();
    let refused = Chain::regular(
        "refused",
        vec![Rule::new().protocol(libc::IPPROTO_TCP as u8).reset()],
    );
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let frontend = Frontend {
            protocol,
            address: NOWHERE,
        };
        let number = number(frontend);
        add_change(Changes::ipv4(TABLE), number, frontend, &none, &round_robin)
            .chain(&refused)
            .commit()?;
        add_change(Changes::ipv4(TABLE), number, frontend, &round_robin, &none)
            .remove_chain(&refused.name)
            .commit()?;
    }
    Ok(())
}

fn tune_tracking() -> Result<(), Error> {
    let settings = [
        ("netfilter/nf_conntrack_acct", "1"),
        // A packet that looks odd to connection tracking would not be translated, and reset the connection.
        ("netfilter/nf_conntrack_tcp_be_liberal", "1"),
        // Entries of ended connections are for stragglers only, and there is room for 262 144 of all kinds.
        ("netfilter/nf_conntrack_tcp_timeout_time_wait", "10"),
    ];
    link::sysctls("set up connection tracking", &settings)
}

/// Returns the rules that inspect the first packets of connections. The only backend's refusal reaches the
/// client.
fn first_packets(is_alone: bool) -> Vec<Rule> {
    let refusal = Rule::new()
        .tcp_flags(RST, RST)
        .direction(Direction::Reply)
        .mark_as_connection();
    let silence = Rule::new()
        .tcp_flags(SYN | ACK, SYN)
        .connection_status(CONFIRMED | SEEN_REPLY, CONFIRMED)
        .mark_as_connection();
    let question = Rule::new()
        .tcp_flags(SYN | ACK, SYN)
        .at_most_per_second(TIMED)
        .note_request(ASKING, TIMES);
    let answer = Rule::new()
        .tcp_flags(SYN | ACK, SYN | ACK)
        .note_reply(ASKING, TIMES);
    let mut rules = if is_alone {
        vec![refusal.log(group::REFUSED)]
    } else {
        vec![refusal.log(group::SWALLOWED).drop(), silence.log(group::SILENT)]
    };
    rules.extend([question, answer]);
    rules
}

/// Adds the changes that take a frontend from `before` to `after`.
pub(super) fn add_change(
    mut changes: Changes<'static>,
    number: u32,
    frontend: Frontend,
    before: &RoundRobin,
    after: &RoundRobin,
) -> Changes<'static> {
    let [round_robin, first, counts] = [
        round_robin_chain(number),
        first_chain(number),
        count_chain(number),
    ];
    let protocol = protocol_number(frontend.protocol);
    let destination = Key::Destination(protocol, frontend.address);
    for backend in without(&after.backends, &before.backends) {
        changes = changes.chain(&to_backend(number, protocol, backend));
    }
    let limit = (frontend.protocol == Protocol::Udp).then(|| (flow_set(number), flood_chain(number)));
    let slot_rules = || round_robin_rules(number, after, limit.as_ref());
    match (before.backends.is_empty(), after.backends.is_empty()) {
        (true, true) => return changes,
        (true, false) => {
            if let Some((flows, flood)) = &limit {
                let lost = vec![Rule::new().count().drop()];
                changes = changes.counting_set(flows).chain(&Chain::regular(flood, lost));
            }
            changes = changes
                .chain(&Chain::regular(&round_robin, slot_rules()))
                .chain(&Chain::regular(&first, first_packets(after.is_alone)))
                .chain(&Chain::regular(&counts, counted(number)))
                .put(CONNECTIONS, Key::Mark(number), &counts)
                .put(FRONTENDS, destination, &round_robin);
        }
        (false, false) => {
            changes = changes.flush(&round_robin).rules(&round_robin, &slot_rules());
            if before.is_alone != after.is_alone {
                changes = changes
                    .flush(&first)
                    .rules(&first, &first_packets(after.is_alone));
            }
        }
        (false, true) => {
            changes = changes
                .take(FRONTENDS, destination)
                .take(CONNECTIONS, Key::Mark(number))
                .remove_chain(&round_robin)
                .remove_chain(&counts)
                .remove_chain(&first);
            if let Some((flows, flood)) = &limit {
                changes = changes.remove_chain(flood).remove_set(flows);
            }
        }
    }
    for backend in without(&before.backends, &after.backends) {
        changes = changes.remove_chain(&backend_chain(number, backend));
    }
    changes
}

/// Returns the rules that give every backend its slot. The remaining slots stay untranslated. `limit` names
/// the set that counts a client's new flows, and the chain for flows over the limit.
fn round_robin_rules(number: u32, round_robin: &RoundRobin, limit: Option<&(String, String)>) -> Vec<Rule> {
    let all = round_robin.others + round_robin.backends.len() as u32;
    let slot = |(before, backend): (u32, &SocketAddrV4)| {
        let rule = match all - before {
            1 => Rule::new(),
            left => Rule::new().first_of(left),
        };
        rule.goto(&backend_chain(number, *backend))
    };
    let too_many = limit.map(|(flows, flood)| {
        Rule::new()
            .more_from_source_per_second_than(MAX_NEW_FLOWS, flows)
            .goto(flood)
    });
    let each = (0..).zip(&round_robin.backends).map(slot);
    too_many.into_iter().chain(each).collect()
}

fn to_backend(number: u32, protocol: u8, backend: SocketAddrV4) -> Chain {
    Chain::regular(
        &backend_chain(number, backend),
        vec![
            // A pod's answers to itself would not pass through here to be translated back.
            Rule::new().from(IpAddr::V4(*backend.ip())).accept(),
            Rule::new()
                .protocol(protocol)
                .count()
                .mark_connection(number)
                .translate_to(backend.into()),
        ],
    )
}

fn counted(number: u32) -> Vec<Rule> {
    vec![
        Rule::new()
            .connection_status(ASSURED, 0)
            .jump(&first_chain(number)),
        // This rule logs a UDP backend's "port unreachable". It matches replies only, because a client that
        // has left sends the same error about itself.
        Rule::new()
            .direction(Direction::Reply)
            .protocol(libc::IPPROTO_ICMP as u8)
            .mark_as_connection()
            .log(group::REFUSED),
        Rule::new().direction(Direction::Original).count().back(),
        Rule::new().count(),
        Rule::new()
            .tcp_flags(RST, RST)
            .answers_average_at_most(NO_DATA)
            .at_most_per_second(MAX_RESETS)
            .mark_as_connection()
            .log(group::RESETS),
    ]
}

/// Connections that a backend was given for a frontend so far, in the calling thread's namespace. Reads no
/// more than that: on a large node all rules are megabytes.
pub(super) fn given(number: u32, backend: SocketAddrV4) -> io::Result<u64> {
    let counters = nftables::counters(TABLE, Some(&backend_chain(number, backend)))?;
    Ok(first_count(&counters))
}

fn first_count(counters: &[nftables::Counter]) -> u64 {
    counters.first().map_or(0, |counter| counter.packets)
}

/// The rules' counters, by chain name.
pub(super) struct ChainCounters(HashMap<String, Vec<nftables::Counter>>);

impl ChainCounters {
    /// Reads the counters in the calling thread's namespace.
    pub fn read() -> io::Result<Self> {
        let mut chains: HashMap<String, Vec<_>> = HashMap::new();
        for counter in nftables::counters(TABLE, None)? {
            chains.entry(counter.chain.clone()).or_default().push(counter);
        }
        Ok(Self(chains))
    }

    /// Whether the table has no service.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn in_chain(&self, chain: &str) -> &[nftables::Counter] {
        self.0.get(chain).map_or(&[], Vec::as_slice)
    }

    /// Connections that a backend was given for a frontend.
    pub fn connections(&self, number: u32, backend: SocketAddrV4) -> u64 {
        first_count(self.in_chain(&backend_chain(number, backend)))
    }

    /// First datagrams that were lost because their client began too many flows.
    pub fn lost(&self, number: u32) -> u64 {
        first_count(self.in_chain(&flood_chain(number)))
    }

    /// Returns the payload bytes sent to a frontend's backends, and those received from them.
    pub fn data(&self, number: u32, headers: u16) -> [u64; 2] {
        let data =
            |counter: &nftables::Counter| counter.bytes.saturating_sub(counter.packets * u64::from(headers));
        match self.in_chain(&count_chain(number)) {
            [to, from, ..] => [data(to), data(from)],
            _ => [0, 0],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frontend(protocol: Protocol, address: &str) -> Frontend {
        Frontend {
            protocol,
            address: address.parse().unwrap(),
        }
    }

    #[test]
    fn frontends_have_numbers_of_their_own_that_stay() {
        let numbers = [
            frontend(Protocol::Tcp, "10.43.0.10:53"),
            frontend(Protocol::Udp, "10.43.0.10:53"),
            frontend(Protocol::Tcp, "10.43.0.11:53"),
            frontend(Protocol::Tcp, "10.43.0.10:54"),
        ]
        .map(number);
        let distinct: std::collections::BTreeSet<u32> = numbers.into();
        assert_eq!(distinct.len(), 4);
        // Connections of an agent before this one are marked so.
        assert_eq!(numbers[0], 0x875e_5747);
    }
}
