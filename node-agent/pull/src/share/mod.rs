//! Exchanges cluster images and cached blobs with other nodes: [`Cluster`] sends requests to servers and
//! peers, and [`Holder`] answers theirs.
//!
//! The name of a cluster image is looked up at a server for each start of a container, after a read barrier.
//! A watch could lag behind the rollout that follows a push. `control/api/src/images` has the servers' side.

mod cluster;
mod holder;
mod uploads;

pub use self::{
    cluster::{Cluster, RequestError},
    holder::Holder,
};
