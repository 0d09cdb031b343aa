//! Exchanges cluster images and cached blobs with other nodes: [`Cluster`] sends requests to servers and
//! peers, and [`Holder`] answers theirs. `docs/internals/images.md` has the design.

mod cluster;
mod holder;
mod uploads;

pub use self::{
    cluster::{Cluster, RequestError},
    holder::Holder,
};
