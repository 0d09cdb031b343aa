//! Lists the chains that others have attached to hooks.

use std::{fmt, io};

use super::{DROP, GETCHAIN, Hook, dump_request};
use crate::netlink::{Attributes, Netlink, attribute, number};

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

fn parse(body: &[u8]) -> Option<BaseChain> {
    let (header, attributes) = body.split_first_chunk::<4>()?;
    let text = |kind| {
        let bytes = attribute(attributes, kind)?;
        Some(String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned())
    };
    let value = |kind| attribute(attributes, kind).and_then(number);
    let hook = attribute(attribute(attributes, HOOK)?, 1).and_then(number)?;
    Some(BaseChain {
        family: match header[0].into() {
            libc::NFPROTO_IPV4 => "ip",
            libc::NFPROTO_INET => "inet",
            _ => return None,
        },
        table: text(TABLE)?,
        name: text(NAME)?,
        is_forward: hook == Hook::Forward.number(),
        drops: value(POLICY) == Some(DROP),
        has_rules: value(USE) > Some(0),
    })
}
