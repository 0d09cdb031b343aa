//! The parts of nftables for reporting denied packets: a counter for each translated destination, and an
//! error for the sender.
//!
//! The policy's table counts what it denies, so that an allowed packet meets no further rule. A denial must
//! also be counted on the client's node. That node learns of it through the relay, or for a datagram in the
//! tunnel from the ICMP error "administratively prohibited".

use std::{collections::HashMap, io, net::SocketAddrV4};

use super::{
    CONFIRMED, Changes, End, Family, NETWORK_HEADER, Rule, TRANSPORT_HEADER, elements,
    translation::{ADD, CT_MARK, PARTS, SET_IS_DYNAMIC, TYPE_OF_CLIENT, TYPE_OF_MARK},
};
use crate::netlink::{Attributes, attribute};

/// The ICMP code "communication administratively prohibited".
pub(crate) const ICMP_PROHIBITED: u8 = 13;
const ICMPV6_PROHIBITED: u8 = 1;

/// The bit `IPS_DST_NAT` of a connection's status.
const TRANSLATED: u32 = 1 << 5;

/// The mark of translated connections, and the destination that they were translated to.
pub(crate) type TranslatedDestination = (u32, SocketAddrV4);

impl Rule {
    /// Counts the first packets of translated IPv4 connections in a [`Changes::tally_set`].
    pub fn tally_translated(self, set: &str) -> Self {
        let counter = Attributes::default().text(1, "counter");
        let counted = Attributes::default()
            .text(1, set)
            .number(3, ADD)
            .number(4, PARTS[0])
            .nest(7, counter);
        self.connection_status(TRANSLATED | CONFIRMED, TRANSLATED)
            .with("ct", Attributes::default().number(1, PARTS[0]).number(2, CT_MARK))
            .load_payload(PARTS[1], NETWORK_HEADER, Family::V4.offset(End::To), 4)
            .load_payload(PARTS[2], TRANSPORT_HEADER, 2, 2)
            .with("dynset", counted)
    }

    /// Drops the packet, and answers that it is prohibited.
    pub fn prohibit(self, family: Family) -> Self {
        const ICMP_UNREACHABLE: u32 = 0;
        let code = match family {
            Family::V4 => ICMP_PROHIBITED,
            Family::V6 => ICMPV6_PROHIBITED,
        };
        let reject = Attributes::default().number(1, ICMP_UNREACHABLE);
        self.with("reject", reject.bytes(2, &[code]))
    }
}

impl Changes<'_> {
    /// Creates a set for [`Rule::tally_translated`]. The kernel limits it to 65,535 elements.
    pub fn tally_set(self, name: &str) -> Self {
        let key = ((TYPE_OF_MARK << 12) | TYPE_OF_CLIENT, 12);
        self.create_set(name, SET_IS_DYNAMIC, key, Attributes::default())
    }
}

/// Returns the counts of a [`Changes::tally_set`] in the calling thread's namespace.
pub(crate) fn tallies(table: &str, set: &str) -> io::Result<HashMap<TranslatedDestination, u64>> {
    const EXPRESSION: u16 = 7;
    elements(table, set, |key, element| {
        let (mark, rest) = key.split_first_chunk()?;
        let (address, port) = rest.split_first_chunk::<4>()?;
        let destination = SocketAddrV4::new((*address).into(), u16::from_be_bytes(*port.first_chunk()?));
        let counter = attribute(attribute(element, EXPRESSION)?, 2)?;
        let packets = u64::from_be_bytes(*attribute(counter, 2)?.first_chunk()?);
        Some(((u32::from_ne_bytes(*mark), destination), packets))
    })
}
