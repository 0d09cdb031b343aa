//! The files of buffered bodies, and the budget for them.
//!
//! The budget follows the file system: it is half of the space that would be free without the files, less a
//! reserve, which is the node's eviction threshold and a margin. A namespace may hold as much of the budget
//! as is left, and a client half of that. Only bytes that have arrived count, so a declared length reserves
//! nothing.

use std::{
    collections::HashMap,
    fs::File,
    hash::Hash,
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use skiff_socket::budget::{Holder, Permit};
use skiff_tasks::shares::{Limiter, Limits};
use tokio::{runtime::Handle, task::spawn_blocking};

use crate::{Config, DiskFloor, DiskSpace};

/// The margin above the eviction threshold is a twentieth of the file system, up to this.
const MAX_MARGIN: DiskSpace = DiskSpace {
    bytes: 1 << 30,
    inodes: 10_000,
};
/// The limit on concurrent file operations, each of which blocks a thread.
const MAX_OPERATIONS: usize = 8;
/// A file of this size is closed on another thread, because the kernel frees its blocks during the call.
const SLOW_CLOSE_BYTES: u64 = 16 << 20;

/// The parties whose shares a file counts against.
pub(super) struct Owner {
    pub namespace: Box<str>,
    pub client: Holder,
}

/// The directory and the budget for all files of a proxy.
pub(crate) struct Disk {
    directory: PathBuf,
    floor: Arc<dyn DiskFloor>,
    usage: Mutex<DiskUsage>,
    operations: Limiter,
}

impl Disk {
    pub fn new(config: &Config) -> Arc<Self> {
        Arc::new(Self {
            directory: config.buffer_dir.clone(),
            floor: Arc::clone(&config.buffer_floor),
            usage: Mutex::new(DiskUsage::new(config.buffer_bytes)),
            operations: Limiter::new(Limits::new(MAX_OPERATIONS)),
        })
    }

    /// Returns the bytes in all files.
    pub fn held(&self) -> u64 {
        self.usage.lock().total
    }

    /// Creates a file, unless `expected` bytes would not fit now. It has no name, so the kernel removes it
    /// even after a crash.
    pub(super) async fn create(
        self: &Arc<Self>,
        owner: Owner,
        descriptor: Permit,
        expected: u64,
    ) -> io::Result<BodyFile> {
        let disk = Arc::clone(self);
        let namespace = owner.namespace.clone();
        let create = move || {
            let file = tempfile::tempfile_in(&disk.directory)?;
            let spare = disk.spare_bytes(&file)?;
            disk.usage.lock().check(&owner, expected, spare)?;
            let charge = Charge {
                disk,
                owner,
                bytes: AtomicU64::new(0),
                _descriptor: descriptor,
            };
            Ok(BodyFile {
                open: Arc::new(OpenFile { file, charge }),
                length: 0,
            })
        };
        self.run(&namespace, create).await
    }

    /// Runs a file operation on another thread, so that a slow disk delays only the requests that use it.
    async fn run<T: Send + 'static>(
        &self,
        namespace: &str,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let turn = self.operations.acquire(namespace).await;
        let running = spawn_blocking(move || {
            let _turn = turn;
            operation()
        });
        running.await?
    }

    /// Returns the free bytes of the file system of `file`, less the reserve. It has none while its inodes
    /// are down to their reserve.
    fn spare_bytes(&self, file: &File) -> io::Result<u64> {
        let stats = rustix::fs::fstatvfs(file)?;
        let space = |blocks: u64, inodes| DiskSpace {
            bytes: blocks.saturating_mul(stats.f_frsize),
            inodes,
        };
        let size = space(stats.f_blocks, stats.f_files);
        let free = space(stats.f_bavail, stats.f_favail);
        Ok(spare(size, free, self.floor.for_size(size)))
    }
}

