//! Lists the source, finds the blocks that a replica lacks, and decides when a stamp proves a file's content.
//!
//! A file is skipped unread only if the source's stamp and the replica's both equal those in the index. The
//! source's stamp is taken before the file is read, and is recorded only if any later change must alter it:
//! - A change during or after the read sets the ctime, which a pod cannot set back.
//! - A ctime younger than `Limits::settle_time` is not recorded. That covers a change in the same clock tick,
//!   and a direct write in flight, which is assumed to end within that time.
//! - The reader waits for the inode's lock, and so for a buffered write that has already set the ctime.
//! - Each range is written back before it is read, so the next store to a mapped page faults and sets the
//!   ctime. tmpfs has no writeback, so stamps are recorded only on ext4, XFS and Btrfs. Elsewhere each pass
//!   reads every file.
//! - A power cut may keep data but lose times, or the reverse. The boot ID is part of a stamp, so the next
//!   pass reads both trees.
//! - A pass begins after the filesystem's clock has passed the index, so each file that an interrupted pass
//!   wrote has a new stamp. The next pass hashes those files, and so resumes.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::FileExt as _,
    },
    path::{Path, PathBuf},
    sync::OnceLock,
    thread,
};

use rustix::{
    fs::{self, Mode, OFlags, Statx, XattrFlags},
    io::Errno,
    time::{ClockId, clock_gettime},
};
use skiff_sys::range::write_back;

use crate::{
    Control, Error, Pass, Summary,
    blocks::{BLOCK, Blocks, RUN},
    disk::{self, BTRFS, EXT4, XFS},
    entry::{Entry, Kind, Seed},
    error::{Context as _, Result, shown},
    node,
    record::{BlockHash, Content, Field as _, Record},
    tree::Tree,
    xattr::Symlink,
};

/// The blocks that are flushed and compared between two checks for cancellation.
pub const WINDOW: u64 = 2048;
const MAX_THREADS: usize = 4;
const MAX_WARNINGS: usize = 16;
const PAGE_BYTES: usize = 64 << 10;

/// The replica's side of one file.
pub trait Target {
    /// Takes the hash of the replica's next block, if that is before `end`.
    fn hash_before(&mut self, end: u64) -> Result<Option<BlockHash>>;
    /// Passes a [`Record::Data`] or [`Record::Hole`], in the order of blocks.
    fn change(&mut self, record: &Record, payload: &[u8]) -> Result<()>;
}

pub struct Source<'a> {
    pub tree: Tree,
    path: PathBuf,
    pass: Pass,
    control: &'a Control,
    /// Whether the filesystem is known to update the change time at the first write to a clean mapped page.
    tracks_writes: bool,
    /// The digest of the listed paths and stamps.
    stamps: u128,
    buffer: Vec<u8>,
}

/// A block in which either side has data.
#[derive(Clone, Copy, Default)]
struct Slot {
    block: u64,
    has_data: bool,
    old: Option<u128>,
    is_same: bool,
}

impl<'a> Source<'a> {
    pub fn open(path: &Path, seed: Seed, pass: Pass, control: &'a Control) -> Result<Self> {
        let tree = Tree::open(path, seed)?;
        let tracks_writes = [EXT4, XFS, BTRFS].contains(&disk::filesystem(&tree.root));
        Ok(Self {
            tree,
            path: path.into(),
            pass,
            control,
            tracks_writes,
            stamps: 0,
            buffer: Vec::new(),
        })
    }

