//! Implements `raft-engine`'s file system trait for the log.
//!
//! The default implementation is unsuitable: `raft-engine` panics when an fsync fails, and a failed disk must
//! close the store, not end the process. So `sync` never fails here: it keeps the first error in
//! [`FileHealth`], which the writer checks afterwards (see `log.rs`). This module also counts fsyncs, and
//! creates files with mode 0600.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use rustix::{fs::FallocateFlags, io::Errno};
use skiff_support::open_private;

use crate::{
    direct::Appender,
    freeing::{DeferredFreeFile, SpaceReclaimer},
    reserve::Reserve,
};

/// Bytes that can still be written to the disk that `path` is on.
///
/// # Errors
/// Those of statvfs(3).
pub fn free_space(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Whether the error is a possibly temporary lack of space or file descriptors.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    skiff_support::error_chain::is_disk_full(error)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Counters and errors of the log's files.
#[derive(Debug, Default)]
pub(crate) struct FileHealth {
    syncs: AtomicU64,
    written: AtomicU64,
    sync_error: Mutex<Option<String>>,
    no_space: AtomicBool,
    pub(crate) reserve: OnceLock<Reserve>,
    /// The error with which this crate's unit tests make every write fail.
    #[cfg(test)]
    pub write_fault: Mutex<Option<io::ErrorKind>>,
    /// The error with which this crate's unit tests make every fsync fail.
    #[cfg(test)]
    pub sync_fault: Mutex<Option<io::ErrorKind>>,
}

impl FileHealth {
    /// Number of fsyncs since the log was opened.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Number of bytes written since the log was opened.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// The first fsync error, if there was one. After it nothing on this log may be trusted to be durable:
    /// the kernel may have dropped the dirty pages (fsync(2), EIO), so trying again proves nothing.
    pub fn sync_error(&self) -> Option<String> {
        self.sync_error.lock().clone()
    }

    pub(crate) fn sync_failed(&self, error: &io::Error) {
        self.sync_error.lock().get_or_insert_with(|| error.to_string());
    }

    /// Whether a write failed for lack of space since the last call.
    pub(crate) fn take_no_space(&self) -> bool {
        self.no_space.swap(false, Ordering::Relaxed)
    }
}

/// Plain files under the log's directory.
pub(crate) struct LogFiles {
    pub health: Arc<FileHealth>,
    pub cuts: Truncations,
    pub freeing: SpaceReclaimer,
}

/// An open log file.
pub(crate) struct LogFile {
    file: DeferredFreeFile,
    path: PathBuf,
    health: Arc<FileHealth>,
    cuts: Truncations,
}

/// The tails that the engine truncated during recovery. They are written back when the last clone is dropped,
/// unless [`Truncations::forget`] was called.
#[derive(Clone, Default)]
pub(crate) struct Truncations(Arc<Mutex<Vec<Truncation>>>);

struct Truncation {
    file: File,
    at: u64,
    bytes: Vec<u8>,
}

impl Truncations {
    /// Makes the truncations permanent.
    pub fn forget(&self) {
        for mut cut in self.0.lock().drain(..) {
            cut.bytes.clear();
        }
    }
}

impl Drop for Truncation {
    fn drop(&mut self) {
        if !self.bytes.is_empty()
            && let Err(error) = self.file.write_all_at(&self.bytes, self.at)
        {
            tracing::error!(%error, "failed to restore the truncated tail of the log");
        }
    }
}

/// A position in an open log file, for reading.
pub(crate) struct Cursor {
    file: Arc<LogFile>,
    offset: u64,
}

/// The end of a log file, for writing.
pub(crate) struct Writer {
    at: Cursor,
    appender: Appender,
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Writer;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        #[cfg(test)]
        if *self.health.write_fault.lock() == Some(io::ErrorKind::StorageFull) {
            return Err(self.full());
        }
        // Check for a spare file descriptor: the engine opens the directory next, to fsync it, and panics if
        // it cannot.
        let opened = open_private(path.as_ref()).and_then(|file| file.try_clone().map(|_| file));
        let file = opened.map_err(|error| {
            if !is_shortage(&error) {
                return error;
            }
            tracing::error!(%error, "failed to start a new log segment");
            self.full()
        })?;
        Ok(self.wrap(file, path.as_ref()))
    }

    fn open<P: AsRef<Path>>(&self, path: P, perm: Permission) -> io::Result<LogFile> {
        let file = OpenOptions::new()
            .read(true)
            .write(perm == Permission::ReadWrite)
            .open(&path)?;
        Ok(self.wrap(file, path.as_ref()))
    }

    /// Deletes a file, unless an fsync has failed: then the data that replaces the file may not be on disk.
    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        match self.health.sync_error() {
            Some(error) => Err(io::Error::other(error)),
            None => std::fs::remove_file(path),
        }
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn new_reader(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0 })
    }

    fn new_writer(&self, file: Arc<LogFile>) -> io::Result<Writer> {
        Ok(Writer {
            appender: Appender::new(&file.path),
            at: Cursor { file, offset: 0 },
        })
    }
}