fn spare(size: DiskSpace, free: DiskSpace, floor: DiskSpace) -> u64 {
    let reserve = |floor: u64, size: u64, max_margin: u64| floor.saturating_add(max_margin.min(size / 20));
    // A file system without a limit on inodes, such as Btrfs, reports none.
    if size.inodes > 0 && free.inodes < reserve(floor.inodes, size.inodes, MAX_MARGIN.inodes) {
        return 0;
    }
    free.bytes
        .saturating_sub(reserve(floor.bytes, size.bytes, MAX_MARGIN.bytes))
}

/// The file of one body.
pub(super) struct BodyFile {
    /// An operation that outlives its request keeps the file open and charged.
    open: Arc<OpenFile>,
    length: u64,
}

/// The fields are dropped in order, so the charge ends after the file has been closed.
struct OpenFile {
    file: File,
    charge: Charge,
}

struct Charge {
    disk: Arc<Disk>,
    owner: Owner,
    bytes: AtomicU64,
    _descriptor: Permit,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.disk.usage.lock().release(&self.owner, *self.bytes.get_mut());
    }
}

impl BodyFile {
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Appends both parts, or after an error neither. The error is `QuotaExceeded` if the budget has no room.
    pub async fn append(&mut self, first: Arc<Vec<u8>>, second: Bytes) -> io::Result<()> {
        let open = Arc::clone(&self.open);
        let offset = self.length;
        let count = (first.len() + second.len()) as u64;
        let write = move || {
            let OpenFile { file, charge } = &*open;
            let spare = charge.disk.spare_bytes(file)?;
            charge.disk.usage.lock().take(&charge.owner, count, spare)?;
            charge.bytes.fetch_add(count, Relaxed);
            file.write_all_at(&first, offset)?;
            file.write_all_at(&second, offset + first.len() as u64)
        };
        let Charge { disk, owner, .. } = &self.open.charge;
        disk.run(&owner.namespace, write).await?;
        self.length += count;
        Ok(())
    }

    /// Reads `limit` bytes at `offset`, or fewer at the end of the file.
    pub fn read(&self, offset: u64, limit: usize) -> impl Future<Output = io::Result<Vec<u8>>> + use<> {
        let open = Arc::clone(&self.open);
        let count = (self.length - offset).min(limit as u64);
        async move {
            let shared = Arc::clone(&open);
            let read = move || {
                let mut data = vec![0; count as usize];
                shared.file.read_exact_at(&mut data, offset)?;
                Ok(data)
            };
            open.charge.disk.run(&open.charge.owner.namespace, read).await
        }
    }
}

impl Drop for BodyFile {
    fn drop(&mut self) {
        if self.length >= SLOW_CLOSE_BYTES
            && let Ok(runtime) = Handle::try_current()
        {
            let open = Arc::clone(&self.open);
            // The task starts after this value's own reference is gone, because the runtime has only this
            // thread.
            runtime.spawn(async move {
                spawn_blocking(move || drop(open));
            });
        }
    }
}

/// The bytes in all files. A party that holds nothing has no entry.
struct DiskUsage {
    max_bytes: u64,
    total: u64,
    by_namespace: HashMap<Box<str>, u64>,
    by_client: HashMap<Holder, u64>,
}

impl DiskUsage {
    fn new(max_bytes: u64) -> Self {
        Self {
            max_bytes,
            total: 0,
            by_namespace: HashMap::new(),
            by_client: HashMap::new(),
        }
    }

    /// Fails unless `owner` may hold `bytes` more while the file system has `spare` bytes.
    fn check(&self, owner: &Owner, bytes: u64, spare: u64) -> io::Result<()> {
        let budget = self.max_bytes.min(self.total.midpoint(spare));
        let left = budget.saturating_sub(self.total.saturating_add(bytes));
        let fits = |held: Option<&u64>, share| held.unwrap_or(&0).saturating_add(bytes) <= share;
        if fits(self.by_namespace.get(&owner.namespace), left)
            && fits(self.by_client.get(&owner.client), left / 2)
        {
            return Ok(());
        }
        Err(io::ErrorKind::QuotaExceeded.into())
    }

