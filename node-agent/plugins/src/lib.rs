//! Discovery of kubelet plugins, and gRPC over their Unix sockets.
//!
//! [`registry::run`] finds plugins and passes each to the [`Handler`] of its type, which calls it with a
//! [`Client`].

mod client;
pub mod registry;
mod watch;

pub use tonic::Code;

pub use self::{
    client::{CallError, Client, Stream},
    registry::{Handler, Plugin, Refusal},
    watch::DirWatch,
};
