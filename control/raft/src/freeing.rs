//! Frees the space of unlinked files without stalling the log.
//!
//! The last close of an unlinked file frees all its blocks at once. With the mount option `discard` that
//! takes as long as dozens of fsyncs, and the log's fsyncs wait behind it. So a separate thread truncates the
//! file in steps, with pauses, as RocksDB does (`bytes_max_delete_chunk`). After a crash the file system
//! frees the rest.

use std::{
    fs::File,
    io,
    ops::Deref,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use crate::files::FileHealth;

/// Bytes freed per step.
const STEP_BYTES: u64 = 1 << 20;
/// The length of a pause, as a multiple of its step's duration.
const PAUSE_STEPS: u32 = 2;
/// The time after unlinking at which the rest of a file is freed at once. On a slow disk, unlinked files
/// would otherwise pile up.
const FREE_TIMEOUT: Duration = Duration::from_secs(2);

/// The handle of the thread that frees the files of one directory. The thread exits after the last file.
pub(crate) struct SpaceReclaimer(mpsc::Sender<UnlinkedFile>);

impl SpaceReclaimer {
    /// Starts the thread. A failed fsync is recorded in `health`, because the kernel may report it only once.
    ///
    /// # Errors
    /// The directory cannot be opened, or the thread cannot be spawned.
    #[expect(
        clippy::disallowed_methods,
        reason = "without this thread, files are freed at once"
    )]
    pub fn start(dir: &Path, health: Arc<FileHealth>) -> io::Result<Self> {
        let dir = File::open(dir)?;
        let (sender, files) = mpsc::channel::<UnlinkedFile>();
        thread::Builder::new().name("raft-free".into()).spawn(move || {
            for removed in files {
                if let Err(error) = removed.cut_down(&dir, &health) {
                    tracing::debug!(%error, "a file of the log is freed at once");
                }
            }
        })?;
        Ok(Self(sender))
    }

    pub fn adopt(&self, file: File) -> DeferredFreeFile {
        DeferredFreeFile {
            file: Some(file),
            freeing: self.0.clone(),
        }
    }
}

/// An open file that is handed to [`SpaceReclaimer`] on drop if it has been unlinked.
pub(crate) struct DeferredFreeFile {
    file: Option<File>,
    freeing: mpsc::Sender<UnlinkedFile>,
}

impl Deref for DeferredFreeFile {
    type Target = File;

    fn deref(&self) -> &File {
        self.file.as_ref().expect("it is there until it is dropped")
    }
}

impl Drop for DeferredFreeFile {
    fn drop(&mut self) {
        // A file that cannot be inspected may still have a name, so it is closed and never truncated.
        let is_removed = |file: &mut File| file.metadata().is_ok_and(|file| file.nlink() == 0);
        if let Some(file) = self.file.take_if(is_removed) {
            let deadline = Instant::now() + FREE_TIMEOUT;
            self.freeing.send(UnlinkedFile { file, deadline }).ok();
        }
    }
}

struct UnlinkedFile {
    file: File,
    deadline: Instant,
}

impl UnlinkedFile {
    fn cut_down(self, dir: &File, health: &FileHealth) -> io::Result<()> {
        // Persist the unlink first, or a power loss might bring the file back truncated, which is corruption
        // in the middle of the log.
        if let Err(error) = dir.sync_all() {
            health.sync_failed(&error);
            return Err(error);
        }
        let mut length = self.file.metadata()?.len();
        while length > 0 && Instant::now() < self.deadline {
            length = length.saturating_sub(STEP_BYTES);
            let begun = Instant::now();
            self.file.set_len(length)?;
            let left = self.deadline.saturating_duration_since(Instant::now());
            thread::sleep(left.min(PAUSE_STEPS * begun.elapsed()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_has_another_name_is_left_whole() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let backup = dir.path().join("backup");
        let (sender, removed) = mpsc::channel();
        let freeing = SpaceReclaimer(sender);
        let [first, second] = [(); 2].map(|()| freeing.adopt(File::create(&log).unwrap()));
        std::fs::hard_link(&log, &backup).unwrap();
        std::fs::remove_file(log).unwrap();
        drop(first);
        assert!(removed.try_recv().is_err());
        std::fs::remove_file(backup).unwrap();
        drop(second);
        assert!(removed.try_recv().is_ok());
    }

    #[test]
    fn a_file_is_cut_down_only_in_time_and_when_its_removal_is_on_disk() {
        let length = 2 * STEP_BYTES + 1;
        let health = FileHealth::default();
        let left = |dir: &Path, seconds| {
            let same = tempfile::tempfile().unwrap();
            same.set_len(length).unwrap();
            let removed = UnlinkedFile {
                file: same.try_clone().unwrap(),
                deadline: Instant::now() + Duration::from_secs(seconds),
            };
            removed.cut_down(&File::open(dir).unwrap(), &health).ok();
            same.metadata().unwrap().len()
        };
        assert_eq!(left(&std::env::temp_dir(), 600), 0);
        assert_eq!(left(&std::env::temp_dir(), 0), length);
        assert!(health.sync_error().is_none());
        // `/dev/null` does not support fsync.
        assert_eq!(left("/dev/null".as_ref(), 600), length);
        assert!(health.sync_error().is_some());
    }
}
