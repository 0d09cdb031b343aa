//! The nftables rules of network policies. No I/O.
//!
//! ```text
//! forward, input ─► pods ─► the chain of a list of allow rules, with its addresses and ports in a set ─► deny
//! ```

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;

use super::Direction;
use crate::{
    Config,
    link::LOOPBACK,
    nftables::{Chain, Changes, Family, Hook, Rule},
};

/// Name of the nftables table in the node namespace.
pub(crate) const TABLE: &str = "skiff-policy";
/// The table's set that counts the denied connections which the kernel has translated.
pub(crate) const DENIALS: &str = "denials";
/// The chain for denied packets.
pub(super) const DENY: &str = "deny";
/// The chain that leads to the rules of each pod.
const PODS: &str = "pods";
const FORWARD: &str = "forward";
const INPUT: &str = "input";
/// The chains and sets that belong to no list of allow rules.
pub(super) const FIXED_NAMES: [&str; 5] = [DENIALS, DENY, PODS, FORWARD, INPUT];

/// The optional parts of the tables.
#[derive(Clone, Copy)]
pub(super) struct Extras<'a> {
    /// The families in which a denied client gets an error.
    pub rejecting: &'a [Family],
    /// Whether the set [`DENIALS`] counts denied connections to Services.
    pub counts: bool,
}

/// One direction of a pod, with the name of the chain that has its rules.
pub(super) type PodChain = (IpAddr, Direction, Arc<str>);

/// Returns a chain without a hook or rules. Creating it changes nothing if a chain of that name exists.
pub(super) fn empty_chain(name: &str) -> Chain {
    Chain::regular(name, Vec::new())
}

/// Returns the changes that send the packets of a family's pods to their chains, and those of no other pods.
/// `resolvers` are the addresses of cluster DNS whose queries are checked.
pub(super) fn dispatch(
    chains: &[PodChain],
    resolvers: &[IpAddr],
    config: &Config,
    family: Family,
    extras: Extras<'_>,
) -> Changes<'static> {
    let mut pods = Vec::new();
    let mut input = Vec::new();
    for (address, direction, chain) in chains
        .iter()
        .filter(|(address, ..)| Family::from_ip(*address) == family)
    {
        let own = IpNet::from(*address);
        let packets = match direction {
            Direction::Egress => Rule::new().from(own),
            Direction::Ingress => Rule::new().to(own),
        };
        pods.push(packets.jump(chain));
    }
    for address in resolvers
        .iter()
        .filter(|address| Family::from_ip(**address) == family)
    {
        // Queries are delivered here instead of forwarded. The node's own queries, and released SYNs, come by
        // loopback.
        let query = Rule::new().to(*address).not_in_by(LOOPBACK);
        input.extend([query.clone().answers().accept(), query.goto(PODS)]);
    }
    // Each object is created first, so that emptying or removing it cannot fail.
    let mut changes = Changes::within(family, TABLE).table();
    for name in [FORWARD, INPUT] {
        changes = changes.chain(&empty_chain(name)).remove_chain(name);
    }
    for name in [PODS, DENY] {
        changes = changes.chain(&empty_chain(name)).flush(name);
    }
    if extras.counts && family == Family::V4 {
        changes = changes.tally_set(DENIALS).remove_set(DENIALS).tally_set(DENIALS);
    }
    // Answers belong to connections that were allowed.
    let forward = vec![Rule::new().answers().accept(), Rule::new().goto(PODS)];
    changes = changes
        .rules(DENY, &denying(config, family, extras))
        .rules(PODS, &pods)
        .chain(&Chain::at(Hook::Forward, FORWARD, forward));
    if !input.is_empty() {
        changes = changes.chain(&Chain::at(Hook::EarlyInput, INPUT, input));
    }
    changes
}

/// Returns the rules for a packet that no policy allows.
fn denying(config: &Config, family: Family, extras: Extras<'_>) -> Vec<Rule> {
    let mut rules = Vec::new();
    if extras.counts && family == Family::V4 {
        rules.push(Rule::new().tally_translated(DENIALS));
    }
    if extras.rejecting.contains(&family) {
        // Only SYNs are reset: a stray packet of an allowed connection gets here too, if connection tracking
        // finds it invalid.
        rules.push(Rule::new().opens_connection().reset());
        // Only another node needs an error to count a denied datagram.
        let local = config
            .pod_cidr
            .all()
            .filter(|range| Family::from_ip(range.addr()) == family);
        rules.extend(local.map(|range| Rule::new().from(range).drop()));
        rules.push(Rule::new().protocol(libc::IPPROTO_UDP as u8).prohibit(family));
    }
    rules.push(Rule::new().drop());
    rules
}
