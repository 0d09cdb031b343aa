//! Small helpers for every process. They need no async runtime, so the OCI runtime can use them too.
//!
//! - [`absence`] tells a missing path from an unreadable one.
//! - [`age`] formats ages.
//! - [`atomic_file`] and [`versioned`] write and read state files.
//! - [`backoff`] spaces the attempts of a retry loop.
//! - [`boolean`] parses Go's booleans.
//! - [`duration`] parses Go's durations.
//! - [`error_chain`] prints and inspects the causes of an error.
//! - [`inheritance`] stops a directory from passing its ACL and group on.
//! - [`mod@remedy`] renders the commands that messages advise.
//! - [`temporary`] creates temporary files, and removes those of killed processes.

pub mod absence;
pub mod age;
pub mod atomic_file;
pub mod backoff;
pub mod boolean;
pub mod duration;
pub mod error_chain;
pub mod inheritance;
pub mod remedy;
pub mod temporary;
pub mod versioned;

use std::{fs::File, io, os::unix::fs::OpenOptionsExt as _, path::Path};

pub use self::{
    atomic_file::AtomicFile, backoff::Backoff, error_chain::chain, remedy::Remedy, temporary::Temporary,
};

/// Opens a file for reading and writing, and keeps its content. A missing file is created with access for its
/// owner only.
///
/// # Errors
/// As open(2).
pub fn open_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}