    /// Emits the listing, and returns its digest. Paths decide where a page ends, so that a change alters
    /// only its own page.
    pub fn list(&mut self, emit: &mut dyn FnMut(Vec<u8>) -> Result<()>) -> Result<(u128, Summary)> {
        let seed = self.tree.seed;
        let mut walk = self.tree.walk(&self.control.limits);
        let mut page = Vec::new();
        let mut digest = 0;
        let mut summary = Summary::default();
        while let Some(mut entry) = walk.next()? {
            self.control.check()?;
            let name = seed.hash(&entry.path);
            seed.extend(&mut self.stamps, &[name, entry.stamp]);
            if entry.kind == Kind::Mount && summary.mount_point.is_none() {
                summary.mount_point = Some(format!("{:?}", shown(&entry.path)));
            }
            if is_skipped(&entry, &mut summary.skipped)? {
                continue;
            }
            if is_overflow(entry.attributes.owner)
                && let Some(node) = walk.cursor.find(&entry.path)?
                && has_unmapped_owner(&node.pinned(), entry.attributes.owner, Symlink::Itself)
                    .at("check the owner of", &entry.path)?
            {
                let reason =
                    "its owner or group is outside this node's ranges in /etc/subuid and /etc/subgid";
                return Err(Error::unsupported(&entry.path, reason));
            }
            walk.cursor.read_xattrs(&mut entry)?;
            seed.extend(&mut digest, &[entry.digest(seed)]);
            summary.total_bytes = summary.total_bytes.saturating_add(entry.bytes);
            entry.put(&mut page);
            if name.is_multiple_of(self.control.limits.page_entries) || page.len() >= PAGE_BYTES {
                emit(std::mem::take(&mut page))?;
            }
        }
        emit(page)?;
        self.control.set_progress(0, summary.total_bytes);
        Ok((digest, summary))
    }

    /// Fails a still pass if any inode has changed since it was listed.
    pub fn check_still(&self) -> Result<()> {
        if self.pass == Pass::Live {
            return Ok(());
        }
        let tree = Tree::open(&self.path, self.tree.seed)?;
        let mut walk = tree.walk(&self.control.limits);
        let mut stamps = 0;
        while let Some(entry) = walk.next()? {
            self.control.check()?;
            tree.seed
                .extend(&mut stamps, &[tree.seed.hash(&entry.path), entry.stamp]);
        }
        if stamps == self.stamps {
            Ok(())
        } else {
            Err(Error::Changed)
        }
    }

    /// Opens a regular file that was listed with `size`, unless it is gone. The stamp, if not 0, changes with
    /// any later write to a range that the caller has flushed.
    pub fn file(&self, path: &[u8], size: u64) -> Result<Option<(Blocks, u128)>> {
        let opened = self.open_regular(path)?;
        if self.pass == Pass::Still && opened.as_ref().is_none_or(|(_, stat)| stat.stx_size != size) {
            return Err(Error::Changed);
        }
        let Some((file, stat)) = opened else {
            return Ok(None);
        };
        let now = clock_gettime(ClockId::RealtimeCoarse);
        let age = (i128::from(now.tv_sec) - i128::from(stat.stx_ctime.tv_sec)) * 1_000_000_000
            + i128::from(now.tv_nsec)
            - i128::from(stat.stx_ctime.tv_nsec);
        let mut stamp = 0;
        if self.tracks_writes
            && stat.stx_size == size
            && age >= self.control.limits.settle_time.as_nanos() as i128
        {
            // This read waits for a write in progress, which sets the time first and holds the inode's lock
            // until it ends. XFS waits for that lock in a read; ext4 and Btrfs do in the search for data,
            // with which every caller starts.
            file.read_at(&mut [0], 0).at("read", path)?;
            stamp = self.tree.stamp(&stat);
        }
        Ok(Some((Blocks::new(file, size), stamp)))
    }

    fn open_regular(&self, path: &[u8]) -> Result<Option<(File, Statx)>> {
        // Opening a FIFO or a device has effects, so the type is checked first.
        let Some(fd) = self.tree.below(path, OFlags::PATH)? else {
            return Ok(None);
        };
        let stat = node::stat(fd.as_fd(), b"").at("inspect", path)?;
        if !node::file_type(&stat).is_file() {
            return Ok(None);
        }
        // Without `NONBLOCK`, a tenant's lease would block the thread.
        let flags = OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = |flags| fs::open(format!("/proc/self/fd/{}", fd.as_raw_fd()), flags, Mode::empty());
        let file = open(flags | OFlags::NOATIME)
            .or_else(|_| open(flags))
            .at("open", path)?;
        Ok(Some((file.into(), stat)))
    }

