//! Giving the space of removed files back without holding up the log.
//!
//! The last close of a removed file frees all its blocks at once. Where the disk is told of them (`discard`), that takes as long as dozens
//! of fsyncs, and the log's wait behind it. So a thread of its own cuts the file down in steps, with pauses, as RocksDB does
//! (`bytes_max_delete_chunk`). After a crash the file system frees what is left.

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

/// What is freed at once.
const STEP_BYTES: u64 = 1 << 20;
/// A pause is so many times as long as its step took.
const PAUSE_STEPS: u32 = 2;
/// So long after its removal the rest of a file goes at once: on a slow disk, files would pile up that no directory shows.
const PATIENCE: Duration = Duration::from_secs(2);

/// The thread that frees the files of one directory. It ends with the last of them.
pub(crate) struct Freeing(mpsc::Sender<Removed>);

impl Freeing {
    /// `health` hears of an fsync that fails: the kernel may tell nobody else.
    ///
    /// # Errors
    /// When the directory can't be opened, or there is no thread to be had.
    pub fn start(dir: &Path, health: Arc<FileHealth>) -> io::Result<Self> {
        let dir = File::open(dir)?;
        let (sender, files) = mpsc::channel::<Removed>();
        thread::Builder::new().name("raft-free".into()).spawn(move || {
            for removed in files {
                if let Err(error) = removed.cut_down(&dir, &health) {
                    tracing::debug!(%error, "a file of the log is freed at once");
                }
            }
        })?;
        Ok(Self(sender))
    }

    pub fn adopt(&self, file: File) -> FreedAside {
        FreedAside {
            file: Some(file),
            freeing: self.0.clone(),
        }
    }
}

/// An open file that goes to [`Freeing`] if it has no name any more when it is dropped.
pub(crate) struct FreedAside {
    file: Option<File>,
    freeing: mpsc::Sender<Removed>,
}

impl Deref for FreedAside {
    type Target = File;

    fn deref(&self) -> &File {
        self.file.as_ref().expect("it is there until it is dropped")
    }
}

impl Drop for FreedAside {
    fn drop(&mut self) {
        let is_removed = |file: &mut File| file.metadata().is_ok_and(|file| file.nlink() == 0);
        if let Some(file) = self.file.take_if(is_removed) {
            let deadline = Instant::now() + PATIENCE;
            self.freeing.send(Removed { file, deadline }).ok();
        }
    }
}

struct Removed {
    file: File,
    deadline: Instant,
}

impl Removed {
    fn cut_down(self, dir: &File, health: &FileHealth) -> io::Result<()> {
        // Or a loss of power might bring its name back with a part of it, which is damage in the middle of the log.
        dir.sync_all().inspect_err(|error| health.sync_failed(error))?;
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
        let (log, backup) = (dir.path().join("log"), dir.path().join("backup"));
        let (sender, removed) = mpsc::channel();
        let freeing = Freeing(sender);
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
            let removed = Removed {
                file: same.try_clone().unwrap(),
                deadline: Instant::now() + Duration::from_secs(seconds),
            };
            removed.cut_down(&File::open(dir).unwrap(), &health).ok();
            same.metadata().unwrap().len()
        };
        assert_eq!(left(&std::env::temp_dir(), 600), 0);
        assert_eq!(left(&std::env::temp_dir(), 0), length);
        assert!(health.sync_error().is_none());
        // It has no fsync.
        assert_eq!(left("/dev/null".as_ref(), 600), length);
        assert!(health.sync_error().is_some());
    }
}
