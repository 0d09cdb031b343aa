//! Network policy for this node's pods, as plain addresses and ports. The kernel enforces it for routed
//! packets, and relays query it for their connections. Policy selectors are resolved elsewhere.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use skiff_netns_proxy::{Protocol, source::STRANGERS};

use crate::{
    Config,
    address::{after, before},
    link::LOOPBACK,
    nftables::{self, Chain, Family, Hook, Rule, Set, Table},
};

/// Name of the nftables table in the node namespace.
pub(crate) const TABLE: &str = "skiff-policy";
/// The table's set that counts the denied connections which the kernel has translated.
pub(crate) const DENIALS: &str = "denials";
/// The chain that leads to the rules of each pod, and the one for denied packets.
const PODS: &str = "pods";
const DENY: &str = "deny";

/// Addresses from the first to the last, both included, of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddressRange {
    /// First address.
    pub first: IpAddr,
    /// Last address.
    pub last: IpAddr,
}

impl From<IpNet> for AddressRange {
    fn from(net: IpNet) -> Self {
        Self {
            first: net.network(),
            last: net.broadcast(),
        }
    }
}

/// Ports of a protocol (`IPPROTO_TCP`, …), both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PortRange {
    /// Protocol number.
    pub protocol: u8,
    /// First port.
    pub first: u16,
    /// Last port.
    pub last: u16,
}

/// An allow rule: these peers, on these ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Allow {
    /// The addresses at the other end, ascending and disjoint. `None` allows any address.
    pub others: Option<Vec<AddressRange>>,
    /// Ports at the receiving end; none: any protocol and port.
    pub ports: Option<Vec<PortRange>>,
}

/// A pod's rules. A direction that is `None` is not restricted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PodRules {
    /// Allowed inbound traffic.
    pub ingress: Option<Vec<Allow>>,
    /// Allowed outbound traffic.
    pub egress: Option<Vec<Allow>>,
}

/// The rules of the pods of this node that have any, by address; by both where a pod has two.
///
/// An entry with an address of the Service range stands for cluster DNS. Without it, no rule applies to
/// queries.
pub type Rules = BTreeMap<IpAddr, PodRules>;

/// Rules that can be replaced while others read them.
pub(crate) type Shared = Arc<RwLock<Arc<Rules>>>;

/// Whether the rules of the sender allow a connection to an address outside of the cluster.
pub(crate) fn may_leave(rules: &Shared, from: SocketAddr, to: SocketAddr, protocol: libc::c_int) -> bool {
    let flow = Flow {
        from: from.ip().to_canonical(),
        to: to.ip().to_canonical(),
        protocol: protocol as u8,
        port: to.port(),
    };
    allows(&rules.read(), flow)
}

/// A connection, or the first packet of one.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    /// The initiator.
    pub from: IpAddr,
    /// The destination: a pod, not a service.
    pub to: IpAddr,
    /// Protocol number.
    pub protocol: u8,
    /// Port of the receiver.
    pub port: u16,
}

impl Flow {
    /// Describes a connection that the proxy or the relay is asked to carry.
    pub fn between(protocol: Protocol, client: SocketAddr, backend: SocketAddr) -> Self {
        let protocol = match protocol {
            Protocol::Tcp => libc::IPPROTO_TCP,
            Protocol::Udp => libc::IPPROTO_UDP,
        };
        Self {
            from: client.ip().to_canonical(),
            to: backend.ip().to_canonical(),
            protocol: protocol as u8,
            port: backend.port(),
        }
    }
}

/// The direction of traffic, seen from the pod whose rules apply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Ingress,
    Egress,
}

impl Allow {
    fn covers(&self, other: IpAddr, protocol: u8, port: u16) -> bool {
        let is_other = self.others.as_ref().is_none_or(|ranges| {
            // The real address of a stranger is unknown here, and any range could have excepted it.
            if STRANGERS.contains(&other) {
                return ranges.contains(&Family::of(other).everything().into());
            }
            let after = ranges.partition_point(|range| range.first <= other);
            after > 0 && other <= ranges[after - 1].last
        });
        is_other
            && self.ports.as_ref().is_none_or(|ports| {
                ports
                    .iter()
                    .any(|range| range.protocol == protocol && (range.first..=range.last).contains(&port))
            })
    }
}

