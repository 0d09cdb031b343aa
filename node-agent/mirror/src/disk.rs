//! Keeps a pass from filling the disk, or the page cache with dirty pages.

use std::{
    collections::VecDeque,
    fs::File,
    io,
    os::fd::AsFd,
    thread::{self, JoinHandle},
};

use rustix::fs::{fstatfs, fstatvfs, syncfs};
use skiff_sys::range::{start_writeback, write_back};

use crate::{
    Error,
    blocks::PAGE,
    error::{Context as _, Result},
};

pub const EXT4: u32 = 0xef53;
pub const XFS: u32 = 0x5846_5342;
pub const BTRFS: u32 = 0x9123_683e;
pub const TMPFS: u32 = 0x0102_1994;

/// The caps on the reserve above the [`Floor`], which is otherwise a twentieth of the filesystem.
const MAX_RESERVE_BYTES: u64 = 1 << 30;
const MAX_RESERVE_INODES: u64 = 10_000;
const CHECK_EVERY_BYTES: u64 = 1 << 20;
/// Writeback starts after this much of a file. `MAX_BATCHES` such batches may be in flight.
const BATCH_BYTES: u64 = 8 << 20;
const MAX_BATCHES: usize = 8;
/// Files with fewer changes are left to a sync of the filesystem, which follows after `MAX_DIRTY_BYTES` of
/// them.
const MIN_BATCH_BYTES: u64 = 256 << 10;
const MAX_DIRTY_BYTES: u64 = 128 << 20;

/// Returns the magic number of a file's filesystem. It is 0 after a failure, and callers assume nothing about
/// an unknown filesystem.
pub fn filesystem(file: impl AsFd) -> u32 {
    fstatfs(file).map_or(0, |stat| stat.f_type as u32)
}

/// The free space below which the node evicts pods.
#[derive(Clone, Copy, Debug, Default)]
pub struct Floor {
    /// The size in bytes of the filesystem to which the floor applies. It identifies the filesystem, because
    /// a device number would miss the subvolumes of Btrfs.
    pub capacity: u64,
    /// Free bytes.
    pub bytes: u64,
    /// Free inodes.
    pub inodes: u64,
}

impl Floor {
    /// Fails unless an allocation in `dir` leaves the floor and a reserve free.
    pub fn check_space(self, dir: &File, bytes: u64, inodes: u64) -> Result<(), Error> {
        let stat = fstatvfs(dir).at("measure the free space of", b"")?;
        let [size, free] = [stat.f_blocks, stat.f_bavail].map(|blocks| blocks.saturating_mul(stat.f_frsize));
        let floor = if size == self.capacity {
            self
        } else {
            Self::default()
        };
        for (wanted, floor, size, free, max_reserve, unit) in [
            (bytes, floor.bytes, size, free, MAX_RESERVE_BYTES, "bytes"),
            (
                inodes,
                floor.inodes,
                stat.f_files,
                stat.f_favail,
                MAX_RESERVE_INODES,
                "inodes",
            ),
        ] {
            let needed = wanted
                .saturating_add(floor)
                .saturating_add(max_reserve.min(size / 20));
            // A filesystem without a limit has the size 0.
            if wanted > 0 && size > 0 && needed > free {
                return Err(Error::NoSpace { needed, free, unit });
            }
        }
        Ok(())
    }
}

/// Checks the reserve during a pass, because other programs write too and a peer's figures may be false.
pub struct Meter<'a> {
    dir: &'a File,
    floor: Floor,
    unchecked: u64,
}

impl<'a> Meter<'a> {
    pub fn new(dir: &'a File, floor: Floor) -> Self {
        Self {
            dir,
            floor,
            unchecked: 0,
        }
    }

    /// Accounts for bytes that are about to be allocated.
    pub fn spend(&mut self, bytes: u64) -> Result<()> {
        self.unchecked += bytes;
        if self.unchecked < CHECK_EVERY_BYTES {
            return Ok(());
        }
        self.unchecked = 0;
        self.floor.check_space(self.dir, bytes, 0)
    }
}

/// Starts the writeback of a pass's data as it is written. This makes nothing durable.
pub struct Flusher<'a> {
    /// A directory of the filesystem to sync. `None` disables the flusher.
    dir: Option<&'a File>,
    /// The files under writeback, each with the offset at which its batch ends.
    batches: VecDeque<(File, u64)>,
    batch_bytes: u64,
    dirty_bytes: u64,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl<'a> Flusher<'a> {
    pub fn new(dir: Option<&'a File>) -> Self {
        Self {
            dir,
            batches: VecDeque::new(),
            batch_bytes: 0,
            dirty_bytes: 0,
            syncing: None,
        }
    }

    /// Accounts for a write to the current file. Offsets ascend.
    pub fn wrote(&mut self, file: &File, offset: u64, length: u64) -> io::Result<()> {
        self.batch_bytes += length.next_multiple_of(PAGE);
        if self.batch_bytes >= BATCH_BYTES {
            self.end_batch(file, offset + length)?;
        }
        Ok(())
    }

    pub fn end_file(&mut self, file: &File) -> io::Result<()> {
        self.end_batch(file, 0)
    }

    /// Waits for the background sync. If nobody waits, the replica's own sync still reports its failure.
    fn await_sync(&mut self) -> io::Result<()> {
        self.syncing
            .take()
            .and_then(|thread| thread.join().ok())
            .unwrap_or(Ok(()))
    }

    fn end_batch(&mut self, file: &File, end: u64) -> io::Result<()> {
        let bytes = std::mem::take(&mut self.batch_bytes);
        let Some(dir) = self.dir else { return Ok(()) };
        if bytes >= MIN_BATCH_BYTES {
            start_writeback(file.as_fd(), 0, end)?;
            self.batches.push_back((file.try_clone()?, end));
        } else {
            self.dirty_bytes += bytes;
        }
        if self.batches.len() > MAX_BATCHES
            && let Some((oldest, end)) = self.batches.pop_front()
        {
            write_back(oldest.as_fd(), 0, end)?;
        }
        if self.dirty_bytes >= MAX_DIRTY_BYTES {
            self.dirty_bytes = 0;
            self.await_sync()?;
            let dir = dir.try_clone()?;
            self.syncing = Some(thread::Builder::new().spawn(move || Ok(syncfs(dir)?))?);
        }
        Ok(())
    }
}
