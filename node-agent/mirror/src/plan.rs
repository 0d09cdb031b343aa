//! Compares the listing with the replica, and writes the plan. Planning does not change the tree.
//!
//! Every directory and hard link is a step, because work on other entries can affect it.

use rustix::fs::OFlags;

use crate::{
    Control, Error,
    blocks::{BLOCK, Blocks, PAGE, SMALL_FILE_BLOCKS},
    disk::{self, EXT4, Meter, TMPFS, XFS},
    entry::{Entry, Kind, is_within, order},
    error::{Context as _, Result, shown},
    index::Index,
    listing::Listing,
    record::{BlockHash, Reader, Record, Step, Writer},
    tree::Walk,
    workspace::{PLAN, Workspace},
};

/// An estimate of the space for an entry's name and its records.
pub const ENTRY_BYTES: u64 = 512;

#[derive(Default)]
pub struct Plan {
    /// Whether the tree or its index is out of date. If not, planning has verified the tree.
    pub has_work: bool,
    pub total_bytes: u64,
    /// The size of the files that need no comparison.
    pub kept_bytes: u64,
    pub removed_entries: u64,
}

struct Planner<'a> {
    work: &'a Workspace,
    control: &'a Control,
    reflinks: Reflinks,
    overwrites_in_place: bool,
    walk: Walk<'a>,
    index: Index,
    out: Writer,
    /// The latest path that is removed or replaced, with everything below it.
    doomed: Option<Vec<u8>>,
    needed_bytes: i128,
    needed_inodes: i128,
    buffer: Vec<u8>,
    plan: Plan,
}

/// Plans a pass and checks that it fits the disk. `digest` is the source's digest of the listing.
pub fn make(work: &Workspace, digest: u128, reflinks: Reflinks, control: &Control) -> Result<Plan> {
    let mut planner = Planner {
        work,
        control,
        reflinks,
        overwrites_in_place: [EXT4, XFS, TMPFS].contains(&disk::filesystem(&work.stage)),
        walk: work.tree.walk(&control.limits),
        index: Index::open(work),
        out: work.writer(PLAN)?,
        doomed: None,
        needed_bytes: 0,
        needed_inodes: 0,
        buffer: Vec::new(),
        plan: Plan::default(),
    };
    let mut listing = Listing::open(work)?;
    let mut listed = 0;
    let mut meter = Meter::new(&work.stage, control.floor);
    let mut wanted = listing.next()?;
    let mut found = planner.walk.next()?;
    while wanted.is_some() || found.is_some() {
        control.check()?;
        let position = planner.out.position;
        let old = found.take_if(|old| {
            wanted
                .as_ref()
                .is_none_or(|new| order(&old.path, &new.path).is_le())
        });
        let new = wanted.take_if(|new| old.as_ref().is_none_or(|old| old.path == new.path));
        if old.is_some() {
            found = planner.walk.next()?;
        }
        if let Some(new) = new {
            let digest = new.digest(work.seed);
            work.seed.extend(&mut listed, &[digest]);
            planner.compare(new, digest, old)?;
            wanted = listing.next()?;
        } else if let Some(old) = old {
            planner.remove(old)?;
        }
        meter.spend(planner.out.position - position)?;
    }
    if listed != digest {
        return Err(Error::Mismatch(shown(b"")));
    }
    planner.out.finish()?;
    let [bytes, inodes] =
        [planner.needed_bytes, planner.needed_inodes].map(|count| count.clamp(0, u64::MAX.into()) as u64);
    control.floor.check_space(&work.stage, bytes, inodes)?;
    control.set_progress(planner.plan.kept_bytes, planner.plan.total_bytes);
    Ok(planner.plan)
}

/// Whether files can be cloned from the source.
#[derive(Clone, Copy, PartialEq)]
pub enum Reflinks {
    Available,
    Unavailable,
}

impl Reflinks {
    /// Whether a file is to be cloned. A reflink pays only for a large file.
    pub fn are_used_for(self, entry: &Entry) -> bool {
        self == Self::Available && entry.bytes > SMALL_FILE_BLOCKS * BLOCK
    }
}

