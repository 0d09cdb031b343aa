//! The log on disk: entries, hard state and where the log begins, in `raft-engine`.
//!
//! Three keys accompany the entries: `hard` (term, vote, commit), `base` (the position the log begins after)
//! and `records` (the number of fsynced records, see `confirmed.rs`). All changes of one write are one
//! checksummed record, which survives a crash entirely or not at all.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState};
use raft_engine::{Command, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};
use skiff_support::open_private;

use crate::{
    confirmed::ConfirmedCount,
    decoding::decode,
    disk::{LogDisk, LogError, Record},
    files::{FileHealth, LogFiles, Truncations},
    freeing::SpaceReclaimer,
    machine::Position,
};

/// The only Raft group in the engine.
const GROUP: u64 = 1;
const HARD: &[u8] = b"hard";
const BASE: &[u8] = b"base";
const RECORDS: &[u8] = b"records";

/// The most parts in a record: a command or entries, and the three keys.
const PARTS: usize = 4;

/// The largest record whose buffer is reused for the next one.
const MAX_REUSED_BYTES: usize = 64 << 10;

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// The state carried from one write to the next.
struct WriteState {
    /// Number of fsynced records.
    records: u64,
    /// An empty batch that reuses the last record's buffer; `None` after a failure.
    batch: Option<LogBatch>,
}

/// The log on disk. Writes come from one thread at a time, reads from any.
pub struct Log {
    engine: Engine<LogFiles>,
    health: Arc<FileHealth>,
    confirmed: ConfirmedCount,
    writing: Mutex<WriteState>,
    /// Restores truncated tails once the engine is closed (see [`Log::read`]), so it must be declared after
    /// the engine.
    _cut_off: Option<Truncations>,
}

impl Log {
    /// Opens the log in `dir`, which must exist.
    ///
    /// A torn record at the end is truncated (`TolerateTailCorruption`). That is safe for acknowledged
    /// writes: a write is acknowledged after the fsync of its record, so an incomplete record was never
    /// acknowledged, and every file but the last was fsynced before the next one was created. Opening fails
    /// on corruption anywhere else, and if the truncation dropped more than a crash can tear.
    ///
    /// A record that a killed process left in the page cache reads back like any other, though no fsync may
    /// have covered it. Raft would count such entries as persisted, so the log is fsynced once, here, before
    /// it is used.
    ///
    /// # Errors
    /// The disk is left as it was found.
    pub(crate) fn open(dir: &Path, health: Arc<FileHealth>) -> Result<Self, LogError> {
        let (log, lost) = Self::read(dir, health)?;
        match lost {
            0 => log.commit(|_| Ok(())).map(|()| log),
            records => Err(LogError::Lost { records }),
        }
    }

