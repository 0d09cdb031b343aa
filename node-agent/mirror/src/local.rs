//! A pass from a tree on the same machine.

use std::{fs::File, io::ErrorKind, os::fd::AsFd as _, path::Path};

use rustix::fs::fstat;
use skiff_sys::range::{reflink, write_back};

use crate::{
    Control, Error, Pass, Replica, Summary, apply,
    blocks::{BLOCK, next_extent},
    disk::{self, BTRFS, Flusher, Meter, XFS},
    entry::Kind,
    error::{Context as _, Result},
    fill::{Filler, Patch},
    index,
    plan::{self, Reflinks},
    record::{BlockHash, Content, Reader, Record},
    source::{Source, Target, WINDOW},
    workspace::{LISTING, PLAN, SCRATCH, Update, Workspace},
};

impl Replica {
    /// Updates the tree in place from `source`, with reflinks where the filesystem has them. Syncs nothing
    /// but the removal of the label. A live pass just before a still one takes that sync and most other work
    /// out of the pause.
    pub fn copy_from(&mut self, source: &Path, pass: Pass, control: &Control) -> Result<Summary, Error> {
        control.set_progress(0, 0);
        let summary = self.pass(Update::InPlace, |replica, work| {
            let mut source = Source::open(source, work.seed, pass, control)?;
            let mut listing = work.writer(LISTING)?;
            let mut meter = Meter::new(&work.stage, control.floor);
            let (digest, listed) = source.list(&mut |page| {
                meter.spend(page.len() as u64)?;
                listing.write(&Record::Page(page))
            })?;
            listing.finish()?;
            let reflinks = reflinks(&source, work)?;
            let plan = plan::make(work, digest, reflinks, control)?;
            replica.is_synced = !plan.has_work && (replica.is_synced || replica.label().is_some());
            replica.save(None)?;
            let mut hashes = work.reader(PLAN)?;
            let flusher = Flusher::new((pass == Pass::Live).then_some(&work.stage));
            let (summary, _) = Filler::new(work, &plan, flusher, control)?.run(&mut |patch| {
                while hashes.step()?.is_some_and(|step| step.entry.kind != Kind::File) {}
                let entry = &patch.step.entry;
                if reflinks.are_used_for(entry)
                    && let Some(content) = clone(&source, patch, pass, control)?
                {
                    return Ok(content);
                }
                if patch.step.is_unhashed {
                    patch.file.file.set_len(0).at("resize", &entry.path)?;
                    patch.file.resize().at("resize", &entry.path)?;
                    patch.overwritten(0)?;
                }
                source.diff(&entry.path, entry.attributes.size, &mut (&mut hashes, patch))
            })?;
            if plan.has_work {
                apply::finish_tree(work, control)?;
            }
            source.check_still()?;
            match (plan.has_work, pass) {
                (true, Pass::Live) => index::rebuild(work, control)?,
                (true, Pass::Still) => replica.needs_index = true,
                (false, _) => {}
            }
            if !replica.needs_index {
                work.remove(&[LISTING])?;
            }
            Ok(Summary {
                skipped: listed.skipped,
                mount_point: listed.mount_point,
                ..summary
            })
        })?;
        self.can_seal = pass == Pass::Still;
        Ok(summary)
    }
}

impl Target for (&mut Reader, &mut Patch<'_, '_>) {
    fn hash_before(&mut self, end: u64) -> Result<Option<BlockHash>> {
        self.0.hash_before(end)
    }

    fn change(&mut self, record: &Record, payload: &[u8]) -> Result<()> {
        self.1.change(record, payload)
    }
}

/// Tests whether both trees are on one filesystem that has reflinks.
fn reflinks(source: &Source<'_>, work: &Workspace) -> Result<Reflinks> {
    let [from, to] = [&source.tree, &work.tree].map(|tree| fstat(&tree.root).map(|stat| stat.st_dev));
    if from != to || ![XFS, BTRFS].contains(&disk::filesystem(&work.stage)) {
        return Ok(Reflinks::Unavailable);
    }
    let path = work.path(SCRATCH);
    let to = File::create(&path).on("create", &path)?;
    // Whatever makes the trial fail, copying still works.
    match reflink(File::open(&path).on("open", &path)?.as_fd(), to.as_fd(), 0, 0) {
        Ok(_) => Ok(Reflinks::Available),
        Err(_) => Ok(Reflinks::Unavailable),
    }
}

/// Clones a file, window by window. Returns `None` and leaves the copy untouched if the file cannot be
/// cloned, as with `chattr +C` on Btrfs.
fn clone(
    source: &Source<'_>,
    patch: &mut Patch<'_, '_>,
    pass: Pass,
    control: &Control,
) -> Result<Option<Content>> {
    let entry = &patch.step.entry;
    let to = &patch.file;
    let window = WINDOW * BLOCK;
    let path = &entry.path;
    let size = to.size;
    let Some((from, mut stamp)) = source.file(path, size)? else {
        return Ok(None);
    };
    let mut done = 0;
    let mut extent = next_extent(&from.file, 0..size).at("read", path)?;
    while let Some(data) = extent {
        control.check()?;
        let start = data.start / window * window;
        // Only a range that reaches the end of the file may be unaligned, and that end may have moved.
        let length = if start + window < size { window } else { 0 };
        write_back(from.file.as_fd(), start, length).at("flush", path)?;
        match reflink(from.file.as_fd(), to.file.as_fd(), start, length) {
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::CrossesDevices) => {
                match (done, pass) {
                    (0, _) => return Ok(None),
                    (_, Pass::Still) => return Err(Error::Changed),
                    (_, Pass::Live) => stamp = 0,
                }
            }
            cloned => cloned.at("clone", path)?,
        }
        if done < start {
            to.punch(done, start - done).at("write", path)?;
        }
        done = start + window;
        extent = if done < data.end {
            Some(done..data.end)
        } else {
            next_extent(&from.file, done..size).at("read", path)?
        };
    }
    if done < size {
        to.punch(done, size - done).at("write", path)?;
    }
    to.resize().at("resize", path)?;
    patch.overwritten(entry.bytes)?;
    Ok(Some(Content {
        source: stamp,
        digest: 0,
    }))
}