    /// Gives `target` the blocks in which it differs from a file. A file that is gone reads as one hole.
    pub fn diff(&mut self, path: &[u8], size: u64, target: &mut dyn Target) -> Result<Content> {
        let mut content = Content::default();
        if let Some((mut file, stamp)) = self.file(path, size)? {
            content.source = stamp;
            while let Some(first) = file.next_before(u64::MAX).at("read", path)? {
                self.control.check()?;
                clear_before(first, target)?;
                let mut slots = window(path, &mut file, first, target)?;
                if stamp != 0 {
                    write_back(file.file.as_fd(), first * BLOCK, file.length(first, WINDOW))
                        .at("flush", path)?;
                }
                mark_same(&file, &mut slots, self.tree.seed);
                for run in runs(&mut slots) {
                    self.diff_run(path, &file, run, target, &mut content.digest)?;
                }
            }
        }
        clear_before(u64::MAX, target)?;
        Ok(content)
    }

    fn diff_run(
        &mut self,
        path: &[u8],
        file: &Blocks,
        run: &mut [Slot],
        target: &mut dyn Target,
        digest: &mut u128,
    ) -> Result<()> {
        let seed = self.tree.seed;
        let first = run[0];
        if !first.has_data {
            return run
                .iter()
                .try_for_each(|slot| target.change(&Record::Hole(slot.block), &[]));
        }
        if first.is_same {
            run.iter()
                .for_each(|slot| seed.extend(digest, &[slot.block.into(), slot.old.unwrap_or(0)]));
            return Ok(());
        }
        let mut bytes = file
            .read(first.block, run.len(), &mut self.buffer)
            .at("read", path)?;
        for (slot, block) in run.iter_mut().zip(bytes.chunks(BLOCK as usize)) {
            let hash = seed.hash(block);
            slot.is_same = slot.old == Some(hash);
            seed.extend(digest, &[slot.block.into(), hash]);
        }
        for part in runs(run) {
            let payload;
            (payload, bytes) = bytes.split_at(bytes.len().min(part.len() * BLOCK as usize));
            if !part[0].is_same {
                target.change(&Record::Data(part[0].block, payload.len() as u32), payload)?;
            }
        }
        Ok(())
    }
}

fn clear_before(end: u64, target: &mut dyn Target) -> Result<()> {
    while let Some(old) = target.hash_before(end)? {
        target.change(&Record::Hole(old.block), &[])?;
    }
    Ok(())
}

/// Returns the slots of the window that starts at `first`, which has data.
fn window(path: &[u8], file: &mut Blocks, first: u64, target: &mut dyn Target) -> Result<Vec<Slot>> {
    let end = (first + WINDOW).min(file.size.div_ceil(BLOCK));
    let mut slots: Vec<_> = (first..end)
        .map(|block| Slot {
            block,
            has_data: block == first,
            ..Slot::default()
        })
        .collect();
    while let Some(block) = file.next_before(end).at("read", path)? {
        slots
            .get_mut(block.wrapping_sub(first) as usize)
            .ok_or(Error::Changed)?
            .has_data = true;
    }
    while let Some(old) = target.hash_before(end)? {
        slots
            .get_mut(old.block.wrapping_sub(first) as usize)
            .ok_or(Error::Malformed)?
            .old = Some(old.hash);
    }
    slots.retain(|slot| slot.has_data || slot.old.is_some());
    Ok(slots)
}

