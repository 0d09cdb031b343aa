//! The names, rules and messages on which servers and nodes must agree, one module per subject.
//!
//! The crate does no I/O and knows no Kubernetes types. A server and a node may run different releases, so
//! everything that is serialized here must stay readable in both directions.

pub mod earlier_releases;
pub mod endpoints;
pub mod events;
pub mod gateway;
pub mod image;
pub mod ingress;
pub mod kubelet;
pub mod messages;
pub mod mounted_objects;
pub mod names;
pub mod placement;
pub mod ports;
pub mod privileges;
pub mod release;
pub mod selector;
pub mod sleep;
pub mod volume;
