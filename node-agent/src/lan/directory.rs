//! The members of the network that joins a user's kind clusters, as one switch knows them. No I/O.

use std::{
    collections::BTreeMap,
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
        for (address, container) in &self.containers {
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