    /// Opens the log for reading, and returns how many fsynced records are missing at its end. If there are
    /// any, dropping the log restores the files as they were found.
    pub(crate) fn read(dir: &Path, health: Arc<FileHealth>) -> Result<(Self, u64), LogError> {
        let name = dir.to_string_lossy().into_owned();
        let config = raft_engine::Config {
            dir: name.clone(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 1,
            target_file_size: ReadableSize::mb(8),
            purge_threshold: ReadableSize::mb(16),
            purge_rewrite_threshold: Some(ReadableSize::mb(8)),
            enable_log_recycle: false,
            ..Default::default()
        };
        let failed = |source| LogError::Open {
            dir: name.clone(),
            source,
        };
        // The engine would create its lock file world-readable.
        let lock = dir.join("LOCK");
        open_private(&lock).map_err(|source| failed(source.into()))?;
        remove_headerless_file(dir).map_err(|source| failed(source.into()))?;
        let confirmed = ConfirmedCount::open(dir).map_err(|source| failed(source.into()))?;
        let cuts = Truncations::default();
        let files = Arc::new(LogFiles {
            health: health.clone(),
            cuts: cuts.clone(),
            freeing: SpaceReclaimer::start(dir, health.clone()).map_err(|source| failed(source.into()))?,
        });
        let engine = Engine::open_with_file_system(config, files).map_err(failed)?;
        // A malformed count is 0, so all confirmed records count as lost and the log is refused.
        let records = engine
            .get(GROUP, RECORDS)
            .and_then(|bytes| bytes.try_into().ok())
            .map_or(0, u64::from_le_bytes);
        let lost = confirmed.records().saturating_sub(records);
        let cut_off = if lost > 0 {
            Some(cuts)
        } else {
            cuts.forget();
            None
        };
        let log = Self {
            engine,
            health,
            confirmed,
            writing: Mutex::new(WriteState { records, batch: None }),
            _cut_off: cut_off,
        };
        Ok((log, lost))
    }

    /// Writes the record that `fill` builds, and fsyncs it.
    fn commit(&self, fill: impl FnOnce(&mut LogBatch) -> raft_engine::Result<()>) -> Result<(), LogError> {
        let mut writing = self.writing.lock();
        self.check()?;
        self.health.take_no_space();
        let kept = writing.batch.take();
        let mut batch = kept.unwrap_or_else(|| LogBatch::with_capacity(PARTS));
        let records = writing.records + 1;
        fill(&mut batch).map_err(LogError::Write)?;
        let count = records.to_le_bytes().to_vec();
        batch
            .put(GROUP, RECORDS.to_vec(), count)
            .map_err(LogError::Write)?;
        let is_small = batch.approximate_size() <= MAX_REUSED_BYTES;
        // The engine empties the batch when it writes, so the batch can be reused.
        self.outcome(|| self.engine.write(&mut batch, /* sync */ true))?;
        writing.batch = is_small.then_some(batch);
        writing.records = records;
        self.confirmed.note(records);
        Ok(())
    }

    /// Deletes the files that hold only compacted entries. The engine may first rewrite live data that
    /// remains in old files.
    fn purge(&self) -> Result<(), LogError> {
        self.health.take_no_space();
        self.outcome(|| self.engine.purge_expired_files())
    }

    /// Runs an engine write and derives its outcome from the files' health. The engine panics on some
    /// failures.
    fn outcome<T>(&self, write: impl FnOnce() -> raft_engine::Result<T>) -> Result<(), LogError> {
        let result = catch_unwind(AssertUnwindSafe(write));
        self.check()?;
        let panicked =
            |_| LogError::Write(raft_engine::Error::Other("panicked; see the server's log".into()));
        match result.map_err(panicked)? {
            Ok(_) => Ok(()),
            Err(_) if self.health.take_no_space() => Err(LogError::NoSpace),
            Err(error) => Err(LogError::Write(error)),
        }
    }

    fn check(&self) -> Result<(), LogError> {
        match self.health.sync_error() {
            Some(error) => Err(LogError::Sync(error)),
            None => Ok(()),
        }
    }
}

impl LogDisk for Log {
    fn hard_state(&self) -> Result<Option<HardState>, LogError> {
        let Some(bytes) = self.engine.get(GROUP, HARD) else {
            return Ok(None);
        };
        let hard = decode(&bytes.into()).map_err(|error| LogError::Read(error.into()))?;
        Ok(Some(hard))
    }

    fn base(&self) -> Result<Option<Position>, LogError> {
        let Some(bytes) = self.engine.get(GROUP, BASE) else {
            return Ok(None);
        };
        let [index, term, ..] = *bytes.as_chunks::<8>().0 else {
            return Err(LogError::Damaged("the base record is too short".into()));
        };
        Ok(Some(Position {
            index: u64::from_le_bytes(index),
            term: u64::from_le_bytes(term),
            members: bytes[16..].to_vec(),
        }))
    }

