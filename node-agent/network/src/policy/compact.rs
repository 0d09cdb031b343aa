//! Shortens a list of allow rules for the kernel, where a rule costs much more than an element of a set, both
//! to install and to pass. No I/O.

use std::collections::BTreeMap;

use super::{AddressRange, Allow, PortRange, merged};
use crate::nftables::Family;

/// Returns a list that allows the same packets of a family. Rules with equal peers become one, then those
/// with equal ports, and rules that match no packet are left out. The ports of each rule are ascending and
/// disjoint.
pub(super) fn compact(list: &[Allow], family: Family) -> Vec<Allow> {
    let mut by_peers = BTreeMap::new();
    for allow in list {
        let ports = by_peers.entry(&allow.others).or_insert(Some(Vec::new()));
        unite(ports, allow.ports.as_deref());
    }
    let mut by_ports = BTreeMap::new();
    for (others, ports) in by_peers {
        let all = by_ports
            .entry(ports.map(merged_ports))
            .or_insert(Some(Vec::new()));
        unite(all, others.as_deref());
    }
    let of_family = |mut ranges: Vec<AddressRange>| {
        ranges.retain(|range| Family::from_ip(range.first) == family);
        merged(ranges)
    };
    let allowed = by_ports.into_iter().map(|(ports, others)| Allow {
        others: others.map(of_family),
        ports,
    });
    allowed
        .filter(|allow| allow.others != Some(Vec::new()) && allow.ports != Some(Vec::new()))
        .collect()
}

/// Adds ranges to others. `None` stands for everything.
fn unite<T: Copy>(all: &mut Option<Vec<T>>, more: Option<&[T]>) {
    match all.as_mut().zip(more) {
        Some((all, more)) => all.extend(more),
        None => *all = None,
    }
}

/// Returns the same ports as ascending, disjoint ranges.
fn merged_ports(mut ranges: Vec<PortRange>) -> Vec<PortRange> {
    ranges.retain(|range| range.first <= range.last);
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let is_joined = next.protocol == kept.protocol && next.first <= kept.last.saturating_add(1);
        if is_joined {
            kept.last = kept.last.max(next.last);
        }
        is_joined
    });
    ranges
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const PORTS: [u16; 7] = [0, 1, 2, 3, 4, u16::MAX - 1, u16::MAX];

    fn address(number: u8) -> IpAddr {
        if number < 5 {
            [10, 0, 0, number].into()
        } else {
            [0xfd00, 0, 0, 0, 0, 0, 0, number.into()].into()
        }
    }

    fn single(address: IpAddr) -> AddressRange {
        ipnet::IpNet::from(address).into()
    }

    /// Returns up to three items, or rarely `None`.
    fn some<T>(random: &mut StdRng, item: fn(&mut StdRng) -> T) -> Option<Vec<T>> {
        if random.random_ratio(1, 8) {
            return None;
        }
        Some((0..random.random_range(0..4)).map(|_| item(random)).collect())
    }

    fn allow(random: &mut StdRng) -> Allow {
        let ports = |random: &mut StdRng| PortRange {
            protocol: random.random_range(6..8),
            first: PORTS[random.random_range(0..PORTS.len())],
            last: PORTS[random.random_range(0..PORTS.len())],
        };
        Allow {
            others: some(random, |random| single(address(random.random_range(0..8)))).map(merged),
            ports: some(random, ports),
        }
    }

    #[test]
    fn a_compact_list_allows_the_same_packets() {
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let list = Vec::from_iter((0..random.random_range(0..10)).map(|_| allow(&mut random)));
            for other in (0..9).map(address) {
                let short = compact(&list, Family::from_ip(other));
                for (protocol, port) in (6..9).flat_map(|protocol| PORTS.map(|port| (protocol, port))) {
                    let allows =
                        |list: &[Allow]| list.iter().any(|allow| allow.covers(other, protocol, port));
                    assert_eq!(
                        allows(&short),
                        allows(&list),
                        "seed {seed}: {other} {protocol} {port}"
                    );
                }
                let is_before = |a: &PortRange, b: &PortRange| (a.protocol, a.last) < (b.protocol, b.first);
                let mut ports = short.iter().flat_map(|allow| &allow.ports);
                assert!(ports.all(|ports| ports.is_sorted_by(is_before)), "seed {seed}");
            }
        }
    }

    #[test]
    fn rules_that_differ_only_in_peers_or_only_in_ports_become_one() {
        let allow = |peer: u8, port: u16| Allow {
            others: Some(vec![single([10, 0, peer, 0].into())]),
            ports: Some(vec![PortRange {
                protocol: 6,
                first: port,
                last: port,
            }]),
        };
        let list =
            Vec::from_iter((1..100).flat_map(|number| [allow(number, 1), allow(0, 2 * u16::from(number))]));
        assert_eq!(compact(&list, Family::V4).len(), 2);
        assert_eq!(compact(&list, Family::V6), []);
    }
}