/// Whether a flow is allowed by the rules of either end that is a pod of this node.
pub fn allows(rules: &Rules, flow: Flow) -> bool {
    // A pod may always reach itself.
    if flow.from == flow.to {
        return true;
    }
    let covered = |allowed: &Option<Vec<Allow>>, other| {
        allowed.as_ref().is_none_or(|allowed| {
            allowed
                .iter()
                .any(|allow| allow.covers(other, flow.protocol, flow.port))
        })
    };
    rules
        .get(&flow.from)
        .is_none_or(|rules| covered(&rules.egress, flow.to))
        && rules
            .get(&flow.to)
            .is_none_or(|rules| covered(&rules.ingress, flow.from))
}

/// Returns the same addresses as ascending, disjoint ranges.
pub fn merged(mut ranges: Vec<AddressRange>) -> Vec<AddressRange> {
    ranges.sort();
    let mut merged: Vec<AddressRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            // All of IPv4 come before all of IPv6.
            Some(last) if range.first <= last.last || after(last.last) == Some(range.first) => {
                last.last = last.last.max(range.last);
            }
            _ => merged.push(range),
        }
    }
    merged
}

/// `whole` without `parts`.
pub fn without(whole: IpNet, parts: &[IpNet]) -> Vec<AddressRange> {
    let whole = AddressRange::from(whole);
    let parts = merged(parts.iter().copied().map(AddressRange::from).collect());
    let mut left = Vec::new();
    let mut next = Some(whole.first);
    for part in parts {
        let Some(first) = next else { break };
        if part.last < first || part.first > whole.last {
            continue;
        }
        if part.first > first
            && let Some(last) = before(part.first)
        {
            left.push(AddressRange { first, last });
        }
        next = after(part.last);
    }
    if let Some(first) = next.filter(|first| *first <= whole.last) {
        left.push(AddressRange {
            first,
            last: whole.last,
        });
    }
    left
}

/// The optional parts of the tables.
#[derive(Clone, Copy)]
struct Extras<'a> {
    /// The families in which a denied client gets an error.
    rejecting: &'a [Family],
    /// Whether the set [`DENIALS`] counts denied connections to Services.
    counts: bool,
}

/// Replaces the rules in the calling thread's namespace, with a table for each family. Without rules there is
/// no table, and no connection tracking for it. Returns whether the set [`DENIALS`] exists, which `counts`
/// asks for.
pub(crate) fn apply(rules: &Rules, config: &Config, counts: bool) -> Result<bool, crate::netlink::Refused> {
    let families = config.families();
    let (with, without): (Vec<Family>, Vec<Family>) = families
        .iter()
        .partition(|family| rules.keys().any(|address| Family::of(*address) == **family));
    for family in without {
        nftables::remove(TABLE, family)?;
    }
    let replace = |rejecting: &[Family], counts: bool| {
        let extras = Extras { rejecting, counts };
        let tables = with.iter().map(|family| table(rules, config, *family, extras));
        nftables::replace_tallying(&tables.collect::<Vec<_>>(), counts.then_some(DENIALS))
            .map(|()| counts && with.contains(&Family::V4))
    };
    // Each family's `reject` expression is a kernel module that may be missing. The rules must be enforced
    // without it too.
    replace(families, counts)
        .or_else(|_| replace(&[Family::V4], counts))
        .or_else(|_| replace(&[], false))
}