    fn take(&mut self, owner: &Owner, bytes: u64, spare: u64) -> io::Result<()> {
        self.check(owner, bytes, spare)?;
        self.total += bytes;
        *self.by_namespace.entry(owner.namespace.clone()).or_default() += bytes;
        *self.by_client.entry(owner.client).or_default() += bytes;
        Ok(())
    }

    fn release(&mut self, owner: &Owner, bytes: u64) {
        self.total -= bytes;
        subtract(&mut self.by_namespace, &owner.namespace, bytes);
        subtract(&mut self.by_client, &owner.client, bytes);
    }
}

fn subtract<K: Eq + Hash>(holdings: &mut HashMap<K, u64>, key: &K, bytes: u64) {
    if let Some(held) = holdings.get_mut(key) {
        *held -= bytes;
        if *held == 0 {
            holdings.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(namespace: &str, client: u8) -> Owner {
        Owner {
            namespace: namespace.into(),
            client: Holder::outside([192, 0, 2, client].into()),
        }
    }

    /// Takes single bytes from a file system that has `spare` bytes without the files, and returns their
    /// number.
    fn flood(usage: &mut DiskUsage, owner: &Owner, spare: u64) -> u64 {
        let before = usage.total;
        while usage.take(owner, 1, spare - usage.total).is_ok() {}
        usage.total - before
    }

    #[test]
    fn a_client_gets_a_third_of_the_budget_and_a_namespace_half() {
        // The first budget is the configured limit, and the second is half of the spare space.
        for (max_bytes, spare) in [(600, 1 << 40), (1 << 40, 1200)] {
            let usage = &mut DiskUsage::new(max_bytes);
            assert_eq!(flood(usage, &owner("red", 0), spare), 200);
            assert_eq!(flood(usage, &owner("green", 0), spare), 0);
            let others = (1..100).map(|client| flood(usage, &owner("red", client), spare));
            assert_eq!(others.sum::<u64>(), 100);
            assert_eq!(flood(usage, &owner("blue", 200), spare), 100);
        }
    }

    #[test]
    fn floods_of_many_namespaces_stay_within_the_budget_and_leave_no_entry() {
        let usage = &mut DiskUsage::new(u64::MAX);
        let owners = Vec::from_iter((0..50).map(|number| owner(&number.to_string(), number)));
        let held = Vec::from_iter(owners.iter().map(|owner| flood(usage, owner, 2000)));
        assert!((900..=1000).contains(&usage.total), "{}", usage.total);
        for (owner, bytes) in owners.iter().zip(held) {
            usage.release(owner, bytes);
        }
        assert!(usage.total == 0 && usage.by_namespace.is_empty() && usage.by_client.is_empty());
    }

    #[test]
    fn the_spare_space_ends_a_margin_above_the_eviction_threshold() {
        let space = |mib: u64, inodes| DiskSpace {
            bytes: mib << 20,
            inodes,
        };
        for (size, free, floor, mib) in [
            (space(600, 0), space(440, 0), space(400, 50), 10),
            (space(600, 1000), space(440, 100), space(0, 50), 410),
            (space(600, 1000), space(440, 99), space(0, 50), 0),
            (space(1 << 20, 0), space(102_400, 0), space(104_858, 0), 0),
            (space(1 << 20, 0), space(20 << 10, 0), space(1 << 10, 0), 18 << 10),
        ] {
            assert_eq!(spare(size, free, floor), mib << 20, "{free:?} above {floor:?}");
        }
    }

    #[test]
    fn nothing_fits_on_a_disk_without_spare_space_and_no_length_overflows() {
        let mut usage = DiskUsage::new(u64::MAX);
        assert!(usage.take(&owner("red", 0), 1, 0).is_err());
        usage.take(&owner("red", 0), 1, u64::MAX).unwrap();
        assert!(usage.check(&owner("red", 0), u64::MAX, u64::MAX).is_err());
    }
}
