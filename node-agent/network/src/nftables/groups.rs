//! Numbered groups of address ranges in one set. The kernel searches all sets of a table whenever one is
//! named, so a set for each group would take a time that grows with the square of their number.
//!
//! A key is twice the number of its group, followed by an address. The odd numbers in between end the ranges
//! that reach the last address. In a group of ports, a port followed by zeros takes the place of the address.

use std::net::IpAddr;

use super::{Changes, End, Family, NETWORK_HEADER, Rule, TRANSPORT_HEADER, octets, translation::PARTS};
use crate::address::after;
use crate::netlink::Attributes;

/// The type `integer` of the `nft` program.
const TYPE_OF_INTEGER: u32 = 4;

fn key(prefix: u32, address: IpAddr) -> Vec<u8> {
    [&prefix.to_be_bytes()[..], &octets(address)].concat()
}

impl Changes<'_> {
    /// Makes an empty set of groups.
    pub fn group_set(self, name: &str) -> Self {
        let key_bytes = 4 + self.family.address_bytes();
        self.interval_set(name, TYPE_OF_INTEGER, key_bytes)
    }

    /// Adds inclusive, disjoint ranges to a group.
    pub fn group_ranges(self, set: &str, group: u32, ranges: impl Iterator<Item = (IpAddr, IpAddr)>) -> Self {
        let family = self.family;
        let intervals = ranges.map(|(first, last)| {
            let beyond = match after(last) {
                Some(beyond) => key(2 * group, beyond),
                None => key(2 * group + 1, family.unspecified()),
            };
            (key(2 * group, first), Some(beyond))
        });
        self.intervals(set, &Vec::from_iter(intervals))
    }

    /// Adds inclusive, disjoint ranges of ports to a group that has no addresses.
    pub fn group_ports(self, set: &str, group: u32, ranges: impl Iterator<Item = (u16, u16)>) -> Self {
        let family = self.family;
        let key = |prefix: u32, port: u16| {
            let mut key = key(prefix, family.unspecified());
            key[4..6].copy_from_slice(&port.to_be_bytes());
            key
        };
        let intervals = ranges.map(|(first, last)| {
            let beyond = match last.checked_add(1) {
                Some(beyond) => key(2 * group, beyond),
                None => key(2 * group + 1, 0),
            };
            (key(2 * group, first), Some(beyond))
        });
        self.intervals(set, &Vec::from_iter(intervals))
    }
}

impl Rule {
    /// Matches packets whose address at one end is in a group.
    pub fn in_group(self, family: Family, end: End, set: &str, group: u32) -> Self {
        let lookup = Attributes::default().text(1, set).number(2, PARTS[0]);
        self.load(PARTS[0], &(2 * group).to_be_bytes())
            .load_payload(
                PARTS[1],
                NETWORK_HEADER,
                family.offset(end),
                family.address_bytes(),
            )
            .with("lookup", lookup)
    }

    /// Matches packets whose destination port is in a group.
    pub fn port_in_group(self, family: Family, set: &str, group: u32) -> Self {
        // The kernel pads the port's register with zeros.
        let mut rule =
            self.load(PARTS[0], &(2 * group).to_be_bytes())
                .load_payload(PARTS[1], TRANSPORT_HEADER, 2, 2);
        if family == Family::V6 {
            rule = rule.load(PARTS[2], &[0; 12]);
        }
        rule.with("lookup", Attributes::default().text(1, set).number(2, PARTS[0]))
    }
}
