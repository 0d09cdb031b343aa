//! The log format that a cluster has agreed on.
//!
//! Every member applies every log entry, so a member must not write a format that another cannot read. The
//! format in use is therefore replicated state, under [`KEY`]. The leader raises it once all members support
//! a newer one, and it never goes down. It also governs snapshots and the records under `/skiff/`, which
//! travel between members too.

use crate::Store;

/// Holds the cluster's log format as a decimal number. Absent means [`FIRST`].
pub const KEY: &str = "/skiff/log-format";
/// The format of release 0.1.0.
pub const FIRST: u8 = 1;
/// The newest format that this release reads and writes.
pub const NEWEST: u8 = 1;

impl Store {
    /// The cluster's log format, as applied here. Above [`NEWEST`] if a newer release raised it.
    pub fn log_format(&self) -> u8 {
        self.get(KEY.as_bytes()).map_or(FIRST, |entry| {
            // A value that this release cannot parse comes from a newer one.
            let text = String::from_utf8_lossy(&entry.value);
            text.parse().unwrap_or(u8::MAX)
        })
    }
}
