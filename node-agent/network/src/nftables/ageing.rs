//! Sets that record when a rule last saw each connection mark. The rule renews the element's timeout, so the
//! remaining time gives the element's age.

use std::{collections::HashMap, io, time::Duration};

use netlink_packet_core::{parse_u32, parse_u64_be};

use super::{
    Changes, Key, NEWSETELEM, REGISTER, Rule, elements,
    translation::{CT_MARK, SET_FORGETS, SET_IS_DYNAMIC, TYPE_OF_MARK},
};
use crate::netlink::{Attributes, attribute};

const TIMEOUT_MS: u64 = 400 * 24 * 3600 * 1000;
/// The interval at which the kernel looks for expired elements. Its default is one second.
const SWEEP_INTERVAL_MS: u32 = 3600 * 1000;
/// The longest tick in which the kernel counts timeouts.
const TICK_MS: u64 = 10;

impl Rule {
    /// Sets the age of the connection's mark to zero.
    pub fn note_connection_mark(self, set: &str) -> Self {
        const UPDATE: u32 = 1;
        let update = Attributes::default()
            .text(1, set)
            .number(3, UPDATE)
            .number(4, REGISTER);
        self.load_connection(CT_MARK).with("dynset", update)
    }
}

impl Changes<'_> {
    /// Creates a set for [`Rule::note_connection_mark`].
    pub fn ageing_set(self, name: &str) -> Self {
        let times = Attributes::default()
            .bytes(11, &TIMEOUT_MS.to_be_bytes())
            .number(12, SWEEP_INTERVAL_MS);
        self.create_set(name, SET_IS_DYNAMIC | SET_FORGETS, (TYPE_OF_MARK, 4), times)
    }

    /// Removes a key that a set may lack.
    pub fn discard(self, set: &str, key: Key) -> Self {
        self.element("add to nftables set", NEWSETELEM, set, key, Attributes::default())
            .take(set, key)
    }
}

/// Returns the ages of the marks in a set of the calling thread's namespace, rounded down.
pub(crate) fn ages(table: &str, set: &str) -> io::Result<HashMap<u32, Duration>> {
    const EXPIRATION: u16 = 5;
    elements(table, set, |key, element| {
        let left = parse_u64_be(attribute(element, EXPIRATION)?).ok()?;
        let age = Duration::from_millis(TIMEOUT_MS.saturating_sub(left + TICK_MS));
        Some((parse_u32(key).ok()?, age))
    })
}