/// Groups adjacent slots of the same state.
fn runs(slots: &mut [Slot]) -> impl Iterator<Item = &mut [Slot]> {
    let groups =
        slots.chunk_by_mut(|a, b| (a.block + 1, a.has_data, a.is_same) == (b.block, b.has_data, b.is_same));
    groups.flat_map(|group| group.chunks_mut(RUN))
}

/// Marks the unchanged blocks, on several cores. A failure only leaves slots unmarked, and the caller reads
/// those itself.
fn mark_same(file: &Blocks, slots: &mut [Slot], seed: Seed) {
    let is_candidate = |slot: &Slot| slot.has_data && slot.old.is_some();
    if slots.iter().filter(|slot| is_candidate(slot)).count() < WINDOW as usize / 8 {
        return;
    }
    let mark = |part: &mut [Slot]| {
        let mut buffer = Vec::new();
        for run in runs(part).filter(|run| run.iter().any(is_candidate)) {
            let bytes = file.read(run[0].block, run.len(), &mut buffer)?;
            for (slot, block) in run.iter_mut().zip(bytes.chunks(BLOCK as usize)) {
                slot.is_same = slot.old == Some(seed.hash(block));
            }
        }
        io::Result::Ok(())
    };
    let threads = thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS));
    let mut parts = slots.chunks_mut(slots.len().div_ceil(threads));
    thread::scope(|scope| {
        let own = parts.next();
        for part in parts {
            let _ = thread::Builder::new().spawn_scoped(scope, move || mark(part));
        }
        if let Some(own) = own {
            let _ = mark(own);
        }
    });
}

fn is_skipped(entry: &Entry, warnings: &mut Vec<String>) -> Result<bool> {
    let kind = match entry.kind {
        Kind::Socket => "socket",
        Kind::Mount => "mount point",
        Kind::Device => return Err(Error::unsupported(&entry.path, "it is a device; remove it")),
        _ => return Ok(false),
    };
    if warnings.len() < MAX_WARNINGS {
        warnings.push(format!("{:?} is a {kind} and was left out", shown(&entry.path)));
    }
    Ok(true)
}

/// Returns the IDs under which unmapped owners appear; `None` if this user namespace maps all.
fn overflow_ids() -> Option<(u32, u32)> {
    // A map that cannot be read counts as partial, so owners are checked. 65534 is the default of the kernel.
    let read = |path: String| skiff_sys::file::read(path).unwrap_or_default();
    let is_whole = |kind| read(format!("/proc/self/{kind}_map")).contains("4294967295");
    let id = |kind| {
        read(format!("/proc/sys/kernel/overflow{kind}"))
            .trim()
            .parse()
            .unwrap_or(65534)
    };
    (!is_whole("uid") || !is_whole("gid")).then(|| (id("uid"), id("gid")))
}

fn is_overflow((uid, gid): (u32, u32)) -> bool {
    static IDS: OnceLock<Option<(u32, u32)>> = OnceLock::new();
    IDS.get_or_init(overflow_ids)
        .is_some_and(|ids| ids.0 == uid || ids.1 == gid)
}

/// Tells a file of the user `nobody` from one whose owner is unmapped. The kernel never stores a capability
/// whose root is -1, but it first checks that both of the file's IDs are mapped. Source: `cap_convert_nscap`
/// in security/commoncap.c.
pub fn has_unmapped_owner(path: &Path, owner: (u32, u32), symlink: Symlink) -> io::Result<bool> {
    if !is_overflow(owner) {
        return Ok(false);
    }
    let invalid = [0x0300_0000, 0, 0, 0, 0, u32::MAX].map(u32::to_le_bytes);
    let follow = symlink == Symlink::Target;
    let set = if follow { fs::setxattr } else { fs::lsetxattr };
    match set(
        path,
        "security.capability",
        invalid.as_flattened(),
        XattrFlags::REPLACE,
    ) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(false),
        Err(Errno::PERM) => Ok(true),
        Err(errno) => Err(errno.into()),
    }
}
