//! A replica's durable state.
//!
//! ```text
//! unlabelled ── update in place, sync ──► labelled ── stage, sync ──► committed ── redo, sync ──► labelled
//! ```
//!
//! A labelled replica receives into its stage. It then allocates the space that the tree will grow by, syncs,
//! and commits by replacing `state.json`. Applying the journal can be repeated from any point, and opening
//! the replica does so. If another writer takes the released space meanwhile, opening fails until there is
//! room. It never yields a mixed tree.

use std::{
    fs::{self, File, TryLockError},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FallocateFlags, fallocate, syncfs},
    io::Errno,
};
use serde::{Deserialize, Serialize};
use skiff_support::AtomicFile;

use crate::{
    Control, Error, Limits, apply, crash_point,
    entry::Seed,
    error::{Context as _, Result},
    index,
    record::VERSION,
    workspace::{
        BALLAST, DATA, INDEX, JOURNAL, LISTING, MIRROR, PLAN, SCRATCH, STAGE, Update, Workspace, make_dir,
    },
};

const STATE: &str = "mirror/state.json";
/// Room for the state file and the filesystem's own records.
const MIN_BALLAST_BYTES: u64 = 64 << 10;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct State {
    version: u64,
    seed: u64,
    label: Option<String>,
    /// Whether an update is committed but not applied. The label then describes the tree only after the
    /// journal is redone.
    is_committed: bool,
}

impl State {
    fn load(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(STATE);
        let state: Self = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => serde_json::from_slice(&read.on("read", &path)?).on("parse", &path)?,
        };
        if state.version == VERSION {
            Ok(Some(state))
        } else {
            Err(Error::Version(state.version))
        }
    }
}

/// A copy of a tree in `DIR/data`, with its own state in `DIR/mirror`. Nothing else may write to either.
/// Moving `data` away voids the label.
pub struct Replica {
    dir: PathBuf,
    /// The locked directory. It is opened before any write, so that a sync through it reports every failed
    /// writeback.
    lock: File,
    state: State,
    /// Whether the latest pass was a still [`Self::copy_from`] that succeeded.
    pub(crate) can_seal: bool,
    /// Whether the latest pass has left the check of the tree and the index to [`Self::seal`], which runs
    /// after the pause.
    pub(crate) needs_index: bool,
    /// Whether nothing was written since the tree had a label.
    pub(crate) is_synced: bool,
}

