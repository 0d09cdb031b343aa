//! The parts of nftables for reporting denied packets: a counter for each translated destination, and an
//! error for the sender.

use std::{collections::HashMap, io, net::SocketAddrV4};

use netlink_packet_core::NLM_F_CREATE;

use super::{
    CONFIRMED, Changes, End, Family, NETWORK_HEADER, NEWSET, Rule, TRANSPORT_HEADER, dump_request,
    translation::{ADD, CT_MARK, GETSETELEM, PARTS, SET_IS_DYNAMIC, TYPE_OF_CLIENT, TYPE_OF_MARK},
};
use crate::netlink::{Attributes, Netlink, attribute, attributes};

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
        let made = Attributes::default()
            .text(2, name)
            .number(3, SET_IS_DYNAMIC)
            .number(4, (TYPE_OF_MARK << 12) | TYPE_OF_CLIENT)
            .number(5, 12)
            .number(10, self.unused_id());
        self.ask("create nftables set", name, NEWSET, NLM_F_CREATE, made)
    }
}

/// Returns the counts of a [`Changes::tally_set`] in the calling thread's namespace.
pub(crate) fn tallies(table: &str, set: &str) -> io::Result<HashMap<TranslatedDestination, u64>> {
    const EXPRESSION: u16 = 7;
    let set = Attributes::default().text(1, table).text(2, set);
    let request = dump_request("list nftables set", GETSETELEM, set);
    let listed = Netlink::netfilter()?.query(&request)?;
    let elements = listed
        .iter()
        .filter_map(|reply| attribute(reply.body.get(4..)?, 3))
        .flat_map(attributes);
    let tallies = elements.filter_map(|(_, element)| {
        let (mark, rest) = attribute(attribute(element, 1)?, 1)?.split_first_chunk()?;
        let (address, port) = rest.split_first_chunk::<4>()?;
        let destination = SocketAddrV4::new((*address).into(), u16::from_be_bytes(*port.first_chunk()?));
        let counter = attribute(attribute(element, EXPRESSION)?, 2)?;
        let packets = u64::from_be_bytes(*attribute(counter, 2)?.first_chunk()?);
        Some(((u32::from_ne_bytes(*mark), destination), packets))
    });
    Ok(tallies.collect())
}
