//! The network of a cluster whose nodes share one machine. The *switch* is the process that runs this
//! network: it owns one user namespace, and a network namespace for each node. `switch.rs` has the main path.
//!
//! ```text
//! a command: edits the Topology, connects to the socket ──► switch: loads the Topology, and applies it
//! a server or agent: connects to the socket             ◄── Report
//!                    enters the namespaces in it
//! ```
//!
//! ```text
//! machine     API, Ingress, NodePorts          loopback, DNS, outside
//!                      ║                                ▲
//! switch      ═════════▼════ router 10.243.0.1 ═════════╝
//!                      │ veth               │ veth
//! nodes       node-1 10.243.0.101    node-2 10.243.0.102
//!             server, agent, pods    agent, pods
//! ```
//!
//! The machine gets no link, route or rule. Within its namespace an agent works as root does: it masquerades,
//! and `hostNetwork` pods reach Services. All connections draw on the switch's budget of descriptors.
//!
//! An upgrade replaces the switch gracefully. After a crash, the next switch links the nodes' namespaces to a
//! new router. Nodes, pods and partitions stay, but connections to and from the machine break.

mod api;
mod balancers;
mod client;
mod demand;
mod directory;
mod forwarder;
mod machine_thread;
mod ports;
mod publications;
mod resolvers;
mod switch;
mod topology;

use std::{collections::BTreeMap, os::fd::RawFd};

use serde::{Deserialize, Serialize};
pub use skiff_pod_network::aliases::{Aliases, MACHINE, SUBNET};

pub use self::{
    client::{Attachment, SwitchError, sync},
    directory::{Container, Directory, OwnNode, PUBLISHED_API_PORT},
    publications::MappedPort,
    switch::{SwitchConfig, run},
    topology::{Host, Topology, address},
};

/// The switch's only message, as JSON. The error is a text for the user.
type Answer = Result<Report, String>;

/// The state of the switch.
#[derive(Serialize, Deserialize)]
pub struct Report {
    /// The switch's descriptor of each node's network namespace, and its inode.
    namespaces: BTreeMap<u8, (RawFd, u64)>,
    /// Ports and features that are unavailable, as texts for the user.
    pub warnings: Vec<String>,
}

/// Returns the address of a local node's router: the first of its /24.
pub(crate) fn router_of(node: std::net::IpAddr) -> Option<std::net::IpAddr> {
    ipnet::IpNet::new(node, 24).ok()?.hosts().next()
}