/// Builds the policy table of a family.
fn table(rules: &Rules, config: &Config, family: Family, extras: Extras<'_>) -> Table<'static> {
    let chain = |name: String, rules| Chain {
        name,
        hook: None,
        rules,
    };
    let mut chains = vec![chain(DENY.into(), denying(config, family, extras))];
    let mut sets = Vec::new();
    // Pods with equal rules share a chain. Most pods have the same rules as others, and a starting pod waits
    // for the whole table.
    let mut shared: BTreeMap<(Direction, &[Allow]), String> = BTreeMap::new();
    let mut pods = Vec::new();
    let mut input = Vec::new();
    for (address, pod) in rules {
        if Family::of(*address) != family {
            continue;
        }
        let own = IpNet::from(*address);
        if config.service_cidr.contains(*address) {
            // Queries are delivered here instead of forwarded. The node's own queries, and released SYNs,
            // come by loopback.
            let query = Rule::new().to(own).not_in_by(LOOPBACK);
            input.extend([query.clone().answers().accept(), query.goto(PODS)]);
        }
        for (direction, allowed) in [
            (Direction::Egress, &pod.egress),
            (Direction::Ingress, &pod.ingress),
        ] {
            let Some(allowed) = allowed else { continue };
            let (prefix, own_packets) = match direction {
                Direction::Egress => ("out", Rule::new().from(own)),
                Direction::Ingress => ("in", Rule::new().to(own)),
            };
            if let Some(name) = shared.get(&(direction, allowed)) {
                pods.push(own_packets.jump(name));
                continue;
            }
            let name = chain_name(prefix, *address);
            pods.push(own_packets.jump(&name));
            shared.insert((direction, allowed), name.clone());
            let rules = allowed
                .iter()
                .flat_map(|allow| allowing(allow, family, direction, &mut sets))
                .chain([Rule::new().goto(DENY)])
                .collect();
            chains.push(chain(name, rules));
        }
    }
    // These chains come last, since they refer to the others. Answers belong to connections that were
    // allowed.
    chains.push(chain(PODS.into(), pods));
    let forward = vec![Rule::new().answers().accept(), Rule::new().goto(PODS)];
    chains.push(Chain::at(Hook::Forward, "forward", forward));
    if !input.is_empty() {
        chains.push(Chain::at(Hook::EarlyInput, "input", input));
    }
    Table {
        name: TABLE,
        family,
        sets,
        chains,
    }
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
            .filter(|range| Family::of(range.addr()) == family);
        rules.extend(local.map(|range| Rule::new().from(range).drop()));
        rules.push(Rule::new().protocol(libc::IPPROTO_UDP as u8).prohibit(family));
    }
    rules.push(Rule::new().drop());
    rules
}

/// Returns the rules that accept the traffic of `allow`; the addresses go into their own set.
fn allowing(allow: &Allow, family: Family, direction: Direction, sets: &mut Vec<Set>) -> Vec<Rule> {
    let mut rule = Rule::new();
    if let Some(others) = &allow.others {
        let name = format!("s{}", sets.len());
        rule = match direction {
            Direction::Egress => rule.destination_in(family, &name),
            Direction::Ingress => rule.source_in(family, &name),
        };
        let ranges = others
            .iter()
            .filter(|range| Family::of(range.first) == family)
            .map(|range| (range.first, range.last))
            .collect();
        sets.push(Set { name, ranges });
    }
    match &allow.ports {
        None => vec![rule.back()],
        Some(ports) => ports
            .iter()
            .map(|ports| {
                rule.clone()
                    .protocol(ports.protocol)
                    .port_between(ports.first, ports.last)
                    .back()
            })
            .collect(),
    }
}