    fn span(&self) -> Option<(u64, u64)> {
        Some((self.engine.first_index(GROUP)?, self.engine.last_index(GROUP)?))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the engine has no undecoded read; see decoding.rs"
    )]
    fn entries(&self, low: u64, high: u64, max_bytes: Option<u64>) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let max = max_bytes.map(|max| usize::try_from(max).unwrap_or(usize::MAX));
        self.engine
            .fetch_entries_to::<Entries>(GROUP, low, high, max, &mut entries)
            .map_err(LogError::Read)?;
        Ok(entries)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the engine has no undecoded read; see decoding.rs"
    )]
    fn term(&self, index: u64) -> Result<Option<u64>, LogError> {
        let entry = self
            .engine
            .get_entry::<Entries>(GROUP, index)
            .map_err(LogError::Read)?;
        Ok(entry.map(|entry| entry.term))
    }

    fn append(&self, record: &Record) -> Result<(), LogError> {
        self.commit(|batch| {
            batch.add_entries::<Entries>(GROUP, &record.entries)?;
            if let Some(hard) = &record.hard {
                batch.put_message(GROUP, HARD.to_vec(), hard)?;
            }
            Ok(())
        })
    }

    fn reset(&self, base: &Position, hard: &HardState) -> Result<(), LogError> {
        self.commit(|batch| {
            batch.add_command(GROUP, Command::Clean);
            batch.put(GROUP, BASE.to_vec(), encode(base))?;
            batch.put_message(GROUP, HARD.to_vec(), hard)
        })
    }

    fn compact(&self, base: &Position) -> Result<(), LogError> {
        self.commit(|batch| {
            let index = base.index + 1;
            batch.add_command(GROUP, Command::Compact { index });
            batch.put(GROUP, BASE.to_vec(), encode(base))
        })?;
        // Purge only after the commit's fsync: the previous base is recorded only in the files that are
        // purged.
        self.purge()
    }
}

/// Opens the log in `dir`, which must exist, without a group. The simulation uses it to test recovery.
///
/// A thread must read entries of one log only, as a server's threads do: `raft-engine` caches the record that
/// a thread read last, keyed by its location alone.
///
/// # Errors
/// The log is corrupt, or cannot be written.
pub fn open_log(dir: &Path) -> Result<Log, LogError> {
    Log::open(dir, Arc::default())
}

/// Removes a log file without a header, which was never used. On a full disk the engine may create its next
/// file, fail to write the header, and keep writing to the previous one, which has reserved space after its
/// last record until it is closed. After a kill, recovery would find that space in a file that is not the
/// last, and treat it as corruption.
fn remove_headerless_file(dir: &Path) -> std::io::Result<()> {
    const LEAST: u64 = 16;
    for queue in ["raftlog", "rewrite"] {
        let files = std::fs::read_dir(dir)?.map(|file| file.map(|file| file.path()));
        let mut files = files.collect::<Result<Vec<_>, _>>()?;
        files.retain(|path| path.extension().is_some_and(|extension| extension == queue));
        files.sort_unstable();
        if let [.., _, last] = files.as_slice()
            && std::fs::metadata(last)?.len() < LEAST
        {
            tracing::info!(file = ?last, "removing an uninitialized log segment");
            std::fs::remove_file(last)?;
        }
    }
    Ok(())
}

fn encode(base: &Position) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(16 + base.members.len());
    bytes.extend_from_slice(&base.index.to_le_bytes());
    bytes.extend_from_slice(&base.term.to_le_bytes());
    bytes.extend_from_slice(&base.members);
    bytes
}

/// Encodes a membership for [`Position`].
pub fn encode_members(members: &ConfState) -> Vec<u8> {
    // Writing to memory can only fail on a message with required fields, and this one has none.
    members.write_to_bytes().unwrap_or_default()
}

/// Encodes the membership of a group of one for [`Position`].
pub fn members_of_one(member: u64) -> Vec<u8> {
    encode_members(&ConfState {
        voters: vec![member],
        ..Default::default()
    })
}

