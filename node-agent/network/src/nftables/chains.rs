//! Lists chains and sets: those of a table, and the chains that others have attached to hooks.

use std::{fmt, io};

use super::{DROP, Family, GETCHAIN, Hook, dump_request};
use crate::netlink::{Attributes, Netlink, attribute, number, text};

/// `NFTA_CHAIN_*`.
const TABLE: u16 = 1;
const NAME: u16 = 3;
const HOOK: u16 = 4;
const POLICY: u16 = 5;
/// Rules in a chain plus jumps to it, of which a base chain has none.
const USE: u16 = 6;

/// A chain that is attached to a hook and sees IPv4 packets.
#[derive(Debug)]
pub(crate) struct BaseChain {
    family: &'static str,
    pub table: String,
    name: String,
    pub is_forward: bool,
    /// Its policy is `drop`.
    pub drops: bool,
    pub has_rules: bool,
}

impl fmt::Display for BaseChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.family, self.table, self.name)
    }
}

/// Returns the base chains of the families `ip` and `inet` in the calling thread's namespace.
pub(crate) fn base_chains() -> io::Result<Vec<BaseChain>> {
    let mut request = dump_request("list nftables chains", GETCHAIN, Attributes::default());
    request.body[0] = libc::NFPROTO_UNSPEC as u8;
    let mut chains = Vec::new();
    Netlink::netfilter()?.query_each(&request, |reply| chains.extend(parse(&reply.body)))?;
    Ok(chains)
}

/// Returns the names of the chains of a table in the calling thread's namespace, the oldest first.
pub(crate) fn chain_names(family: Family, table: &str) -> io::Result<Vec<String>> {
    names(family, table, GETCHAIN, NAME)
}

/// Returns the names of the sets of a table in the calling thread's namespace.
pub(crate) fn set_names(family: Family, table: &str) -> io::Result<Vec<String>> {
    const GETSET: u16 = 10;
    const SET_NAME: u16 = 2;
    names(family, table, GETSET, SET_NAME)
}

fn names(family: Family, table: &str, kind: u16, name: u16) -> io::Result<Vec<String>> {
    let mut request = dump_request("list nftables objects", kind, Attributes::default());
    request.body[0] = family.number();
    let mut names = Vec::new();
    Netlink::netfilter()?.query_each(&request, |reply| {
        let attributes = reply.body.get(4..).unwrap_or_default();
        if text(attributes, TABLE).as_deref() == Some(table) {
            names.extend(text(attributes, name));
        }
    })?;
    Ok(names)
}

fn parse(body: &[u8]) -> Option<BaseChain> {
    let (header, attributes) = body.split_first_chunk::<4>()?;
    let value = |kind| attribute(attributes, kind).and_then(number);
    let hook = attribute(attribute(attributes, HOOK)?, 1).and_then(number)?;
    Some(BaseChain {
        family: match header[0].into() {
            libc::NFPROTO_IPV4 => "ip",
            libc::NFPROTO_INET => "inet",
            _ => return None,
        },
        table: text(attributes, TABLE)?,
        name: text(attributes, NAME)?,
        is_forward: hook == Hook::Forward.number(),
        drops: value(POLICY) == Some(DROP),
        has_rules: value(USE) > Some(0),
    })
}
