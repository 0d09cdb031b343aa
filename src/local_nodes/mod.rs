//! Several nodes on one machine: `skiff up --nodes` and `skiff node`. The main path is [`start::up`].
//!
//! Each node has its own directories and monitor, like a cluster of one node. Node 1 has the cluster's
//! directories, so other commands find the keys, kubeconfig and images where they always do. All processes
//! start in the user's namespaces; server and agent then enter their node's namespaces.
//!
//! The *switch* is the process that provides those namespaces and connects them ([`skiff_node_agent::lan`]).
//! [`crate::topology`] keeps the list of nodes.

pub mod add;
pub mod machine;
pub mod objects;
pub mod options;
mod rejoin;
pub mod remove;
pub mod start;
pub mod stop;
pub mod switch;
