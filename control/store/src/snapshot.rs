//! Snapshot files, and operations on a stopped store: saving, restoring, and recovering without the other
//! members.
//!
//! A snapshot has the format of a checkpoint (see `checkpoint.rs`): a version, checksums and an end marker.
//! Objects that are encrypted at rest stay encrypted in it, so a snapshot is usable only together with the
//! keys.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, BufWriter, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use skiff_raft::{Members, Position, Replayed, StateMachine, core::members_of_one, replay};

use crate::{
    Config, OpenError, Revision,
    checkpoint::Image,
    directory::{Directory, failed, is_unfinished, log_failed, replace},
    machine::{CheckpointStorage, Machine},
    state::State,
    watch::WatchedState,
};

/// The jump in revisions if the clock is behind: more than a cluster writes between a snapshot and its loss.
const REVISIONS_AHEAD: Revision = 1_000_000_000;
/// The start of 2020 in microseconds. A clock before that has not been set.
const EARLIEST_CLOCK: Revision = 1_577_836_800_000_000;

/// Returns the revision at which a restored or recovered store continues. It is above all that the cluster
/// has used, so clients that saw later revisions have to list again, and never mistake old state for new.
///
/// The revision is the time in microseconds, which no store's writes overtake. A fixed jump would repeat its
/// revisions when one snapshot is restored twice.
fn revision_after(stored: Revision, now: SystemTime) -> Revision {
    let since_epoch = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    match Revision::try_from(since_epoch.as_micros()) {
        Ok(clock) if clock > stored.max(EARLIEST_CLOCK) => clock,
        _ => stored + REVISIONS_AHEAD,
    }
}

/// Rebases an image onto a group of `member` alone, whose log is at `position`.
fn rebase(image: Image, member: u64, position: (u64, u64)) -> Image {
    let revision = revision_after(image.revision(), SystemTime::now());
    image.rebase(member, position, revision)
}

/// A state to be written to a file.
pub struct Snapshot(Image);

/// The initial index and term of a new group's log. The old group's position is meaningless to the new group.
const INITIAL_POSITION: (u64, u64) = (1, 1);

impl Snapshot {
    pub(crate) fn from_state(state: &State) -> Self {
        let (index, term) = INITIAL_POSITION;
        let members = members_of_one(1);
        let at = Position { index, term, members };
        Self(Image::from_state(state, at))
    }

    /// Reads a whole snapshot, and verifies its checksums. Blocks.
    ///
    /// # Errors
    /// As [`inspect`].
    pub fn read(path: &Path) -> Result<Self, OpenError> {
        read(path).map(Self)
    }

    /// Creates a store in `dir`, a group of one. The revision jumps ahead. Blocks.
    ///
    /// # Errors
    /// The directory holds a store, or cannot be written.
    pub fn restore(self, dir: &Path, member: u64) -> Result<Summary, OpenError> {
        let image = rebase(self.0, member, INITIAL_POSITION);
        let directory = Directory::open(dir)?;
        if !directory.is_empty() {
            return Err(OpenError::NotEmpty { dir: dir.into() });
        }
        let summary = Summary::new(image.revision(), image.entries());
        CheckpointStorage::replace(&directory, &|out| image.write(out))
            .map_err(failed("write", &directory.checkpoint()))?;
        Ok(summary)
    }

    /// Writes the snapshot, and flushes `out`. Blocks.
    ///
    /// # Errors
    /// Fails if `out` does.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.write(out)?;
        out.flush()
    }

    /// Writes the snapshot to a file, atomically and durably. Blocks.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        replace(path, |file| {
            self.write(&mut BufWriter::with_capacity(64 << 10, file))
        })
    }
}

/// A summary of a snapshot or a stopped store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The revision of the state.
    pub revision: Revision,
    /// Number of keys.
    pub keys: usize,
    /// Bytes of keys and values.
    pub bytes: usize,
    /// Number of keys by `group/plural`; keys that are not objects are counted by their first segment.
    pub kinds: BTreeMap<String, usize>,
}

impl Summary {
    fn new<'a>(revision: Revision, entries: impl Iterator<Item = &'a crate::StoredEntry>) -> Self {
        let mut summary = Self {
            revision,
            keys: 0,
            bytes: 0,
            kinds: BTreeMap::new(),
        };
        for entry in entries {
            summary.keys += 1;
            summary.bytes += entry.key.len() + entry.value_len();
            *summary.kinds.entry(kind(&entry.key)).or_default() += 1;
        }
        summary
    }
}

/// Returns `group/plural` for an object's key, and the first segment of any other key.
fn kind(key: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    let parts = match key.strip_prefix("/registry/") {
        Some(object) => object.splitn(3, '/').take(2),
        None => key.trim_start_matches('/').splitn(2, '/').take(1),
    };
    parts.collect::<Vec<_>>().join("/")
}

fn read(path: &Path) -> Result<Image, OpenError> {
    let file = File::open(path).map_err(failed("open", path))?;
    Image::read(&mut BufReader::with_capacity(64 << 10, file)).map_err(failed("read the snapshot", path))
}

/// Reads a whole snapshot, verifies its checksums, and summarizes it. Blocks.
///
/// # Errors
/// `Io` with the reason when the snapshot is corrupt, truncated, or of a format that this version does not
/// know.
pub fn inspect(path: &Path) -> Result<Summary, OpenError> {
    let image = read(path)?;
    Ok(Summary::new(image.revision(), image.entries()))
}

/// The values of some entries, by key.
pub type Values = BTreeMap<Bytes, Bytes>;

