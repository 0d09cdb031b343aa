//! The store's directory: `FORMAT`, `LOCK`, `checkpoint`, `reserve`, `log/`.
//!
//! A first start that is killed at any point leaves a directory that the next start completes: `FORMAT` is
//! written atomically, before anything else.
//!
//! An old checkpoint is unlinked and never truncated, because someone may be copying it.

use std::{
    fs::{DirBuilder, File, TryLockError},
    io::{self, BufReader, BufWriter, Read, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use skiff_support::AtomicFile;

use crate::{checkpoint::Image, machine::CheckpointStorage};

/// How long to wait for the lock while its holder exits: a dropped store, or a killed process.
const LOCK_WAIT: Duration = Duration::from_secs(1);

/// The version of the directory's layout. A release opens only layouts that it knows.
pub(crate) const FORMAT: u32 = 1;

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("the store in {dir} is in use by another process")]
    Locked {
        /// The store's directory.
        dir: PathBuf,
    },
    /// A newer version wrote the directory, or it is not a store.
    #[error("the store in {dir} has format {found:?}; this version supports format {FORMAT}")]
    Format {
        /// The store's directory.
        dir: PathBuf,
        /// The content of the directory's format file.
        found: String,
    },
    /// There is data but no format file. The format is never guessed.
    #[error("{dir} contains store data but no FORMAT file")]
    NoFormat {
        /// The store's directory.
        dir: PathBuf,
    },
    /// Creating, reading or writing a file failed.
    #[error("{doing} {path}")]
    Io {
        /// The operation.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The checkpoint or the log is unreadable, or has lost data. Nothing was changed.
    #[error("{path} is corrupt: {reason}")]
    Damaged {
        /// The file, or the log's directory.
        path: PathBuf,
        /// The defect that was found.
        reason: String,
    },
    /// The log or Raft failed to start.
    #[error("open the log of the store")]
    Log(#[source] skiff_raft::OpenError),
    /// The log opened, but its entries could not be applied in time, or its disk is not writable.
    #[error("the store could not start: {0}")]
    Start(#[source] crate::Error),
    /// The directory to restore a snapshot into is not empty.
    #[error("the store in {dir} is not empty: move it away before restoring a snapshot")]
    NotEmpty {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The thread that was opening the store exited.
    #[error("opening the store failed")]
    Failed,
}

/// The open directory; holds the lock until dropped.
pub(crate) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        make_dir(path)?;
        let lock_path = path.join("LOCK");
        let lock = skiff_support::open_private(&lock_path).map_err(failed("open", &lock_path))?;
        let deadline = Instant::now() + LOCK_WAIT;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                Err(TryLockError::WouldBlock) => return Err(OpenError::Locked { dir: path.into() }),
                Err(TryLockError::Error(source)) => return Err(failed("lock", &lock_path)(source)),
            }
        }
        let directory = Self {
            path: path.into(),
            _lock: lock,
        };
        directory.check_format()?;
        make_dir(&directory.log())?;
        sync_dir(path).map_err(failed("fsync", path))?;
        Ok(directory)
    }

    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    pub fn checkpoint(&self) -> PathBuf {
        self.path.join("checkpoint")
    }

    /// Whether it is certain that nothing was ever stored. A directory that cannot be read is not empty.
    pub fn is_empty(&self) -> bool {
        self.checkpoint().try_exists().is_ok_and(|exists| !exists)
            && std::fs::read_dir(self.log()).is_ok_and(|mut files| files.next().is_none())
    }

    /// Reads the checkpoint, if there is one.
    pub fn read_checkpoint(&self) -> Result<Option<Image>, OpenError> {
        let path = self.checkpoint();
        match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(failed("open", &path)(source)),
            Ok(file) => Image::read(&mut BufReader::with_capacity(64 << 10, file))
                .map(Some)
                .map_err(|error| OpenError::Damaged {
                    path,
                    reason: error.to_string(),
                }),
        }
    }

    fn check_format(&self) -> Result<(), OpenError> {
        let path = self.path.join("FORMAT");
        let mut text = String::new();
        match File::open(&path).map(|file| file.take(64).read_to_string(&mut text)) {
            Ok(Ok(_)) if text == format!("{FORMAT}\n") => Ok(()),
            Ok(Ok(_)) => Err(OpenError::Format {
                dir: self.path.clone(),
                found: text.trim().into(),
            }),
            Ok(Err(source)) => Err(failed("read", &path)(source)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let exists = |path: PathBuf| path.try_exists().map_err(failed("inspect", &path));
                if exists(self.log())? || exists(self.checkpoint())? {
                    return Err(OpenError::NoFormat {
                        dir: self.path.clone(),
                    });
                }
                replace(&path, |file| file.write_all(format!("{FORMAT}\n").as_bytes()))
                    .map_err(failed("write", &path))
            }
            Err(source) => Err(failed("open", &path)(source)),
        }
    }
}

impl CheckpointStorage for Directory {
    fn replace(&self, write: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        replace(&self.checkpoint(), |file| {
            let mut out = BufWriter::with_capacity(64 << 10, SyncingFile(file));
            write(&mut out)?;
            // Not `flush`: `replace` has an fsync of its own.
            out.into_inner()?;
            Ok(())
        })
    }
}

/// A file whose `flush` syncs its data to disk.
struct SyncingFile<'a>(&'a File);

impl Write for SyncingFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Returns a function that converts the errors from opening the log at `path`.
pub(crate) fn log_failed(path: &Path) -> impl FnOnce(skiff_raft::OpenError) -> OpenError {
    let path = path.to_owned();
    move |error| {
        if error.is_damage() {
            OpenError::Damaged {
                path,
                reason: skiff_support::chain(&error),
            }
        } else {
            OpenError::Log(error)
        }
    }
}

/// Fails if the directory of a store that has existed is missing or empty: its file system may not be
/// mounted. Creates nothing.
pub(crate) fn check_not_gone(path: &Path) -> Result<(), OpenError> {
    let is_gone = match std::fs::read_dir(path) {
        Ok(mut files) => files.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    if is_gone {
        return Err(OpenError::Damaged {
            path: path.into(),
            reason: "all of its data is gone".into(),
        });
    }
    Ok(())
}

pub(crate) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Io { doing, path, source }
}

fn make_dir(path: &Path) -> Result<(), OpenError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed("create directory", path))
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns whether `path` is the temporary file of an interrupted [`replace`]. [`AtomicFile`] names it
/// `NAME.tmp`.
pub(crate) fn is_unfinished(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "tmp")
}

/// Replaces a file atomically and durably, with mode 0600.
pub(crate) fn replace(path: &Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    AtomicFile::new(path).private().write_with(write)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes the checkpoint a link to itself, so that every attempt to inspect it fails.
    fn break_checkpoint(dir: &Path) {
        std::os::unix::fs::symlink("checkpoint", dir.join("checkpoint")).unwrap();
    }

    #[test]
    fn a_directory_whose_checkpoint_cannot_be_inspected_is_not_empty() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path()).unwrap();
        assert!(directory.is_empty());
        break_checkpoint(dir.path());
        assert!(!directory.is_empty());
    }

    #[test]
    fn no_format_is_written_beside_a_checkpoint_that_cannot_be_inspected() {
        let dir = tempfile::tempdir().unwrap();
        break_checkpoint(dir.path());
        assert!(matches!(Directory::open(dir.path()), Err(OpenError::Io { .. })));
        assert!(!dir.path().join("FORMAT").exists());
    }
}
