//! Disk space set aside so that a group of one can still write after its disk has filled up.
//!
//! On a single machine the log shares its disk with the pods, and deleting the pod that filled the disk is
//! itself a write. So a write that fails with ENOSPC shrinks the reserve file and is retried. From then on
//! [`Reserve::is_in_use`] tells callers to propose only what frees space, until the file has grown back. A
//! larger group does not use its reserve: another member takes over.

use std::{
    fs::File,
    io,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use skiff_support::{error_chain::is_disk_full, open_private};
use tokio::sync::watch;

use crate::roster::Members;

/// Released beyond the length of a write, for partial blocks and metadata. Small, since other writers take
/// what is left over.
const SLACK_BYTES: u64 = 16 << 10;

/// The location and size of the reserve file.
#[derive(Clone, Debug)]
pub struct ReserveConfig {
    /// On the log's filesystem.
    pub path: PathBuf,
    /// Must cover the writes in flight when the disk fills up.
    pub bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Reserve {
    file: Mutex<File>,
    bytes: u64,
    members: watch::Receiver<Members>,
    in_use: AtomicBool,
}

impl Reserve {
    /// Opens the file and allocates it as far as the disk allows.
    pub fn open(config: &ReserveConfig, members: watch::Receiver<Members>) -> io::Result<Self> {
        let file = open_private(&config.path)?;
        if let Err(error) = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, config.bytes) {
            tracing::warn!(%error, path = ?config.path, "cannot reserve disk space for deletions");
        }
        Ok(Self {
            file: Mutex::new(file),
            bytes: config.bytes,
            members,
            in_use: AtomicBool::new(false),
        })
    }

    /// Repeats a `write` of `length` bytes that failed with `error`, releasing space before each attempt.
    pub fn retry(
        &self,
        mut error: io::Error,
        length: u64,
        mut write: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        if self.members.borrow().voters.len() > 1 {
            return Err(error);
        }
        let file = self.file.lock();
        // Another process may take the released space first.
        while is_disk_full(&error) {
            // If the reserve cannot be inspected or shrunk, the write fails with its own error.
            let left = file.metadata().map_or(0, |found| found.len());
            if left == 0 || file.set_len(left.saturating_sub(length + SLACK_BYTES)).is_err() {
                break;
            }
            if !self.in_use.swap(true, Ordering::Relaxed) {
                tracing::warn!("the Raft log's disk is full; only deletions are accepted");
            }
            match write() {
                Ok(()) => return Ok(()),
                Err(again) => error = again,
            }
        }
        Err(error)
    }

    /// Returns whether space was taken from the reserve and cannot be put back yet.
    pub fn is_in_use(&self) -> bool {
        // While the allocation fails, the disk still counts as full.
        if self.in_use.load(Ordering::Relaxed)
            && let Some(file) = self.file.try_lock()
            && rustix::fs::fallocate(&*file, FallocateFlags::empty(), 0, self.bytes).is_ok()
        {
            tracing::info!("the Raft log has disk space again");
            self.in_use.store(false, Ordering::Relaxed);
        }
        self.in_use.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_voter_draws_on_its_reserve_and_only_until_it_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        let config = ReserveConfig {
            path: dir.path().join("reserve"),
            bytes: 4 * SLACK_BYTES,
        };
        let members = watch::Sender::new(Members::default());
        let reserve = Reserve::open(&config, members.subscribe()).unwrap();
        let left = || config.path.metadata().unwrap().len() / SLACK_BYTES;
        let full = || io::Error::from(io::ErrorKind::StorageFull);

        members.send_modify(|members| members.voters = vec![1, 2, 3]);
        assert!(reserve.retry(full(), 0, || Ok(())).is_err());
        members.send_modify(|members| members.voters = vec![1]);
        assert!(reserve.retry(io::ErrorKind::Other.into(), 0, || Ok(())).is_err());
        assert_eq!(left(), 4);

        reserve.retry(full(), 0, || Ok(())).unwrap();
        assert_eq!(left(), 3);
        assert!(reserve.retry(full(), 0, || Err(full())).is_err());
        assert_eq!(left(), 0);

        assert!(!reserve.is_in_use());
        assert_eq!(left(), 4);
    }
}
