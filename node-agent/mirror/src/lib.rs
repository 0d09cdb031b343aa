//! Keeps an exact copy of a directory tree, locally or over a stream. Every call blocks.
//!
//! ```text
//! source ── listing ──► plan ── hashes ──► diff ── blocks ──► fill ──► apply ──► verify ──► label
//! ```
//!
//! The main paths are in `send.rs`, `receive.rs` and `local.rs`. `source.rs` has the argument that no change
//! is missed, and `replica.rs` the atomic update. The crate's terms:
//! - A *pass* is one update of a *replica*, the copy. It is *live* if the source may change meanwhile, and
//!   otherwise *still*.
//! - A *label* is the caller's name for the exact and durable result of a still pass.
//! - A *stamp* is a hash of an inode's identity, size and times, which changes with any write.
//! - The *stage* holds the changes of an atomic pass until they are committed, and the *ballast* reserves the
//!   space to apply them.
//!
//! A pass has these steps:
//! 1. The source sends its sorted listing in pages. Pages that the replica has already travel as hashes.
//! 2. The replica merges the listing, its tree and its index into a plan, and checks free bytes and inodes.
//! 3. For each file that may differ, it sends the hashes of its blocks and gets the blocks that differ. A
//!    renamed file is sent again. A local pass on XFS or Btrfs clones files over 1 MiB instead.
//! 4. Both ends compare a digest of each such file. The replica compares its tree with the listing. In a
//!    still pass the source walks again too, and fails if an inode has changed.
//! 5. The replica syncs its filesystem and stores the label.
//!
//! A replica keeps owners as pods see them, modes, modification times, symlinks, hard links, FIFOs, overlay
//! whiteouts, holes and extended attributes. It does not keep access times, `chattr` flags, Btrfs properties,
//! space that was allocated but never written, or the labels of SELinux, Smack, IMA and EVM. Sockets and
//! mount points are left out with a warning. A device, an unreadable entry, an ID that either node does not
//! map, and an attribute or time that the target cannot store are permanent errors.
//!
//! `SKIFF_MIRROR_SEEDS=500` makes the tests run that many random histories, and cut the power of a loop
//! device at every step.

mod apply;
mod blocks;
mod disk;
mod entry;
mod error;
mod fill;
mod index;
mod limits;
mod link;
mod listing;
mod local;
mod memory;
mod node;
mod plan;
mod receive;
mod record;
mod replica;
mod send;
mod source;
#[cfg(test)]
mod tests;
mod tree;
mod workspace;
pub mod xattr;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use self::limits::Limits;
pub use self::{
    blocks::next_extent, disk::Floor, error::Error, replica::Replica, send::send, source::has_unmapped_owner,
};

/// The caller's promise about the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// The source may change. The copy is not consistent, and only shortens the next pass.
    Live,
    /// The source does not change. The copy is exact, or the pass fails with [`Error::Changed`].
    Still,
}

/// Observes and cancels passes from another thread.
#[derive(Debug, Default)]
pub struct Control {
    floor: Floor,
    limits: Limits,
    is_cancelled: AtomicBool,
    bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl Control {
    /// Returns a control whose passes stay clear of `floor`.
    pub fn above(floor: Floor) -> Self {
        Self {
            floor,
            ..Self::default()
        }
    }

    /// Fails the current pass and all later ones. A blocked stream, or an update that is committed, is not
    /// interrupted.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Returns the bytes that the current pass has copied or found unchanged.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed).min(self.total_bytes())
    }

    /// Returns the size of the source without holes; 0 until the current pass has listed it.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Relaxed)
    }

    /// Sets the progress of a pass, or of other work such as a restore.
    pub fn set_progress(&self, bytes: u64, total_bytes: u64) {
        self.set_bytes(bytes);
        self.total_bytes.store(total_bytes, Relaxed);
    }

    fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Relaxed);
    }

    fn check(&self) -> Result<(), Error> {
        crash_point();
        if self.is_cancelled.load(Relaxed) {
            return Err(Error::Cancelled);
        }
        Ok(())
    }
}

/// The outcome of a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The size of the source without holes.
    pub total_bytes: u64,
    /// The content that was transferred or cloned.
    pub changed_bytes: u64,
    /// The entries that were created, changed or removed.
    pub changed_entries: u64,
    /// Warnings about the first sockets and mount points, which are left out. Empty at a receiver.
    pub skipped: Vec<String>,
    /// The path of the first mount point, as it is shown to users.
    pub mount_point: Option<String>,
}

/// Marks a place at which tests kill the pass or cut the power.
fn crash_point() {
    #[cfg(test)]
    tests::crash_point();
}
