//! Flags and commands for several nodes on one machine.

use clap::{Args, Subcommand};

use super::FormatArgs;
use crate::topology::NodeId;

#[derive(Args)]
pub struct NodeList {
    /// Names or numbers, such as node-2 or 2
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<NodeId>,
}

#[derive(Subcommand)]
pub enum NodeAction {
    /// List the nodes with their addresses and states, without asking the API
    #[command(alias = "ls")]
    List(FormatArgs),
    /// Create a node and wait until it is ready
    Add {
        /// Also run a server on it
        #[arg(long)]
        server: bool,
        /// Seconds to wait for the node to be ready
        #[arg(long, default_value_t = 60, value_name = "SECONDS")]
        timeout: u64,
    },
    /// Start stopped or killed nodes and wait until they are ready
    Start {
        #[command(flatten)]
        list: NodeList,
        /// Seconds to wait for the nodes to be ready
        #[arg(long, default_value_t = 60, value_name = "SECONDS")]
        timeout: u64,
    },
    /// Shut nodes down: they become NotReady, and their pods get their grace periods
    Stop {
        #[command(flatten)]
        list: NodeList,
        /// Seconds after which the remaining pods are killed
        #[arg(long, default_value_t = 60, value_name = "SECONDS")]
        timeout: u64,
        /// Do not ask, even if the other servers lose their quorum
        #[arg(long, short)]
        yes: bool,
    },
    /// Disconnect nodes and kill their processes, without notice to the cluster
    Kill {
        #[command(flatten)]
        list: NodeList,
        /// Then mark them NotReady and delete their pods, so that these are replaced at once
        #[arg(long)]
        evict: bool,
    },
    /// Drop all packets between these nodes and the others
    Partition(NodeList),
    /// End all partitions
    Heal,
    /// Shut a node down, take it out of the cluster and delete its data
    #[command(alias = "rm")]
    Remove {
        /// Its name or number
        node: NodeId,
        /// Delete its persistent volumes without asking
        #[arg(long, short)]
        yes: bool,
    },
    /// Stop the pods of the stopped node with these directories
    #[command(hide = true)]
    Clean {
        /// Send no stop signals
        #[arg(long)]
        kill: bool,
        /// Delete the pods' logs and emptyDir volumes too
        #[arg(long, conflicts_with = "kill")]
        purge: bool,
    },
    /// Supervise the switch
    #[command(hide = true)]
    SwitchMonitor,
}
