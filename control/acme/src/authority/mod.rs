//! The ACME client: the account, orders, and the HTTP transport to the CA.

pub mod account;
pub mod order;
mod transport;

pub use transport::Transport;
