//! Automatic certificates for Ingresses and Gateways, by ACME (RFC 8555) with the HTTP-01 challenge. It runs
//! on the leader, and keeps all its state in API objects, so that it can be stopped anywhere.
//!
//! ```text
//! Ingresses, Gateways ─► plan ─► controller ─► issuer ◄─► authority (the CA)
//!                                                ├─► order history: orders and limits of one namespace
//!                                                ├─► challenges, which the nodes answer
//!                                                └─► the TLS Secret, and events
//! ```
//!
//! The main path starts at [`run`] in `controller.rs`, and goes on in `issuer/mod.rs`. The crate's terms:
//! - The *plan* lists the certificates that each namespace requests and may have.
//! - The *order history* is the stored record of a namespace's orders, on which its rate limits rest.

mod authority;
mod certificate;
mod config;
mod controller;
mod error;
mod issuer;
mod mirror;
mod objects;
mod plan;
pub mod renewals;

pub use config::{Config, ConfigError, ExternalAccount, Settings};
pub use controller::run;

/// The name of the controller's ServiceAccount, and the source of its events.
pub const IDENTITY: &str = "acme-controller";
