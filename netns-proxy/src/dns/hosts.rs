//! A table of names and addresses, as in hosts(5). No I/O.

use std::{collections::HashMap, net::IpAddr};

use hickory_proto::rr::{Name, RData, Record, RecordType, rdata::PTR};

use super::zone::{Answer, reverse_address};

/// The limit on the addresses of one name, and on the names of one address. A block list has thousands of
/// names for `0.0.0.0`.
const MAX_RECORDS: usize = 64;

#[derive(Default)]
pub(super) struct Hosts {
    /// The TTL of the records, in seconds.
    pub ttl: u32,
    addresses: HashMap<Name, Vec<IpAddr>>,
    names: HashMap<IpAddr, Vec<Name>>,
}

impl Hosts {
    pub fn new(ttl: u32) -> Self {
        Self {
            ttl,
            ..Self::default()
        }
    }

    /// Adds an address record and a PTR record.
    pub fn insert(&mut self, name: Name, address: IpAddr) {
        add(self.names.entry(address).or_default(), name.clone());
        self.insert_without_ptr(name, address);
    }

    pub fn insert_without_ptr(&mut self, name: Name, address: IpAddr) {
        add(self.addresses.entry(name).or_default(), address);
    }

    /// Looks up a name. Returns `None` for an unknown name, and no records for a known one that lacks this
    /// type.
    pub fn answer(&self, name: &Name, kind: RecordType) -> Option<Answer> {
        let data: Vec<RData> = if kind == RecordType::PTR {
            let names = self.names.get(&reverse_address(name)?)?;
            names.iter().map(|name| RData::PTR(PTR(name.clone()))).collect()
        } else {
            self.addresses
                .get(name)?
                .iter()
                .copied()
                .map(RData::from)
                .collect()
        };
        let records = data
            .into_iter()
            .map(|data| Record::from_rdata(name.clone(), self.ttl, data));
        Some(Answer::Records {
            answers: records.filter(|record| record.record_type() == kind).collect(),
            additionals: Vec::new(),
        })
    }
}

fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if list.len() < MAX_RECORDS && !list.contains(&item) {
        list.push(item);
    }
}

/// Parses a name, with or without its final dot.
pub(super) fn absolute(text: &str) -> Option<Name> {
    if text.is_empty() {
        return None;
    }
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}
