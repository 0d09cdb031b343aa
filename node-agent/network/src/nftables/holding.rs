//! The parts of nftables for holding and refusing SYNs.

use super::{
    Chain, Changes, End, Family, NETWORK_HEADER, NOT_EQUAL, REGISTER, Rule, TRANSPORT_HEADER, Table, fill,
    remove_requests, transact, transact_on,
};
use crate::{
    Error,
    netlink::{Attributes, Netlink},
    tunnel::offload::{ACK, RST, SYN},
};

const META_IIF: u32 = 4;

/// `NFT_TABLE_F_OWNER`, Linux 5.12.
const TABLE_IS_OWNED: u32 = 2;

impl Rule {
    /// Matches the first packet of a TCP handshake.
    pub fn opens_connection(self) -> Self {
        self.tcp_flags(SYN | RST | ACK, SYN)
    }

    /// Matches the reset with which TCP answers a SYN to a closed port. Source: RFC 9293, 3.10.7.1.
    pub fn refuses_connection(self) -> Self {
        self.tcp_flags(SYN | RST | ACK, RST | ACK)
            .load_payload(REGISTER, TRANSPORT_HEADER, 4, 4)
            .compare(&[0; 4])
    }

    /// Matches packets from this port. Match the protocol first.
    pub fn source_port(self, port: u16) -> Self {
        self.load_payload(REGISTER, TRANSPORT_HEADER, 0, 2)
            .compare(&port.to_be_bytes())
    }

    /// Matches packets that came in by any interface but this one.
    pub fn not_in_by(self, index: u32) -> Self {
        self.load_meta(META_IIF)
            .compare_as(NOT_EQUAL, &index.to_ne_bytes())
    }

    /// Matches packets whose source address has `value` in the bits `mask` of its last byte.
    pub fn source_address_bits(self, family: Family, mask: u8, value: u8) -> Self {
        let last = family.offset(End::From) + family.address_bytes() - 1;
        self.load_payload(REGISTER, NETWORK_HEADER, last, 1)
            .masked(&[mask])
            .compare(&[value])
    }

    /// Matches packets whose source port has `value` in the bits `mask` of its low byte.
    pub fn source_port_bits(self, mask: u8, value: u8) -> Self {
        self.load_payload(REGISTER, TRANSPORT_HEADER, 1, 1)
            .masked(&[mask])
            .compare(&[value])
    }
}

/// Checks that the kernel accepts a chain, without leaving it in the calling thread's namespace.
pub(crate) fn try_out(chain: &Chain, family: Family) -> Result<(), Error> {
    const TRIAL: &str = "skiff-trial";
    transact(Changes::recreate_in(family, TRIAL).chain(chain).requests)?;
    transact(remove_requests(TRIAL, family).into())
}

/// Replaces a table that only `owner` may change and that the kernel deletes when `owner` is closed.
pub(crate) fn replace_owned(owner: &mut Netlink, table: &Table<'_>) -> Result<(), Error> {
    let flags = Attributes::default().number(2, TABLE_IS_OWNED);
    transact_on(
        owner,
        fill(Changes::recreate_with(table.family, table.name, flags), table),
    )
}
