//! Transactions that create and remove the sets, chains and rules of a table.

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};

use super::{
    ACCEPT, Chain, ELEMENTS, Family, NEWCHAIN, NEWRULE, NEWSET, NEWSETELEM, NEWTABLE, RANGE_END, Rule,
    SET_OF_RANGES, Set, message, octets, remove_requests, transact,
};
use crate::address::after;
use crate::{
    Error,
    netlink::{Attributes, Request},
};

const DELCHAIN: u16 = 5;
const DELRULE: u16 = 8;
const DELSET: u16 = 11;

/// An atomic batch of changes to one table.
pub(crate) struct Changes<'a> {
    pub(super) family: Family,
    table: &'a str,
    pub(super) requests: Vec<Request>,
}

impl<'a> Changes<'a> {
    /// Starts changes to an existing IPv4 table.
    pub fn ipv4(table: &'a str) -> Self {
        Self::within(Family::V4, table)
    }

    /// Starts changes to an existing table of `family`.
    pub fn within(family: Family, table: &'a str) -> Self {
        Self {
            family,
            table,
            requests: Vec::new(),
        }
    }

    /// Creates the table unless it exists.
    pub fn table(self) -> Self {
        self.ask(
            "create nftables table",
            "",
            NEWTABLE,
            NLM_F_CREATE,
            Attributes::default(),
        )
    }

    /// Starts with an empty IPv4 table, which replaces any of this name.
    pub fn recreate(table: &'a str) -> Self {
        Self::recreate_in(Family::V4, table)
    }

    /// Starts with an empty table of `family`, which replaces any of this name.
    pub fn recreate_in(family: Family, table: &'a str) -> Self {
        Self::recreate_with(family, table, Attributes::default())
    }

    /// Starts like [`Self::recreate_in`], with further table attributes.
    pub(super) fn recreate_with(family: Family, table: &'a str, attributes: Attributes) -> Self {
        let mut changes = Self::within(family, table);
        changes.requests.extend(remove_requests(table, family));
        changes.ask("create nftables table", "", NEWTABLE, NLM_F_CREATE, attributes)
    }

    pub(super) fn ask(mut self, what: &str, object: &str, kind: u16, flags: u16, rest: Attributes) -> Self {
        let mut attributes = Attributes::default().text(1, self.table);
        attributes.0.extend(rest.0);
        let what = format!("{what} {} {object}", self.table);
        self.requests
            .push(message(what.trim_end(), self.family, kind, flags, attributes));
        self
    }

    /// Makes a set with its ranges.
    pub fn set(self, set: &Set) -> Self {
        let family = self.family;
        // The end is the first address beyond; there is none after the very last one.
        let ranges = set
            .ranges
            .iter()
            .map(|range| (octets(range.first), after(range.last).map(octets)));
        self.interval_set(&set.name, family.set_type(), family.address_bytes())
            .intervals(&set.name, &Vec::from_iter(ranges))
    }

    /// Makes an empty set of intervals, whose keys have this type and length in bytes.
    pub(super) fn interval_set(self, name: &str, key_type: u32, key_bytes: u32) -> Self {
        self.create_set(name, SET_OF_RANGES, (key_type, key_bytes), Attributes::default())
    }

    /// Makes an empty set or map. `key` is the type of its keys, and their length in bytes.
    pub(super) fn create_set(self, name: &str, flags: u32, key: (u32, u32), extra: Attributes) -> Self {
        // The ID of a set must be unique within the batch.
        let id = u32::try_from(self.requests.len()).unwrap_or(u32::MAX);
        let made = extra
            .text(2, name)
            .number(3, flags)
            .number(4, key.0)
            .number(5, key.1)
            .number(10, id);
        self.ask("create nftables set", name, NEWSET, NLM_F_CREATE, made)
    }

    /// Adds intervals to a set. Each has its first key, and the first key beyond it if there is one.
    pub(super) fn intervals(mut self, set: &str, intervals: &[(Vec<u8>, Option<Vec<u8>>)]) -> Self {
        let element = |key: &[u8], flags: u32| {
            let key = Attributes::default().bytes(1, key);
            Attributes::default().nest(1, key).number(3, flags)
        };
        for intervals in intervals.chunks(ELEMENTS) {
            let mut elements = Attributes::default();
            for (first, beyond) in intervals {
                elements = elements.nest(1, element(first, 0));
                if let Some(beyond) = beyond {
                    elements = elements.nest(1, element(beyond, RANGE_END));
                }
            }
            let list = Attributes::default().text(2, set).nest(3, elements);
            self = self.ask("fill nftables set", set, NEWSETELEM, NLM_F_CREATE, list);
        }
        self
    }

    /// Removes a set that no rule refers to any more.
    pub fn remove_set(self, name: &str) -> Self {
        self.ask(
            "remove nftables set",
            name,
            DELSET,
            0,
            Attributes::default().text(2, name),
        )
    }

    /// Makes a chain with its rules.
    pub fn chain(self, chain: &Chain) -> Self {
        let mut made = Attributes::default().text(3, &chain.name);
        if let Some(hook) = chain.hook {
            let place = Attributes::default()
                .number(1, hook.number())
                .bytes(2, &hook.priority().to_be_bytes());
            made = made.nest(4, place).number(5, ACCEPT).text(7, hook.kind());
        }
        self.ask("create nftables chain", &chain.name, NEWCHAIN, NLM_F_CREATE, made)
            .rules(&chain.name, &chain.rules)
    }

    /// Adds rules to a chain.
    pub fn rules(mut self, chain: &str, rules: &[Rule]) -> Self {
        for rule in rules {
            let added = Attributes::default().text(2, chain).nest(4, rule.attributes());
            self = self.ask(
                "add a rule to nftables chain",
                chain,
                NEWRULE,
                NLM_F_CREATE | NLM_F_APPEND,
                added,
            );
        }
        self
    }

    /// Takes all rules out of a chain.
    pub fn flush(self, chain: &str) -> Self {
        self.ask(
            "empty nftables chain",
            chain,
            DELRULE,
            0,
            Attributes::default().text(2, chain),
        )
    }

    /// Removes a chain that nothing refers to any more, with its rules.
    pub fn remove_chain(self, chain: &str) -> Self {
        self.ask(
            "remove nftables chain",
            chain,
            DELCHAIN,
            0,
            Attributes::default().text(3, chain),
        )
    }

    /// Returns about how many bytes the changes take in their message to the kernel.
    pub fn size(&self) -> usize {
        self.requests.iter().map(|request| request.body.len()).sum()
    }

    /// Applies the changes in the calling thread's namespace.
    pub fn commit(self) -> Result<(), Error> {
        transact(self.requests)
    }
}

/// Applies the changes of several tables as one transaction in the calling thread's namespace.
pub(crate) fn commit_all<'a>(changes: impl Iterator<Item = Changes<'a>>) -> Result<(), Error> {
    transact(changes.flat_map(|changes| changes.requests).collect())
}
