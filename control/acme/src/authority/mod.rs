//! The conversation with the CA.

pub mod account;
pub mod order;
mod transport;

pub use transport::Transport;
