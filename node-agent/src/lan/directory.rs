//! The members of the network that joins a user's kind clusters, as one switch knows them. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use skiff_pod_network::aliases::{self, AliasedNode, Aliases};

use super::address;

/// The port of the API at the addresses of a control plane.
pub const PUBLISHED_API_PORT: u16 = 6443;
/// Docker also resolves each name with that of the network after it.
const DOMAIN: &str = "kind";

/// A container of the real Docker or podman.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// The program and the daemon of its engine.
    #[serde(default)]
    pub engine: String,
    /// Its name, and then its aliases.
    pub names: Vec<String>,
    /// Its address in a network of its engine, for the ports that it does not publish.
    pub address: Option<IpAddr>,
    /// Its published TCP ports, each with the machine's address that leads to it.
    pub ports: BTreeMap<u16, SocketAddr>,
}

impl Container {
    /// Whether anything leads to the container. One that has stopped has neither an address nor ports.
    fn is_reachable(&self) -> bool {
        self.address.is_some() || !self.ports.is_empty()
    }
}

/// A node of the switch's own cluster, whether or not it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnNode {
    /// The name of its Node.
    pub name: String,
    /// Whether the node runs a server.
    pub is_server: bool,
}

/// The nodes and containers of the network. It is empty for a cluster outside the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// The cluster's nodes by their numbers.
    pub own: BTreeMap<u8, OwnNode>,
    /// The published addresses of the other clusters' nodes, by their names.
    pub others: BTreeMap<String, Ipv4Addr>,
    /// The connected containers by their addresses in the network.
    pub containers: BTreeMap<Ipv4Addr, Container>,
    /// The addresses that containers have had, and that clients may still remember.
    pub released: BTreeSet<Ipv4Addr>,
    /// The reasons why members are missing, as texts for the user.
    pub faults: Vec<String>,
}

impl Directory {
    /// Returns the addresses of the cluster's nodes, whose servers listen on `api_port`.
    pub(super) fn aliased_nodes(&self, aliases: Aliases, api_port: u16) -> Vec<AliasedNode> {
        let aliased = |(number, node): (&u8, &OwnNode)| AliasedNode {
            published: address(aliases.published, *number),
            real: address(aliases.real, *number),
            moved_port: node.is_server.then_some((PUBLISHED_API_PORT, api_port)),
        };
        self.own.iter().map(aliased).collect()
    }

    /// Returns the address of each name. None is on loopback, because resolvers and proxies distrust such
    /// answers.
    pub(super) fn records(&self, aliases: Aliases) -> BTreeMap<String, IpAddr> {
        let mut records = BTreeMap::new();
        let mut add = |name: &str, address: Ipv4Addr| {
            records.insert(name.to_owned(), address.into());
            records.insert(format!("{name}.{DOMAIN}"), address.into());
        };
        // A container that has stopped keeps its aliases, which its successor may have too. The last wins.
        let mut containers = Vec::from_iter(&self.containers);
        containers.sort_by_key(|(_, container)| container.is_reachable());
        for (address, container) in containers {
            for name in &container.names {
                add(name, aliases::routed(*address));
            }
        }
        for (name, address) in &self.others {
            add(name, aliases::routed(*address));
        }
        // The nodes that `skiff node add` creates have the same names in all clusters, so the own come last.
        for (number, node) in &self.own {
            add(&node.name, address(aliases.real, *number));
        }
        records
    }

    /// Whether the machine, a node or a container has this address.
    pub(super) fn has(&self, aliases: Aliases, published: Ipv4Addr) -> bool {
        let mut own = self.own.keys().map(|number| address(aliases.published, *number));
        published == aliases::MACHINE
            || self.containers.contains_key(&published)
            || self.others.values().any(|other| *other == published)
            || own.any(|own| own == published)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_alias_leads_to_the_container_that_runs() {
        let aliases = Aliases {
            published: "127.243.1.0/24".parse().unwrap(),
            real: "10.243.0.0/24".parse().unwrap(),
        };
        for running in [2, 3] {
            let container = |last: u8| Container {
                engine: "docker".into(),
                names: vec![format!("db-{last}"), "db".into()],
                address: (last == running).then_some([192, 0, 2, 2].into()),
                ports: BTreeMap::new(),
            };
            let containers = [2, 3].map(|last| ([127, 243, 0, last].into(), container(last)));
            let directory = Directory {
                containers: containers.into(),
                ..Directory::default()
            };
            assert_eq!(
                directory.records(aliases)["db"],
                IpAddr::from([240, 243, 0, running])
            );
        }
    }
}