/// Reads a whole snapshot, and returns the values whose keys start with `prefix`. Blocks.
///
/// # Errors
/// As [`inspect`].
pub fn values(path: &Path, prefix: &str) -> Result<Values, OpenError> {
    Ok(select(read(path)?.entries(), prefix))
}

fn select<'a>(entries: impl Iterator<Item = &'a crate::StoredEntry>, prefix: &str) -> Values {
    entries
        .filter(|entry| entry.key.starts_with(prefix.as_bytes()))
        .map(|entry| (entry.key.clone(), entry.to_entry().value))
        .collect()
}

/// Reads a snapshot, and [restores](Snapshot::restore) it in `dir`. Blocks.
///
/// # Errors
/// The snapshot is invalid, or the directory holds a store or cannot be written.
pub fn restore(path: &Path, dir: &Path, member: u64) -> Result<Summary, OpenError> {
    Snapshot::read(path)?.restore(dir, member)
}

/// A stopped store. Holds its directory's lock.
pub struct Offline {
    directory: Arc<Directory>,
    watched: Arc<WatchedState>,
    member: u64,
    replayed: Replayed,
}

impl Offline {
    /// Reads checkpoint and log. Blocks.
    ///
    /// # Errors
    /// The store is in use, corrupt or empty.
    #[tracing::instrument(name = "open_stopped_store")]
    pub fn open(dir: &Path, member: u64) -> Result<Self, OpenError> {
        let directory = Arc::new(Directory::open(dir)?);
        let watched = Arc::new(WatchedState::default());
        let checkpoint = directory.read_checkpoint()?;
        let config = Config::new(dir);
        let mut machine = Machine::new(config, watched.clone(), directory.clone(), checkpoint);
        let log = directory.log();
        let replayed = replay(&log, member, &mut machine).map_err(log_failed(&log))?;
        machine.closed("it was opened offline");
        Ok(Self {
            directory,
            watched,
            member,
            replayed,
        })
    }

    /// Returns a snapshot of everything on this disk.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::from_state(&self.watched.state.read())
    }

    /// Summarizes the store's content.
    pub fn summary(&self) -> Summary {
        let state = self.watched.state.read();
        Summary::new(state.revision, state.map.iter())
    }

    /// Returns the values whose keys start with `prefix`.
    pub fn values(&self, prefix: &str) -> Values {
        select(self.watched.state.read().map.iter(), prefix)
    }

    /// Returns the term and the index of the last entry of the log. Among the members of a quorum, the one
    /// with the greatest pair has every acknowledged write.
    pub fn log_end(&self) -> (u64, u64) {
        (self.replayed.at.term, self.replayed.at.index)
    }

    /// Returns the store's last known membership.
    pub fn members(&self) -> &Members {
        &self.replayed.members
    }

    /// Returns the number of entries on this disk that are not known to be committed: writes that were in
    /// flight, or whose commit had not reached this member yet.
    pub fn undecided(&self) -> u64 {
        self.replayed.at.index.saturating_sub(self.replayed.committed)
    }

    /// Returns the number of fsynced, possibly acknowledged records that are corrupt or missing.
    pub fn lost(&self) -> u64 {
        self.replayed.lost
    }

    /// Turns the store into a group of one that keeps everything on this disk. The revision jumps ahead. The
    /// change is one atomic, durable step. The [lost](Self::lost) records are given up after it; if
    /// interrupted between the two, call this again. Blocks.
    ///
    /// # Errors
    /// The checkpoint can't be written.
    pub fn force_single_member(self) -> Result<PathBuf, OpenError> {
        let log = (self.replayed.at.index, self.replayed.at.term);
        let image = Image::from_state(&self.watched.state.read(), self.replayed.at);
        let image = rebase(image, self.member, log);
        let path = self.directory.checkpoint();
        CheckpointStorage::replace(&*self.directory, &|out| image.write(out))
            .map_err(failed("write", &path))?;
        if self.replayed.lost > 0 {
            let log = self.directory.log();
            skiff_raft::accept_loss(&log).map_err(failed("discard the lost records of", &log))?;
        }
        Ok(path)
    }
}

/// Lists the snapshots in `dir` whose names have this prefix, sorted by name. Deletes unfinished ones.
///
/// # Errors
/// The directory can't be read.
pub fn saved(dir: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let files = std::fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    let ours = files
        .iter()
        .filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
    let (unfinished, mut saved): (Vec<_>, Vec<_>) =
        ours.map(|file| file.path()).partition(|path| is_unfinished(path));
    for path in unfinished {
        remove_unneeded(&path);
    }
    saved.sort_unstable();
    Ok(saved)
}

/// Deletes all but the newest `keep` of [`saved`].
///
/// # Errors
/// The directory can't be read.
pub fn prune(dir: &Path, prefix: &str, keep: usize) -> io::Result<()> {
    for old in saved(dir, prefix)?.iter().rev().skip(keep) {
        remove_unneeded(old);
    }
    Ok(())
}

/// Deletes an old or unfinished snapshot. A failure is ignored, because the deletion only frees space, and
/// the next call retries it.
fn remove_unneeded(path: &Path) {
    std::fs::remove_file(path).ok();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_wrong_clock_still_moves_the_revision_ahead() {
        let at = |micros| UNIX_EPOCH + Duration::from_micros(micros);
        let now = EARLIEST_CLOCK * 2;
        assert_eq!(revision_after(7, at(now)), now);
        assert_eq!(revision_after(7, at(30_000_000)), 7 + REVISIONS_AHEAD);
        assert_eq!(revision_after(now, at(now - 1)), now + REVISIONS_AHEAD);
    }
}
