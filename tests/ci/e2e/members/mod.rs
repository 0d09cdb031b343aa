//! A control plane of three members when one of them dies, hangs, moves, leaves or joins.

mod address;
pub mod agents;
mod apart;
mod audit;
mod clock;
mod disks;
mod failover;
mod forwarder;
mod keys;
mod membership;
mod quorum;
mod remote;
mod virtual_ip;
pub mod writers;
