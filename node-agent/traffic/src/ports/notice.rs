//! The facts about a node's machine that other nodes need before they pull from a registry there.

use std::{collections::BTreeSet, net::IpAddr};

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// The annotation of a Node that holds its [`Notice`] as JSON.
pub(crate) const ANNOTATION: &str = "skiff.dev/machine";
/// The most addresses that a node publishes besides those in its status.
pub(crate) const MAX_ADDRESSES: usize = 64;

/// The content of the annotation. A Node without it counts as reserving no port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Notice {
    /// The machine's further addresses, at which node ports and load balancers answer too.
    pub addresses: Vec<IpAddr>,
    /// The TCP ports that are reserved for a registry, and that no tenant has.
    pub registry_ports: BTreeSet<u16>,
}

/// Returns the IP addresses of every type in a Node's status.
pub(crate) fn listed_addresses(node: &Node) -> Vec<IpAddr> {
    let entries = node.status.iter().flat_map(|status| &status.addresses).flatten();
    entries.filter_map(|entry| entry.address.parse().ok()).collect()
}

/// A node as the others see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownNode {
    /// The addresses in the Node's status.
    pub listed: Vec<IpAddr>,
    pub notice: Notice,
}

impl KnownNode {
    /// Returns the addresses of the node's machine: those in its status, and the further ones of its notice.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.listed.iter().chain(&self.notice.addresses).copied()
    }

    /// Whether the node's listeners answer at `ip`.
    pub fn has(&self, ip: IpAddr) -> bool {
        self.addresses().any(|address| address == ip)
    }
}
