//! Gives a command of the host a network namespace in the pod network, for `skiff exec`.
//!
//! ```text
//! skiff exec ──connects to <run>/exec.sock──► agent: creates a namespace, and attaches it like a pod's
//!            ◄──────────── Grant ────────────
//! enters it, and executes the command         forwards the API's loopback ports; detaches when the process exits
//! ```
//!
//! The command needs a namespace of its own, because Service translation and egress apply only to packets
//! that enter the node namespace, as those of pods do.

mod client;
mod etc;
mod server;

use std::{net::Ipv4Addr, os::fd::RawFd};

use serde::{Deserialize, Serialize};

pub use self::client::enter;
pub(crate) use self::server::start;

const SOCKET: &str = "exec.sock";

/// The agent's only message, as JSON. The error is a text for the user.
type Answer = Result<Grant, String>;

#[derive(Serialize, Deserialize)]
struct Grant {
    /// The agent's descriptor of the namespace, which stays open while the client's process lives.
    namespace: RawFd,
    dns: Ipv4Addr,
    domain: String,
    /// The file that has the search domains.
    resolv_conf: crate::ResolvConf,
}
