//! Controllers of the lifecycle of nodes, namespaces and custom resources, and the garbage collectors.

pub mod crd;
pub mod eviction;
pub mod expiry;
pub mod flowschema;
pub mod garbage;
pub mod migration;
pub mod namespace;
pub mod node;
pub mod podgc;
pub mod systempod;
