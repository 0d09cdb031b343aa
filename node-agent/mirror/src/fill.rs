//! Creates the inodes of a plan and writes their content: in the tree, or in the stage if the pass is atomic.
//!
//! The stage gets an inode for every entry that differs, so that an attribute which the filesystem refuses
//! fails the pass before it is committed. For a file that exists, that inode has only the changed blocks.

use rustix::fs::OFlags;

use crate::{
    Control, Error, Summary, apply,
    blocks::{BLOCK, Blocks, PAGE, SMALL_FILE_BLOCKS},
    disk::{Flusher, Meter},
    entry::Kind,
    error::{Context as _, Result, shown},
    plan::{ENTRY_BYTES, Plan},
    record::{BlockHash, Content, Reader, Record, Step, Writer},
    workspace::{JOURNAL, PLAN, SCRATCH, Workspace},
};

pub struct Filler<'a> {
    work: &'a Workspace,
    control: &'a Control,
    plan: Reader,
    journal: Writer,
    meter: Meter<'a>,
    flusher: Flusher<'a>,
    summary: Summary,
    /// The progress at the start of the current file.
    done_bytes: u64,
    /// The space that applying the journal needs.
    growth: u64,
}

impl<'a> Filler<'a> {
    pub fn new(work: &'a Workspace, plan: &Plan, flusher: Flusher<'a>, control: &'a Control) -> Result<Self> {
        Ok(Self {
            work,
            control,
            plan: work.reader(PLAN)?,
            journal: work.writer(JOURNAL)?,
            meter: Meter::new(&work.stage, control.floor),
            flusher,
            summary: Summary {
                total_bytes: plan.total_bytes,
                changed_entries: plan.removed_entries,
                ..Summary::default()
            },
            done_bytes: plan.kept_bytes,
            growth: 0,
        })
    }

    /// Carries out the plan, and calls `supply` for each regular file. Returns the summary, and the space
    /// that applying the journal needs.
    pub fn run(
        mut self,
        supply: &mut dyn FnMut(&mut Patch<'_, '_>) -> Result<Content>,
    ) -> Result<(Summary, u64)> {
        let work = self.work;
        if !work.is_atomic {
            apply::remove_extra(work, self.control)?;
        }
        let mut cursor = work.tree.cursor();
        let mut name = String::new();
        while let Some(step) = self.plan.step()? {
            self.control.check()?;
            let entry = &step.entry;
            let mut is_changed = step.differs;
            let is_file = entry.kind == Kind::File;
            if is_file || (step.differs && !matches!(entry.kind, Kind::Link(_))) {
                let node = if work.is_atomic {
                    work.staged(entry, &mut name)
                } else {
                    cursor.node(&entry.path)?
                };
                self.meter.spend(u64::from(step.is_new) * PAGE)?;
                if is_file {
                    // A file in the stage is not recreated, because the plan has its hashes.
                    let file = if step.is_new && !work.is_atomic {
                        node.create_file()?
                    } else {
                        node.open(OFlags::WRONLY | OFlags::CREATE)?
                    };
                    let file = Blocks::new(file, entry.attributes.size);
                    let mut patch = Patch::new(&mut self, &step, file)?;
                    let content = supply(&mut patch)?;
                    is_changed |= patch.finish(content)?;
                } else if step.is_new || work.is_atomic {
                    node.create(&entry.kind)?;
                }
                if work.is_atomic && !is_changed {
                    node.remove()?;
                } else if is_changed && (work.is_atomic || entry.kind != Kind::Dir) {
                    node.set_attributes(entry)?;
                }
            }
            if is_changed {
                let xattrs: usize = entry
                    .attributes
                    .xattrs
                    .iter()
                    .map(|(name, value)| name.len() + value.len())
                    .sum();
                let xattrs = (xattrs as u64).next_multiple_of(PAGE);
                self.meter.spend(xattrs)?;
                self.growth += ENTRY_BYTES + xattrs;
                self.summary.changed_entries += 1;
            }
        }
        self.journal.finish()?;
        Ok((self.summary, self.growth))
    }
}

/// The update of one file. It computes the digest of the result from the blocks that it keeps and the bytes
/// that it writes.
pub struct Patch<'a, 'b> {
    filler: &'a mut Filler<'b>,
    pub step: &'a Step,
    pub file: Blocks,
    /// The first block that may still change.
    next: u64,
    blocks: u64,
    digest: u128,
    /// The new hashes of a large file.
    hashes: Option<Writer>,
    is_changed: bool,
}

impl<'a, 'b> Patch<'a, 'b> {
    fn new(filler: &'a mut Filler<'b>, step: &'a Step, file: Blocks) -> Result<Self> {
        let mut hashes = None;
        // Only a large file is resized now. A small one mostly gets its size from its one write, and
        // otherwise at the end.
        if file.size > SMALL_FILE_BLOCKS * BLOCK {
            file.resize().at("resize", &step.entry.path)?;
            hashes = Some(filler.work.writer(SCRATCH)?);
        }
        Ok(Self {
            filler,
            step,
            file,
            next: 0,
            blocks: 0,
            digest: 0,
            hashes,
            is_changed: false,
        })
    }

