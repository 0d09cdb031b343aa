//! Network policy for this node's pods, as plain addresses and ports. The kernel enforces it for routed
//! packets, and relays query it for their connections. Policy selectors are resolved elsewhere.

mod compact;
mod install;
mod table;

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use skiff_netns_proxy::{Protocol, source::STRANGERS};

pub use self::install::Staged;
pub(crate) use self::{
    install::Tables,
    table::{DENIALS, TABLE},
};
use crate::{
    address::{after, before},
    nftables::Family,
    translate::protocol_number,
};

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
///
/// Pods with equal rules should share one value, because most work on it is then done once for all of them.
pub type Rules = BTreeMap<IpAddr, Arc<PodRules>>;

/// Returns each address with the result of `work` for its rules, which is called once for rules that several
/// addresses share.
pub(crate) fn map_shared<'r, T: Clone>(
    rules: &'r Rules,
    mut work: impl FnMut(&'r PodRules) -> T,
) -> Vec<(IpAddr, T)> {
    let mut results = HashMap::new();
    let result = |(address, pod): (&IpAddr, &'r Arc<PodRules>)| {
        let result = results.entry(Arc::as_ptr(pod)).or_insert_with(|| work(pod));
        (*address, result.clone())
    };
    rules.iter().map(result).collect()
}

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
        Self {
            from: client.ip().to_canonical(),
            to: backend.ip().to_canonical(),
            protocol: protocol_number(protocol),
            port: backend.port(),
        }
    }
}

/// The direction of traffic, seen from the pod whose rules apply.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Direction {
    Ingress,
    Egress,
}

impl Allow {
    fn covers(&self, other: IpAddr, protocol: u8, port: u16) -> bool {
        let is_other = self.others.as_ref().is_none_or(|ranges| {
            // The real address of a stranger is unknown here, and any range could have excepted it.
            if STRANGERS.contains(&other) {
                return ranges.contains(&Family::from_ip(other).everything().into());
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
    fn shared_rules_are_worked_on_once() {
        let shared = [Arc::new(PodRules::default()), Arc::new(PodRules::default())];
        let entry = |last: u8| {
            (
                IpAddr::from([10, 0, 0, last]),
                Arc::clone(&shared[usize::from(last % 2)]),
            )
        };
        let mut calls = 0..;
        let results = map_shared(&(0..5).map(entry).collect(), |_| calls.next().unwrap());
        assert_eq!(
            Vec::from_iter(results.iter().map(|(_, call)| *call)),
            [0, 1, 0, 1, 0]
        );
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
            }
            .into(),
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
            }
            .into(),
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
