//! The nodes that are machines of their own: those of a kind cluster.

use anyhow::{Context as _, Result};
use skiff_node_agent::Machine;
pub use skiff_node_agent::machine::PROGRAM;

use crate::{
    paths::Paths,
    topology::{self, Node, NodeId, Profile},
};

/// The search path of commands in a node.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The names under which a node has skiff's binary.
pub const TOOLS: &[&str] = &[
    "containerd",
    "crictl",
    "ctr",
    "systemctl",
    "update-ca-certificates",
];

/// Returns the agent's settings for the node with this profile.
pub fn config(profile: Profile) -> Machine {
    Machine {
        name: profile.name,
        mounts: profile.mounts.into_iter().map(Into::into).collect(),
        tools: TOOLS,
    }
}

/// Returns the agent's settings for the node with these directories, if it is a machine.
pub fn config_of(node: &Paths, name: &str) -> Result<Option<Machine>> {
    if !topology::is_of_kind(node)? {
        return Ok(None);
    }
    let added = || Profile {
        name: name.to_owned(),
        ..Profile::default()
    };
    Ok(Some(config(topology::profile_of(node)?.unwrap_or_else(added))))
}

/// Moves the calling process, which must have one thread, into a running node. The process is root there,
/// and its children are in the node's PID namespace.
pub fn enter(cluster: &Paths, id: NodeId) -> Result<()> {
    let run_dir = Node::new(cluster, id).paths.run.join("agent");
    skiff_node_agent::machine::enter(&run_dir).with_context(|| format!("enter {id}"))
}
