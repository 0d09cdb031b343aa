//! The control plane of one member: store, API server, controllers, scheduler and PKI wired together.
//!
//! [`member::start`] is the main path: keys → store (replicated through [`peers`]) → API server → [`members`]
//! → controllers while this member leads.
//!
//! A *member* is a server in the Raft group, and its *peers* are the other members. A member's *record* is
//! its entry in the store. A *registration* ties a node's name to the key of one machine. The *stage* says
//! how far a rotation of the cluster's keys has got.

mod certificate_names;
mod controllers;
mod earlier_releases;
mod gateways;
mod join;
mod later_policies;
pub mod member;
pub mod members;
pub mod peers;
pub mod pki;
mod restored;
mod role;
mod snapshots;
#[cfg(test)]
mod spawns;
pub mod standalone;
mod threads;

pub use certificate_names::FindLocalNames;
pub use role::{FindLocalNode, LocalNode};
pub use skiff_acme as acme;
pub use skiff_api::{
    Component, DualRange, Issuer, Registry, SigningKey, Status, administration, audit, confirmation,
    first_version_with_gate, is_restricted_node_label, oidc, resources_of, set_commit,
};
pub use skiff_controllers::{Pool, PoolNetwork, pod_ranges};
pub use skiff_resources::validate::names::{dns1123_label, label_value, qualified_name};
pub use skiff_schema::{KUBERNETES_MAJOR, KUBERNETES_MINOR, KubernetesVersion};
pub use skiff_store::{OpenError, Store, snapshot};
