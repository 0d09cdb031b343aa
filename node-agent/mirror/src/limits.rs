//! The sizes and times that shape a pass. Tests shrink them, so that small trees cross each limit.

use std::time::Duration;

/// The limits of one end of a pass.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The bytes after which the sender's turn ends.
    pub turn_bytes: u64,
    /// The bytes after which the receiver's turn ends, because the sender keeps them in memory.
    pub batch_bytes: u64,
    /// The age from which a change time is trusted. It exceeds the tick of any filesystem, and the duration
    /// of a direct write.
    pub settle_time: Duration,
    /// The mean number of entries in a page of the listing.
    pub page_entries: u128,
    /// The memory of a walk, for the names in the directories that it is in, and the paths of inodes with
    /// further names.
    pub walk_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            turn_bytes: 64 << 20,
            batch_bytes: 1 << 20,
            settle_time: Duration::from_secs(3),
            page_entries: 128,
            walk_bytes: 96 << 20,
        }
    }
}
