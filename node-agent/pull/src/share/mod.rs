//! A node's part in the cluster's images: [`Cluster`] asks servers and peers, and [`Holder`] answers them.
//! docs/internals/images.md has the design.

mod cluster;
mod holder;
mod uploads;

pub use self::{
    cluster::{Cluster, RequestError},
    holder::Holder,
};