impl LogFiles {
    fn wrap(&self, file: File, path: &Path) -> LogFile {
        LogFile {
            file: self.freeing.adopt(file),
            path: path.to_owned(),
            health: self.health.clone(),
            cuts: self.cuts.clone(),
        }
    }

    fn full(&self) -> io::Error {
        self.health.no_space.store(true, Ordering::Relaxed);
        no_space()
    }
}

/// `raft-engine` recognises a full disk by the word `nospace` in the text.
fn no_space() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "nospace")
}

impl Handle for LogFile {
    /// Truncates the file and remembers its tail. The engine calls this only during recovery, for data that
    /// it finds corrupt.
    fn truncate(&self, offset: usize) -> io::Result<()> {
        let at = offset as u64;
        let mut bytes = vec![0; self.file_size()?.saturating_sub(offset)];
        self.file.read_exact_at(&mut bytes, at)?;
        self.file.set_len(at)?;
        self.cuts.0.lock().push(Truncation {
            file: self.file.try_clone()?,
            at,
            bytes,
        });
        Ok(())
    }

    fn file_size(&self) -> io::Result<usize> {
        Ok(self.file.metadata()?.len() as usize)
    }

    fn sync(&self) -> io::Result<()> {
        let result = self.file.sync_data();
        #[cfg(test)]
        let result = self
            .health
            .sync_fault
            .lock()
            .map_or(result, |kind| Err(kind.into()));
        self.health.syncs.fetch_add(1, Ordering::Relaxed);
        if let Err(error) = result {
            self.health.sync_failed(&error);
        }
        Ok(())
    }
}

impl Read for Cursor {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.file.file.read_at(buf, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl Write for Writer {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let LogFile { file, health, .. } = &*self.at.file;
        let mut append = || {
            #[cfg(test)]
            if let Some(kind) = *health.write_fault.lock() {
                return Err(kind.into());
            }
            self.appender.append(file, buf, self.at.offset)
        };
        let result = match (append(), health.reserve.get()) {
            (Err(error), Some(reserve)) => reserve.retry(error, buf.len() as u64, append),
            (result, _) => result,
        };
        match result {
            Ok(()) => {
                health.written.fetch_add(buf.len() as u64, Ordering::Relaxed);
                self.at.offset += buf.len() as u64;
                Ok(buf.len())
            }
            Err(error) if is_shortage(&error) => {
                health.no_space.store(true, Ordering::Relaxed);
                Err(no_space())
            }
            Err(error) => Err(error),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(by) => self.offset.checked_add_signed(by),
            SeekFrom::End(by) => self.file.file.metadata()?.len().checked_add_signed(by),
        };
        self.offset = offset.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        Ok(self.offset)
    }
}

impl Seek for Writer {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at.seek(to)
    }
}

impl WriteExt for Writer {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.at.file.file.set_len(offset as u64)?;
        self.at.offset = offset as u64;
        self.appender.resized(offset as u64);
        Ok(())
    }

    /// Preallocates space, so that an fsync need not write a new length. Best effort: the engine logs a
    /// failure and continues.
    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        let offset = offset as u64;
        let size = size as u64;
        match rustix::fs::fallocate(&*self.at.file.file, FallocateFlags::empty(), offset, size) {
            Ok(()) => self.appender.resized(offset + size),
            Err(Errno::OPNOTSUPP) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}