impl Replica {
    /// Locks the replica in `dir`, which must exist, and finishes an update that was committed.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let mirror = dir.join(MIRROR);
        make_dir(&mirror)?;
        let lock = File::open(&mirror).on("open", &mirror)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => return Err(Error::Busy),
            locked => locked.on("lock", &mirror)?,
        }
        let mut replica = Self {
            dir: dir.into(),
            lock,
            state: State::default(),
            can_seal: false,
            needs_index: false,
            is_synced: false,
        };
        // A killed process may have renamed the state file without syncing it.
        replica.lock.sync_all().on("sync", &mirror)?;
        replica.recover()?;
        Ok(replica)
    }

    /// Returns the label that [`Self::open`] would end up with. Takes no lock.
    pub fn label_of(dir: &Path) -> Result<Option<String>, Error> {
        let label = State::load(dir)?.and_then(|state| state.label);
        Ok(if has_data(dir)? { label } else { None })
    }

    /// Returns the label of the still pass of which `data` is an exact and durable copy.
    pub fn label(&self) -> Option<&str> {
        if self.state.is_committed {
            return None;
        }
        self.state.label.as_deref()
    }

    /// Verifies, syncs and labels the result of a still [`Self::copy_from`] on this value.
    pub fn seal(&mut self, label: &str) -> Result<(), Error> {
        if !std::mem::take(&mut self.can_seal) {
            return Err(Error::NotStill);
        }
        if self.needs_index {
            let work = Workspace::open(&self.dir, Seed(self.state.seed), Update::InPlace)?;
            let indexed = index::rebuild(&work, &Control::default());
            clean(&work, indexed.as_ref().err())?;
            indexed.and_then(|()| work.remove(&[LISTING]))?;
        }
        if !self.is_synced {
            self.sync()?;
        }
        self.save(Some(label))
    }

    /// Removes the tree, unless it has a label.
    pub fn discard_unlabelled(self) -> Result<(), Error> {
        match self.state.label {
            Some(_) => Ok(()),
            None => skiff_sys::tree::remove(self.dir.join(DATA)).on("clean", &self.dir),
        }
    }

    /// Loads the state, and makes the tree agree with it.
    fn recover(&mut self) -> Result<()> {
        self.state = State::load(&self.dir)?.unwrap_or_else(|| State {
            seed: rand::random(),
            ..State::default()
        });
        if self.state.version != VERSION || !has_data(&self.dir)? {
            self.save(None)?;
        }
        if self.state.is_committed {
            self.lock.sync_all().on("sync", &self.dir)?;
            let work = Workspace::open(&self.dir, Seed(self.state.seed), Update::Atomic)?;
            // The tree is verified but not indexed, because the blocks may have been on disk over a reboot.
            self.redo(&work, || {
                index::verify(&work, &Limits::default(), &mut |_, _| Ok(()))
            })?;
            clean(&work, None)?;
        }
        Ok(())
    }

    /// Runs one pass. Without a label to keep, the update is in place whatever is `wanted`.
    pub(crate) fn pass<T>(
        &mut self,
        wanted: Update,
        run: impl FnOnce(&mut Self, &Workspace) -> Result<T>,
    ) -> Result<T> {
        self.can_seal = false;
        self.needs_index = false;
        self.recover()?;
        let update = self.label().map_or(Update::InPlace, |_| wanted);
        let work = Workspace::open(&self.dir, Seed(self.state.seed), update)?;
        work.remove(&[BALLAST])?;
        index::await_tick(&work)?;
        let result = run(self, &work);
        // A failed write of the state may still have taken effect, so the state is recovered. If that fails,
        // the next pass or open repeats it.
        let is_settled = result.is_ok() || (work.remove(&[SCRATCH]).is_ok() && self.recover().is_ok());
        if is_settled && !self.needs_index {
            // The result of the pass is the one to report, and the next pass cleans up again.
            let _ = clean(&work, result.as_ref().err());
        }
        result
    }

    /// Commits and applies the staged update. First reserves `growth` bytes for it.
    pub(crate) fn commit(
        &mut self,
        work: &Workspace,
        label: Option<&str>,
        growth: u64,
        control: &Control,
    ) -> Result<()> {
        let path = work.path(BALLAST);
        let bytes = growth + MIN_BALLAST_BYTES;
        control.floor.check_space(&self.lock, bytes, 1)?;
        match fallocate(
            File::create(&path).on("create", &path)?,
            FallocateFlags::empty(),
            0,
            bytes,
        ) {
            Err(Errno::OPNOTSUPP) => {}
            allocated => allocated.on("allocate", &path)?,
        }
        self.sync()?;
        control.check()?;
        self.write_state(State {
            is_committed: true,
            ..self.state_with(label)
        })?;
        self.redo(work, || index::rebuild(work, &Control::default()))
    }

    fn redo(&mut self, work: &Workspace, verify: impl FnOnce() -> Result<()>) -> Result<()> {
        let applied = apply::redo(work).and_then(|()| verify());
        if let Err(Error::Mismatch(_) | Error::Malformed) = applied {
            // The tree or the journal is damaged. No repetition helps, but the next pass repairs an
            // unlabelled replica.
            self.save(None)?;
        }
        applied?;
        self.sync()?;
        self.save(self.state.label.clone().as_deref())
    }

    pub(crate) fn sync(&self) -> Result<()> {
        crash_point();
        // The fsync flushes the disk's cache after the last write of `syncfs`, which ext4 without a journal
        // does not.
        let synced = syncfs(&self.lock).and_then(|()| rustix::fs::fsync(&self.lock));
        if synced.is_err() {
            // The index may vouch for blocks that were lost. The failed sync is the error to report.
            let _ = fs::remove_file(self.dir.join(MIRROR).join(INDEX));
        }
        synced.on("sync", &self.dir)
    }

    /// Durably sets or removes the label, with no update pending.
    pub(crate) fn save(&mut self, label: Option<&str>) -> Result<()> {
        self.write_state(self.state_with(label))
    }

    fn state_with(&self, label: Option<&str>) -> State {
        State {
            version: VERSION,
            seed: self.state.seed,
            label: label.map(Into::into),
            is_committed: false,
        }
    }

    fn write_state(&mut self, state: State) -> Result<()> {
        if state != self.state {
            let path = self.dir.join(STATE);
            crash_point();
            AtomicFile::new(&path)
                .write(serde_json::json!(state).to_string())
                .on("write", &path)?;
            crash_point();
            self.state = state;
        }
        Ok(())
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the descriptor.
        let _ = self.lock.unlock();
    }
}

fn has_data(dir: &Path) -> Result<bool> {
    dir.join(DATA).try_exists().on("inspect", dir)
}

/// Removes the working files of a pass, which must not be committed. The stage stays for a retry.
fn clean(work: &Workspace, error: Option<&Error>) -> Result<()> {
    work.remove(&[BALLAST, SCRATCH, PLAN, JOURNAL])?;
    if error.is_none_or(Error::is_permanent) {
        work.prune(STAGE, |_| false)?;
    } else if let Some(Error::Mismatch(_) | Error::Malformed | Error::Io { .. }) = error {
        // The index and the listing are caches, and may be the cause of the error.
        work.remove(&[INDEX, LISTING])?;
    }
    Ok(())
}
