//! Small helpers for every process. They need no async runtime, so the OCI runtime can use them too.
//!
//! - [`atomic_file`] and [`versioned`] write and read state files.
//! - [`backoff`] spaces the attempts of a retry loop.
//! - [`duration`] parses Go's durations.
//! - [`error_chain`] prints and inspects the causes of an error.

pub mod atomic_file;
pub mod backoff;
pub mod duration;
pub mod error_chain;
pub mod versioned;

pub use self::{atomic_file::AtomicFile, backoff::Backoff, error_chain::chain};
