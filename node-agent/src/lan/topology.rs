//! The nodes that are connected to the switch, and their partitions. No I/O.

use std::{cmp::Reverse, collections::BTreeMap, net::Ipv4Addr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// Returns the address of a node in the nodes' /24. Node 1 has the one that ends in 101.
pub fn address(range: Ipv4Net, number: u8) -> Ipv4Addr {
    Ipv4Addr::from_bits(range.network().to_bits() + 100 + u32::from(number))
}

/// A connected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Whether the node runs a server.
    pub is_server: bool,
    /// The node's partition, at first 0. Nodes reach each other only within a partition.
    pub partition: u32,
}

/// The connected nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The nodes by their numbers.
    pub hosts: BTreeMap<u8, Host>,
}

impl Topology {
    /// Returns the nodes that serve the machine's clients: those of the partition with the most servers,
    /// where any quorum is.
    pub fn serving(&self) -> Vec<u8> {
        let members = |partition| {
            self.hosts
                .iter()
                .filter(move |(_, host)| host.partition == partition)
        };
        let servers = |partition| members(partition).filter(|(_, host)| host.is_server).count();
        let partitions = self.hosts.values().map(|host| host.partition);
        let best = partitions.max_by_key(|&partition| (servers(partition), Reverse(partition)));
        best.into_iter()
            .flat_map(members)
            .map(|(number, _)| *number)
            .collect()
    }

    /// Returns the servers among [`Self::serving`].
    pub fn serving_servers(&self) -> Vec<u8> {
        let mut serving = self.serving();
        serving.retain(|number| self.hosts[number].is_server);
        serving
    }

    /// Returns the ordered pairs of nodes in different partitions.
    pub(super) fn separated(&self) -> impl Iterator<Item = (u8, u8)> {
        self.hosts.iter().flat_map(|(from, one)| {
            let others = self
                .hosts
                .iter()
                .filter(|(_, other)| other.partition != one.partition);
            others.map(|(to, _)| (*from, *to))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(servers: u8, partitions: &[u32]) -> Topology {
        let host = |(number, &partition)| {
            (
                number,
                Host {
                    is_server: number <= servers,
                    partition,
                },
            )
        };
        Topology {
            hosts: (1..).zip(partitions).map(host).collect(),
        }
    }

    #[test]
    fn the_partition_with_the_most_servers_serves() {
        assert_eq!(topology(3, &[1, 0, 0, 0]).serving_servers(), [2, 3]);
        assert_eq!(topology(3, &[1, 1, 0, 0, 0]).serving(), [1, 2]);
        assert_eq!(topology(3, &[1, 2, 0, 0]).serving(), [3, 4]);
        assert!(topology(0, &[]).serving().is_empty());
    }

    #[test]
    fn partitions_are_separated_both_ways() {
        let pairs: Vec<_> = topology(1, &[0, 1, 1]).separated().collect();
        assert_eq!(pairs, [(1, 2), (1, 3), (2, 1), (3, 1)]);
    }
}
