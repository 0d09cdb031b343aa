//! The nftables rules that hold SYNs, and the nflog groups that they are shown to.

use std::{collections::BTreeSet, io, net::IpAddr};

use libc::NETLINK_NETFILTER;

use crate::{
    Error, LINK_LOCAL,
    link::LOOPBACK,
    log::{HELD_SYNS, Log, LogSocket},
    netlink::Netlink,
    nftables::{self, Chain, End, Family, Hook, Rule, Set, Table},
    policy,
};

/// The chain that shows a packet to the agent and drops it.
pub(crate) const HOLD: &str = "hold";

/// Bytes of a SYN that are copied: the longest IPv4 and TCP headers, or IPv6 with some extension headers.
const COPIED_BYTES: u32 = 256;

/// A rootless netlink socket buffers only about 400 packets (`net.core.rmem_max`), so SYNs are spread over
/// several: by two bits of the source port, so that a burst fits, and by two bits of the source address, so
/// that a flood leaves most pods unaffected.
const SHARDS: u16 = 16;
const ADDRESS_BITS: u8 = 0b11;
/// connect(2) picks even ports.
const PORT_BITS: u8 = 0b110;

/// Ranges of groups that are tried: the sockets of a network that this process has just dropped close a
/// little later.
const RANGES: u16 = 8;

/// The nflog groups that this agent listens to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Groups {
    first: u16,
}

impl Groups {
    /// Listens to unused groups of the calling thread's namespace, and checks that the kernel supports the
    /// rules.
    pub fn open() -> Result<(Self, Vec<LogSocket>), Error> {
        let listen = |range: u16| {
            let first = HELD_SYNS + range * SHARDS;
            let logs = (first..first + SHARDS).map(|group| Log::open(&[group], COPIED_BYTES));
            Ok((Self { first }, logs.collect::<Result<Vec<_>, Error>>()?))
        };
        let is_taken = |refused: &Error| refused.source.kind() == io::ErrorKind::PermissionDenied;
        let (groups, logs) = (1..RANGES).fold(listen(0), |opened, range| match opened {
            Err(refused) if is_taken(&refused) => listen(range),
            opened => opened,
        })?;
        nftables::try_out(&groups.hold_chain(Family::V4), Family::V4)?;
        Ok((groups, logs))
    }

    /// The chains that hold SYNs for the node namespace's own listeners. They belong in the egress table,
    /// which every agent replaces when it starts: so they keep holding while the agent restarts.
    pub fn input_chains(self, family: Family) -> [Chain; 2] {
        let mut input = Vec::new();
        if family == Family::V6 {
            input.push(Rule::new().to(LINK_LOCAL).accept());
        }
        // Released SYNs and the node's own connections come by loopback.
        input.push(syn().not_in_by(LOOPBACK).jump(HOLD));
        [self.hold_chain(family), Chain::at(Hook::Input, "input", input)]
    }

    /// Returns the chain [`HOLD`], which logs to these groups.
    pub fn hold_chain(self, family: Family) -> Chain {
        self.logging_chain(family, Rule::drop)
    }

    /// Returns a chain [`HOLD`] that logs to these groups, and then applies `verdict`.
    pub fn logging_chain(self, family: Family, verdict: fn(Rule) -> Rule) -> Chain {
        let shard = |number: u16| {
            let logged = Rule::new()
                .source_address_bits(family, ADDRESS_BITS, number as u8 & ADDRESS_BITS)
                .source_port_bits(PORT_BITS, (number as u8 >> 1) & PORT_BITS)
                .log(self.first + number);
            verdict(logged)
        };
        Chain::regular(HOLD, (0..SHARDS).map(shard).collect())
    }
}

fn syn() -> Rule {
    Rule::new().opens_connection()
}

/// The table that holds SYNs which the node namespace forwards to listeners of hosts. The kernel deletes it
/// when this value's socket closes, so forwarding never depends on a running agent.
pub(crate) struct ForwardTable {
    groups: Groups,
    owner: Netlink,
}

impl ForwardTable {
    /// Opens the owning socket in the calling thread's namespace.
    pub fn open(groups: Groups) -> Result<Self, Error> {
        let owner = Netlink::open(NETLINK_NETFILTER).map_err(Error::during("open netlink for nftables"))?;
        Ok(Self { groups, owner })
    }

    /// Holds SYNs to the IPv4 addresses among `hosts`, once network policies have let them pass.
    pub fn set(&mut self, hosts: &BTreeSet<IpAddr>) -> Result<(), Error> {
        const HOSTS: &str = "hosts";
        let single = |host: &IpAddr| ipnet::IpNet::from(*host).into();
        let ranges = policy::merged(hosts.iter().filter(|host| host.is_ipv4()).map(single).collect());
        let forward = vec![syn().address_in(Family::V4, End::To, HOSTS).jump(HOLD)];
        let table = Table {
            name: &format!("skiff-hold-{}", self.groups.first),
            family: Family::V4,
            sets: vec![Set {
                name: HOSTS.into(),
                ranges,
            }],
            chains: vec![
                self.groups.hold_chain(Family::V4),
                Chain::at(Hook::LateForward, "forward", forward),
            ],
        };
        nftables::replace_owned(&mut self.owner, &table)
    }
}