    /// Applies a [`Record::Data`] or [`Record::Hole`].
    pub fn change(&mut self, record: &Record, payload: &[u8]) -> Result<()> {
        self.filler.control.check()?;
        let entry = &self.step.entry;
        let length = payload.len() as u64;
        match *record {
            Record::Hole(block) => {
                // Only a block that exists can become a hole, which bounds the journal.
                if !self.replace(block, 1)? {
                    return Err(Error::Malformed);
                }
                let grows = block * BLOCK >= self.step.allocated;
                self.log(record, u64::from(grows) * PAGE)?;
                self.file.clear(block).at("write", &entry.path)
            }
            Record::Data(first, _)
                if length > 0 && length == self.file.length(first, length.div_ceil(BLOCK)) =>
            {
                self.replace(first, length.div_ceil(BLOCK))?;
                for (block, bytes) in (first..).zip(payload.chunks(BLOCK as usize)) {
                    self.add(BlockHash {
                        block,
                        hash: self.filler.work.seed.hash(bytes),
                        is_staged: true,
                    })?;
                }
                let filler = &mut *self.filler;
                filler.summary.changed_bytes += length;
                filler.meter.spend(length)?;
                self.file
                    .write(first, payload, entry.is_sparse())
                    .at("write", &entry.path)?;
                filler
                    .flusher
                    .wrote(&self.file.file, first * BLOCK, length)
                    .at("write", &entry.path)
            }
            _ => Err(Error::Malformed),
        }
    }

    /// Records that the caller has replaced the whole content, with `bytes` of unknown hashes.
    pub fn overwritten(&mut self, bytes: u64) -> Result<()> {
        self.filler.summary.changed_bytes += bytes;
        self.replace(0, u64::MAX)?;
        self.next = 0;
        Ok(())
    }

    /// Keeps the blocks before `first`, and forgets the next `count`. Returns whether any forgotten block had
    /// data.
    fn replace(&mut self, first: u64, count: u64) -> Result<bool> {
        if first < self.next {
            return Err(Error::Malformed);
        }
        self.keep_before(first)?;
        self.next = first.saturating_add(count);
        self.is_changed = true;
        let mut had_data = false;
        while self.filler.plan.hash_before(self.next)?.is_some() {
            had_data = true;
        }
        Ok(had_data)
    }

    fn keep_before(&mut self, end: u64) -> Result<()> {
        while let Some(hash) = self.filler.plan.hash_before(end)? {
            self.add(hash)?;
        }
        Ok(())
    }

    fn add(&mut self, added: BlockHash) -> Result<()> {
        let block = added.block;
        let seed = self.filler.work.seed;
        seed.extend(&mut self.digest, &[block.into(), added.hash]);
        self.blocks += 1;
        let done = self.step.entry.bytes.min(self.blocks * BLOCK);
        self.filler
            .control
            .set_bytes(self.filler.done_bytes.saturating_add(done));
        if added.is_staged {
            self.is_changed = true;
            let length = self.file.length(block, 1);
            let grows = block * BLOCK + length > self.step.allocated;
            self.log(
                &Record::Staged(block),
                u64::from(grows) * length.next_multiple_of(PAGE),
            )?;
        }
        let record = Record::Hash(BlockHash {
            is_staged: false,
            ..added
        });
        if let Some(hashes) = &mut self.hashes {
            hashes.write(&record)?;
        }
        Ok(())
    }

    /// Journals a change to a file that the tree has.
    fn log(&mut self, record: &Record, growth: u64) -> Result<()> {
        if self.filler.work.is_atomic && !self.step.is_new {
            self.filler.growth += growth;
            self.filler.journal.write(record)?;
        }
        Ok(())
    }

    /// Compares the result with the source's digest. Returns whether the content has changed.
    fn finish(mut self, content: Content) -> Result<bool> {
        self.keep_before(u64::MAX)?;
        let filler = self.filler;
        let entry = &self.step.entry;
        if self.digest != content.digest {
            return Err(Error::Mismatch(shown(&entry.path)));
        }
        self.file.resize().at("resize", &entry.path)?;
        if let Some(hashes) = self.hashes
            && self.blocks > 0
        {
            hashes.finish_as(filler.work.hashes(self.digest))?;
        }
        filler
            .flusher
            .end_file(&self.file.file)
            .at("write", &entry.path)?;
        filler
            .journal
            .write(&Record::Filled(entry.path.clone(), content))?;
        filler.done_bytes = filler.done_bytes.saturating_add(entry.bytes);
        filler.control.set_bytes(filler.done_bytes);
        Ok(self.is_changed)
    }
}
