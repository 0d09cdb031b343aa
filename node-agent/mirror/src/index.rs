//! The index, a cache that saves reading the replica. It is never synced, and a row counts only while its
//! inode is untouched.

use std::{
    fs::{self, Metadata},
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    thread,
    time::{Duration, Instant, SystemTime},
};

use crate::{
    Control, Error,
    blocks::{BLOCK, SMALL_FILE_BLOCKS},
    entry::{Entry, order},
    error::{Context as _, Result, shown},
    limits::Limits,
    listing::Listing,
    record::{Content, Reader, Record, Row},
    workspace::{HASHES, INDEX, JOURNAL, SCRATCH, STAGE, Workspace},
};

const MAX_TICK: Duration = Duration::from_secs(2);
/// The most large files whose block hashes are kept. Further ones are read again when they change.
const MAX_HASH_FILES: usize = 2_000_000;

/// Looks up the rows of ascending paths. A damaged record counts as the end of the index.
pub struct Index(Option<Reader>);

impl Index {
    pub fn open(work: &Workspace) -> Self {
        let is_current = |reader: &mut Reader| matches!(reader.read(), Ok(Record::Epoch(epoch)) if epoch == work.tree.epoch);
        // Without a readable index, the replica itself is read.
        Self(work.reader(INDEX).ok().take_if(is_current))
    }

    pub fn row(&mut self, path: &[u8]) -> Option<Box<Row>> {
        let reader = self.0.as_mut()?;
        while let Ok(Record::Row(row)) = reader.read() {
            if row.path == path {
                return Some(row);
            }
            if order(&row.path, path).is_gt() {
                reader.unread(Record::Row(row));
                return None;
            }
        }
        self.0 = None;
        None
    }
}

/// Waits until the filesystem's clock has passed the index, so that every write from now on invalidates its
/// row.
pub fn await_tick(work: &Workspace) -> Result<()> {
    let ctime = |stat: Metadata| (stat.ctime(), stat.ctime_nsec());
    let written = match fs::metadata(work.path(INDEX)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => ctime(found.on("inspect", work.path(INDEX))?),
    };
    let start = Instant::now();
    while start.elapsed() < MAX_TICK {
        let touched = work
            .stage
            .set_modified(SystemTime::now())
            .and_then(|()| work.stage.metadata());
        if ctime(touched.on("touch", work.path(STAGE))?) > written {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(1));
    }
    // The clock was set back.
    work.remove(&[INDEX])
}

/// Checks that the tree has exactly the entries of the listing. Passes each to `visit`, with the content that
/// the index had for it.
pub fn verify(
    work: &Workspace,
    limits: &Limits,
    visit: &mut dyn FnMut(&Entry, Row) -> Result<()>,
) -> Result<()> {
    let mut listing = Listing::open(work)?;
    let mut index = Index::open(work);
    let mut walk = work.tree.walk(limits);
    while let Some(wanted) = listing.next()? {
        let mismatch = || Error::Mismatch(shown(&wanted.path));
        let mut found = walk.next()?.ok_or_else(mismatch)?;
        let entry = wanted.digest(work.seed);
        let old = index.row(&found.path);
        if found.kind != wanted.kind
            || old
                .as_ref()
                .is_none_or(|old| (old.stamp, old.entry) != (found.stamp, entry))
        {
            walk.cursor.read_xattrs(&mut found)?;
            if found.digest(work.seed) != entry {
                return Err(mismatch());
            }
        }
        let content = old.map_or(Content::default(), |old| old.content);
        visit(
            &wanted,
            Row {
                path: found.path,
                stamp: found.stamp,
                entry,
                content,
            },
        )?;
    }
    match walk.next()? {
        Some(extra) => Err(Error::Mismatch(shown(&extra.path))),
        None => Ok(()),
    }
}

/// Verifies the tree and indexes it. A file that the journal lacks had a valid row when the pass was planned.
pub fn rebuild(work: &Workspace, control: &Control) -> Result<()> {
    let mut journal = work.reader(JOURNAL)?;
    let mut index = work.writer(SCRATCH)?;
    let mut large = Vec::new();
    let mut next_filled = || loop {
        match journal.read()? {
            Record::Filled(path, content) => return Result::<_>::Ok(Some((path, content))),
            Record::End => return Ok(None),
            _ => {}
        }
    };
    let mut filled = next_filled()?;
    index.write(&Record::Epoch(work.tree.epoch))?;
    verify(work, &control.limits, &mut |entry, mut row| {
        control.check()?;
        if let Some((_, content)) = filled.take_if(|(path, _)| *path == row.path) {
            (row.content, filled) = (content, next_filled()?);
        }
        if entry.attributes.size > SMALL_FILE_BLOCKS * BLOCK && large.len() < MAX_HASH_FILES {
            large.push(row.content.digest as u64);
        }
        index.write(&Record::Row(row.into()))
    })?;
    index.finish_as(work.path(INDEX))?;
    large.sort_unstable();
    work.prune(HASHES, |name| {
        u128::from_str_radix(name, 16).is_ok_and(|digest| large.binary_search(&(digest as u64)).is_ok())
    })
}
