//! rustic's view of a claim's files in the store.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use skiff_backup_repository::{Depth, Error as StoreError, Store};

use super::Error;

const MAX_READ_BYTES: u64 = 512 << 20;
/// The size of the aligned windows in which small blobs are read, because their neighbours are usually needed
/// next.
const WINDOW_BYTES: u64 = 1 << 20;
const CACHED_WINDOWS: usize = 24;

/// A callback for each advance of the job, with the bytes that a restore has written and its total.
pub(crate) type Progress = Box<dyn Fn(u64, u64) + Send + Sync>;

pub(super) struct Backend {
    pub store: Store,
    pub dir: String,
    progress: Progress,
    /// The arguments of `progress`.
    pub restored: Mutex<(u64, u64)>,
    /// The path and content of the snapshot that rustic believes it has written.
    pub withheld: Mutex<Option<(String, Bytes)>>,
    rate: Option<u64>,
    /// The time at which the bytes transferred so far fit the rate.
    paced_until: Mutex<Instant>,
    /// The cached windows with their pack and offset, the latest first.
    windows: Mutex<VecDeque<(Id, u64, Bytes)>>,
    /// Whether an operation has failed. Nothing is written or deleted for rustic afterwards, even if it
    /// ignores that failure.
    is_closed: AtomicBool,
    failure: Mutex<Option<StoreError>>,
    /// The packs written since the last attempt to write an index, to which no index can refer.
    unindexed: Mutex<Vec<String>>,
}

impl Backend {
    pub fn new(store: Store, dir: String, rate: Option<u64>, progress: Progress) -> Self {
        Self {
            store,
            dir,
            progress,
            restored: Mutex::default(),
            withheld: Mutex::default(),
            rate: rate.filter(|&rate| rate > 0),
            paced_until: Mutex::new(Instant::now()),
            windows: Mutex::default(),
            is_closed: AtomicBool::new(false),
            failure: Mutex::default(),
            unindexed: Mutex::default(),
        }
    }

    pub fn report_progress(&self) {
        let (bytes, total_bytes) = *self.restored.lock();
        (self.progress)(bytes, total_bytes);
    }

    /// Fails all further work of rustic.
    pub fn close(&self, cause: StoreError) {
        self.failure.lock().get_or_insert(cause);
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Ends a failed job, and returns its first cause. Deletes the packs that retries would otherwise pile
    /// up.
    pub fn abort(&self, error: Error) -> Error {
        self.is_closed.store(true, Ordering::SeqCst);
        // A failed deletion is ignored, because pruning finds the packs that stay.
        let _ = self
            .unindexed
            .lock()
            .drain(..)
            .try_for_each(|path| self.store.delete(&path));
        self.failure.lock().take().map_or(error, Error::Store)
    }

    fn path(&self, kind: FileType, id: &Id) -> String {
        let name = id.to_hex().to_string();
        match kind {
            FileType::Config => format!("{}/config", self.dir),
            FileType::Pack => format!("{}/data/{}/{name}", self.dir, &name[..2]),
            _ => format!("{}/{}/{name}", self.dir, kind.dirname()),
        }
    }

    fn attempt<T>(&self, operation: impl FnOnce() -> Result<T, StoreError>) -> RusticResult<T> {
        let closed = || RusticError::new(ErrorKind::Backend, "the storage has failed");
        if self.is_closed() {
            return Err(closed());
        }
        self.report_progress();
        match operation() {
            Ok(value) => Ok(value),
            Err(error) => {
                self.close(error);
                Err(closed())
            }
        }
    }

    /// Waits until the earlier transfers fit the rate.
    fn pace(&self, bytes: &Bytes) {
        let Some(rate) = self.rate else { return };
        let mut until = self.paced_until.lock();
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            std::thread::sleep(left.min(Duration::from_secs(1)));
            self.report_progress();
        }
        *until = Instant::now() + Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
    }

    fn read_blob(&self, pack: &Id, start: u64, end: u64) -> Result<Bytes, StoreError> {
        let path = self.path(FileType::Pack, pack);
        let cut = |(id, at, bytes): &(Id, u64, Bytes)| {
            let is_inside = id == pack && *at <= start && end <= at + bytes.len() as u64;
            is_inside.then(|| bytes.slice((start - at) as usize..(end - at) as usize))
        };
        if let Some(blob) = self.windows.lock().iter().find_map(cut) {
            return Ok(blob);
        }
        let is_small = end - start < WINDOW_BYTES / 4;
        let aligned = start - start % WINDOW_BYTES;
        let range = if is_small {
            aligned..end.max(aligned + WINDOW_BYTES)
        } else {
            start..end.min(start + MAX_READ_BYTES)
        };
        let window = (*pack, range.start, self.store.read_range(&path, range)?);
        self.pace(&window.2);
        if is_small {
            let mut windows = self.windows.lock();
            windows.push_front(window.clone());
            windows.truncate(CACHED_WINDOWS);
        }
        cut(&window).ok_or(StoreError::Corrupt(path))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.dir.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.attempt(|| {
            if kind == FileType::Config {
                return match self.store.read(&self.path(kind, &Id::default()), WINDOW_BYTES) {
                    Err(StoreError::Missing(_)) => Ok(Vec::new()),
                    config => Ok(vec![(Id::default(), config?.len() as u32)]),
                };
            }
            let depth = if kind == FileType::Pack {
                Depth::Deep
            } else {
                Depth::Shallow
            };
            let files = self
                .store
                .list(&format!("{}/{}", self.dir, kind.dirname()), depth)?;
            // A name that is no ID, such as that of an unfinished upload, is not a file of the repository.
            Ok(files
                .into_iter()
                .filter_map(|(name, size)| Some((name.parse().ok()?, size.try_into().unwrap_or(u32::MAX))))
                .collect())
        })
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let bytes = self.attempt(|| self.store.read(&self.path(kind, id), MAX_READ_BYTES))?;
        self.pace(&bytes);
        Ok(bytes)
    }

    fn read_partial(&self, _: FileType, pack: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        self.attempt(|| self.read_blob(pack, offset.into(), u64::from(offset) + u64::from(length)))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let path = self.path(kind, id);
        let bytes = Bytes::from(content.into_vec().concat());
        if kind == FileType::Snapshot {
            *self.withheld.lock() = Some((path, bytes));
            return Ok(());
        }
        self.pace(&bytes);
        // The lock is held during the write, so that no index is written after `abort` has deleted its packs.
        let mut unindexed = self.unindexed.lock();
        self.attempt(|| {
            match kind {
                FileType::Pack => unindexed.push(path.clone()),
                _ => unindexed.clear(),
            }
            self.store.write(&path, bytes)
        })
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.attempt(|| self.store.delete(&self.path(kind, id)))
    }
}
