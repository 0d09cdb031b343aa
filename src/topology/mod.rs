//! The nodes of a cluster that has several on this machine: which there are, where their directories are, and
//! which of them run.
//!
//! The *layout* is the stored list of nodes, and the *state* says which of them are connected. The module
//! `local_nodes` changes both.
//!
//! | file | contents |
//! | --- | --- |
//! | `local-nodes.json` in the data directory | the layout: the nodes, their range and their profiles |
//! | `nodes/node-N` there, and `nN` in the run directory | the directories of node N, except node 1 |
//! | `nodes/node-N/agent/images` | a link to node 1's image store |
//! | `topology.json` in the run directory | the state: the flags, the connected nodes and their partitions |
//! | `switch.sock` there | each connection of the cluster's user makes the switch apply the state |

mod layout;
pub mod network;
mod node;
mod profile;
mod state;

use anyhow::Result;

pub use self::{
    layout::{Layout, SizeArgs},
    node::{DIR, Node, NodeId, attachment, cluster_of, owner_of},
    profile::{MountedPath, PortMapping, Profile},
    state::{State, has_processes, is_running, machine_address, machine_port},
};
use crate::paths::Paths;

/// Returns the directories of the named node, or the cluster's.
pub fn paths_of(cluster: &Paths, id: Option<NodeId>) -> Result<Paths> {
    match id {
        Some(id) => Ok(Layout::load(cluster)?.select(cluster, &[id])?.remove(0).paths),
        None => Ok(cluster.clone()),
    }
}

/// Returns the profile of the node with these directories, if it is a local node that has one.
pub fn profile_of(node: &Paths) -> Result<Option<Profile>> {
    let Some((id, cluster)) = node::locate(&node.data) else {
        return Ok(None);
    };
    Ok(Layout::read(cluster)?.profiles.remove(&id))
}

/// Returns whether the node with these directories belongs to a kind cluster. A node that was added to one
/// later does, although it has no profile.
pub fn is_of_kind(node: &Paths) -> Result<bool> {
    match node::locate(&node.data) {
        Some((_, cluster)) => Ok(!Layout::read(cluster)?.profiles.is_empty()),
        None => Ok(false),
    }
}

/// Returns the first node that has an agent and is not cut off; `None` in a cluster of one node.
pub fn serving_node(cluster: &Paths) -> Result<Option<NodeId>> {
    let serving = State::load(cluster)?.unwrap_or_default().topology.serving();
    Ok(serving
        .into_iter()
        .map(NodeId)
        .find(|id| Node::new(cluster, *id).process("agent").is_some()))
}

/// Returns the directories of a server that runs and is not cut off; `None` in a cluster of one node.
pub fn serving_server(cluster: &Paths) -> Result<Option<Paths>> {
    let topology = State::load(cluster)?.unwrap_or_default().topology;
    let servers = topology.serving_servers().into_iter();
    let mut nodes = servers.map(|number| Node::new(cluster, NodeId(number)));
    let running = nodes.find(|node| node.process("server").is_some());
    Ok(running.map(|node| node.paths))
}
