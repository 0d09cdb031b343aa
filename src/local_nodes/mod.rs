//! Several nodes on one machine: `skiff up --nodes` and `skiff node`. The main path is [`start::up`].
//!
//! Each node has its own directories and monitor, like a cluster of one node. Node 1 has the cluster's directories, so other commands find
//! the keys, kubeconfig and images where they always do. All processes start in the user's namespaces; server and agent then enter their
//! node's namespaces.
//!
//! The *switch* is the process that provides those namespaces and connects them ([`skiff_node_agent::lan`]). The *layout* is the stored
//! list of nodes.

pub mod command;
mod layout;
mod node;
mod objects;
pub mod options;
mod remove;
pub mod start;
mod state;
pub mod stop;
pub mod switch;

pub use self::{
    layout::{FILE as LAYOUT_FILE, Layout, MAX_NODES},
    node::{DIR, Node, NodeId, attachment},
    remove::Purge,
    state::{FILE as STATE_FILE, is_running, lock, machine_port, running_options},
};