impl Planner<'_> {
    fn remove(&mut self, old: Entry) -> Result<()> {
        self.plan.has_work = true;
        self.plan.removed_entries += 1;
        if self.plan_removal(&old)? {
            self.out.write(&Record::Remove(old.path))?;
        }
        Ok(())
    }

    /// Accounts for an entry that is to be removed. Returns false if it is removed with its parent.
    fn plan_removal(&mut self, old: &Entry) -> Result<bool> {
        if old.kind == Kind::Mount {
            return Err(Error::unsupported(
                &old.path,
                "it is a mount point in the copy; unmount it",
            ));
        }
        if !self.work.is_atomic && old.links > 0 {
            self.needed_bytes -= i128::from(old.bytes);
            self.needed_inodes -= 1;
        }
        let is_top = self.doomed.as_ref().is_none_or(|dir| !is_within(&old.path, dir));
        if is_top {
            self.doomed = Some(old.path.clone());
        }
        Ok(is_top)
    }

    fn compare(&mut self, entry: Entry, digest: u128, mut old: Option<Entry>) -> Result<()> {
        self.plan.total_bytes = self.plan.total_bytes.saturating_add(entry.bytes);
        if let Some(replaced) = old.take_if(|old| old.kind != entry.kind) {
            self.plan_removal(&replaced)?;
        }
        let row = old
            .as_ref()
            .and_then(|old| self.index.row(&old.path).filter(|row| row.stamp == old.stamp));
        let differs = match (&row, &mut old) {
            (Some(row), _) => row.entry != digest,
            (None, Some(old)) => {
                self.walk.cursor.read_xattrs(old)?;
                old.attributes != entry.attributes
            }
            (None, None) => true,
        };
        let is_file = entry.kind == Kind::File;
        let content = row.map(|row| row.content);
        let is_current = !differs
            && content
                .is_some_and(|content| !is_file || (content.source != 0 && content.source == entry.stamp));
        self.plan.has_work |= !is_current;
        if is_current && !matches!(entry.kind, Kind::Dir | Kind::Link(_)) {
            self.plan.kept_bytes = self.plan.kept_bytes.saturating_add(entry.bytes);
            return Ok(());
        }

        // Stored hashes are a cache. Without them, the file itself is read.
        let stored = match content {
            Some(content) if is_file => Reader::open(self.work.hashes(content.digest)).ok(),
            _ => None,
        };
        let is_cloned = self.reflinks.are_used_for(&entry);
        let dense = old
            .as_ref()
            .filter(|old| self.overwrites_in_place && !old.is_sparse());
        let step = Box::new(Step {
            entry,
            is_new: old.is_none(),
            differs,
            is_unhashed: is_cloned && stored.is_none(),
            allocated: dense.map_or(0, |old| old.bytes),
        });
        self.out.write(&Record::Step(step.clone()))?;
        let mut present = old.as_ref().map_or(0, |old| old.bytes);
        if is_file && !step.is_unhashed {
            present += self.write_hashes(&step.entry, old.as_ref(), stored)?;
        }
        if !is_cloned {
            self.needed_bytes += i128::from(step.entry.bytes.saturating_sub(present).next_multiple_of(PAGE));
        }
        if step.is_new {
            self.needed_bytes += i128::from(if step.entry.kind == Kind::Dir {
                PAGE
            } else {
                ENTRY_BYTES
            });
        }
        if !matches!(step.entry.kind, Kind::Link(_)) {
            self.needed_inodes += i128::from(step.is_new || (differs && self.work.is_atomic));
        }
        Ok(())
    }

    /// Writes the hashes of a file's present blocks, overlaid with the blocks that an interrupted pass has
    /// staged. Returns the staged bytes.
    fn write_hashes(
        &mut self,
        entry: &Entry,
        old: Option<&Entry>,
        mut stored: Option<Reader>,
    ) -> Result<u64> {
        let path = &entry.path;
        let size = entry.attributes.size;
        let seed = self.work.seed;
        let mut base = None;
        let mut staged = None;
        let mut name = String::new();
        if let (Some(old), None) = (old, &stored) {
            base = Some(Blocks::new(
                self.walk.cursor.node(path)?.open(OFlags::RDONLY)?,
                old.attributes.size,
            ));
        }
        if self.work.is_atomic
            && let node = self.work.staged(entry, &mut name)
            && node.stat()?.is_some()
        {
            staged = Some(Blocks::new(node.open(OFlags::RDONLY)?, size));
        }
        let mut next = |is_staged: bool| match (if is_staged { &mut staged } else { &mut base }, &mut stored)
        {
            (Some(file), _) => {
                let next = file.next_hash(seed, &mut self.buffer).at("read", path)?;
                Ok(next.map(|(block, hash)| BlockHash {
                    block,
                    hash,
                    is_staged,
                }))
            }
            (None, Some(stored)) if !is_staged => stored.hash_before(u64::MAX),
            _ => Ok(None),
        };
        // The staged block wins over the stored one of the same number, because `min_by_key` picks the first.
        let mut heads = [next(true)?, next(false)?];
        let mut staged_bytes = 0;
        while let Some(hash) = heads.into_iter().flatten().min_by_key(|hash| hash.block)
            && hash.block < size.div_ceil(BLOCK)
        {
            self.control.check()?;
            self.out.write(&Record::Hash(hash))?;
            staged_bytes += u64::from(hash.is_staged) * BLOCK;
            for (head, is_staged) in heads.iter_mut().zip([true, false]) {
                if head.is_some_and(|head| head.block == hash.block) {
                    *head = next(is_staged)?;
                }
            }
        }
        Ok(staged_bytes)
    }
}