/// Named after the first pod that has it. A colon can't be in the name of a chain that people want to list.
fn chain_name(direction: &str, address: IpAddr) -> String {
    format!("{direction}-{}", address.to_string().replace(':', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range<const N: usize>(first: [u8; N], last: [u8; N]) -> AddressRange
    where
        IpAddr: From<[u8; N]>,
    {
        AddressRange {
            first: first.into(),
            last: last.into(),
        }
    }

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[test]
    fn exceptions_leave_what_is_around_them() {
        assert_eq!(
            without(
                net("10.0.0.0/8"),
                &[net("10.1.0.0/16"), net("10.1.2.0/24"), net("10.255.0.0/16")]
            ),
            [
                range([10, 0, 0, 0], [10, 0, 255, 255]),
                range([10, 2, 0, 0], [10, 254, 255, 255])
            ]
        );
        assert_eq!(without(net("10.0.0.0/8"), &[net("10.0.0.0/8")]), []);
        assert_eq!(
            without(net("0.0.0.0/0"), &[net("255.255.255.255/32")]),
            [range([0; 4], [255, 255, 255, 254])]
        );
        assert_eq!(
            without(net("10.0.0.0/8"), &[net("11.0.0.0/8")]),
            [net("10.0.0.0/8").into()]
        );
        let net_of_two = without(net("fd00::/126"), &[net("fd00::2/127")]);
        assert_eq!(net_of_two, [net("fd00::/127").into()]);
    }

    #[test]
    fn families_stay_apart() {
        let all = [net("::/0"), net("255.255.255.255/32"), net("fd00::/8")];
        assert_eq!(
            merged(all.map(AddressRange::from).to_vec()),
            [range([255; 4], [255; 4]), net("::/0").into()]
        );
        assert_eq!(
            without(net("0.0.0.0/0"), &[net("::/0")]),
            [net("0.0.0.0/0").into()]
        );
    }

    #[test]
    fn ranges_that_touch_or_overlap_become_one() {
        let ranges = [
            "10.0.0.4/31",
            "10.0.0.0/30",
            "10.0.0.1/32",
            "10.0.1.0/24",
            "255.255.255.255/32",
        ];
        assert_eq!(
            merged(ranges.map(|text| net(text).into()).to_vec()),
            [
                range([10, 0, 0, 0], [10, 0, 0, 5]),
                range([10, 0, 1, 0], [10, 0, 1, 255]),
                range([255; 4], [255; 4])
            ]
        );
    }

    #[test]
    fn pods_with_the_same_rules_share_a_chain() {
        let open_to = |port| PodRules {
            ingress: Some(vec![Allow {
                others: None,
                ports: Some(vec![PortRange {
                    protocol: 6,
                    first: port,
                    last: port,
                }]),
            }]),
            egress: None,
        };
        let pod = |last| IpAddr::from([10, 0, 0, last]);
        let rules = [
            (pod(2), open_to(80)),
            (pod(3), open_to(81)),
            (pod(4), open_to(80)),
        ];
        let table = table_of(&rules.into());
        let names: Vec<&str> = table.chains.iter().map(|chain| chain.name.as_str()).collect();
        assert_eq!(names, ["deny", "in-10.0.0.2", "in-10.0.0.3", "pods", "forward"]);
        assert_eq!(table.chains[3].rules.len(), 3, "each pod's way to its chain");
    }

    fn table_of(rules: &Rules) -> Table<'static> {
        let config = Config {
            dir: "".into(),
            cluster_cidr: "10.0.0.0/16".parse().unwrap(),
            pod_cidr: "10.0.0.0/24".parse().unwrap(),
            service_cidr: "10.1.0.0/16".parse().unwrap(),
            rootless: true,
            egress: None,
            machine: crate::MachineAccess::default(),
        };
        let extras = Extras {
            rejecting: &[],
            counts: false,
        };
        table(rules, &config, Family::V4, extras)
    }

    #[test]
    fn only_a_rule_for_every_address_admits_a_stranger() {
        for (stranger, all, part) in [(0, "0.0.0.0/0", "10.0.0.0/8"), (1, "::/0", "fc00::/7")] {
            let covers = |others| Allow { others, ports: None }.covers(STRANGERS[stranger], 6, 80);
            assert!(covers(None) && covers(Some(without(net(all), &[]))));
            assert!(!covers(Some(without(net(all), &[net(part)]))));
            assert!(!covers(Some(vec![net(part).into()])));
        }
    }

    #[test]
    fn both_ends_must_allow_and_nothing_is_asked_of_others() {
        let [one, two, stranger] = [[10, 0, 0, 2], [10, 0, 0, 3], [10, 0, 1, 2]].map(IpAddr::from);
        let tcp = |first, last| PortRange {
            protocol: 6,
            first,
            last,
        };
        let mut rules = Rules::new();
        rules.insert(
            one,
            PodRules {
                ingress: Some(vec![Allow {
                    others: Some(vec![range([10, 0, 0, 3], [10, 0, 0, 9])]),
                    ports: Some(vec![tcp(80, 90)]),
                }]),
                egress: None,
            },
        );
        let may = |from, to, protocol, port| {
            allows(
                &rules,
                Flow {
                    from,
                    to,
                    protocol,
                    port,
                },
            )
        };
        assert!(may(two, one, 6, 80) && may(two, one, 6, 90));
        assert!(!may(two, one, 6, 91) && !may(two, one, 17, 80));
        assert!(!may(stranger, one, 6, 80), "another address");
        assert!(may(one, stranger, 6, 1), "what it sends is not restricted");
        assert!(may(one, one, 6, 1) && may(stranger, two, 6, 1));
        rules.insert(
            two,
            PodRules {
                ingress: None,
                egress: Some(Vec::new()),
            },
        );
        let flow = Flow {
            from: two,
            to: one,
            protocol: 6,
            port: 80,
        };
        assert!(!allows(&rules, flow), "nothing at all may be sent");
    }
}
