//! Data stays, a node has one machine, and a tenant or a stranger cannot stop the cluster.

mod agent;
mod data;
mod descriptors;
mod identity;
mod ingress;
mod memory;
mod ports;
mod proxy;
mod wide_services;