/// The reverse of [`encode_members`].
pub(crate) fn decode_members(bytes: &[u8]) -> Result<ConfState, LogError> {
    decode(&Bytes::copy_from_slice(bytes)).map_err(|error| LogError::Damaged(format!("members: {error}")))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use rand::RngExt as _;

    use super::*;

    /// Twenty entries, in three files.
    fn fill(log: &Log) {
        log.reset(&Position::default(), &HardState::default()).unwrap();
        let mut noise = vec![0; 1 << 20];
        rand::rng().fill(&mut noise[..]);
        for index in 1..=20 {
            let entry = Entry {
                index,
                data: noise.clone().into(),
                ..Entry::default()
            };
            let entries = vec![entry];
            log.append(&Record { entries, hard: None }).unwrap();
        }
    }

    /// Live data in the oldest files is rewritten, so that they can be deleted.
    #[test]
    fn files_that_a_full_disk_keeps_from_going_go_when_there_is_space() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        fill(&log);
        let oldest = dir.path().join("0000000000000001.raftlog");
        *log.health.write_fault.lock() = Some(ErrorKind::StorageFull);
        assert!(matches!(log.purge(), Err(LogError::NoSpace)));
        assert!(oldest.exists());
        *log.health.write_fault.lock() = None;
        let base = Position {
            index: 18,
            ..Position::default()
        };
        log.compact(&base).unwrap();
        assert!(!oldest.exists());
        drop(log);
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        assert_eq!((log.base().unwrap(), log.span()), (Some(base), Some((19, 20))));
    }

    /// A record reuses the buffer of the previous one. Neither that record nor one that a full disk refused
    /// may be written again.
    #[test]
    fn a_record_holds_nothing_of_those_before() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        log.reset(&Position::default(), &HardState::default()).unwrap();
        let record = |index, data: &'static [u8], term| Record {
            entries: vec![Entry {
                index,
                data: data.into(),
                ..Entry::default()
            }],
            hard: Some(HardState {
                term,
                ..HardState::default()
            }),
        };
        log.append(&record(1, b"a longer one", 1)).unwrap();
        *log.health.write_fault.lock() = Some(ErrorKind::StorageFull);
        assert!(matches!(
            log.append(&record(2, b"refused", 9)),
            Err(LogError::NoSpace)
        ));
        *log.health.write_fault.lock() = None;
        let Record { entries, .. } = record(2, b"b", 0);
        log.append(&Record { entries, hard: None }).unwrap();
        let check = |log: &Log| {
            let entries = log.entries(1, 3, None).unwrap();
            let data: Vec<&[u8]> = entries.iter().map(|entry| entry.data.as_ref()).collect();
            assert_eq!(data, [&b"a longer one"[..], b"b"]);
            assert_eq!(log.hard_state().unwrap().unwrap().term, 1);
        };
        check(&log);
        drop(log);
        check(&Log::open(dir.path(), Arc::default()).unwrap());
    }

    #[test]
    fn an_engine_that_panics_is_told_as_one_that_failed() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        let failed = log.outcome::<()>(|| panic!("as the engine does"));
        assert!(matches!(failed, Err(LogError::Write(_))));
    }

    #[test]
    fn no_file_goes_before_what_takes_its_place_is_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        fill(&log);
        let oldest = dir.path().join("0000000000000001.raftlog");
        let base = |index| Position {
            index,
            ..Position::default()
        };
        // Compact once with files to purge, and once with none.
        log.compact(&base(18)).unwrap();
        assert!(!oldest.exists());
        let syncs = log.health.syncs();
        log.compact(&base(19)).unwrap();
        assert!(log.health.syncs() > syncs);
        drop(log);

        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        fill(&log);
        *log.health.sync_fault.lock() = Some(ErrorKind::Other);
        assert!(matches!(log.compact(&base(18)), Err(LogError::Sync(_))));
        assert!(log.purge().is_err());
        assert!(dir.path().join("0000000000000001.raftlog").exists());
    }

    #[test]
    fn a_failed_fsync_fails_its_write_and_every_later_one() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        *log.health.sync_fault.lock() = Some(ErrorKind::Other);
        assert!(matches!(log.append(&Record::default()), Err(LogError::Sync(_))));
        *log.health.sync_fault.lock() = None;
        assert!(matches!(log.append(&Record::default()), Err(LogError::Sync(_))));
    }

    #[test]
    fn a_read_only_disk_is_not_taken_for_a_full_one() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Arc::default()).unwrap();
        *log.health.write_fault.lock() = Some(ErrorKind::ReadOnlyFilesystem);
        assert!(matches!(log.append(&Record::default()), Err(LogError::Write(_))));
    }
}
