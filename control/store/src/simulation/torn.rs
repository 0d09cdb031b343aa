//! Records torn by a power loss. The outcome is tested, not modelled: the member's log is written to real
//! files, only some sectors of the record are kept, and the real recovery reads it.

use std::{fs, path::Path, thread};

use rand::{Rng, RngExt as _};
use skiff_raft::{
    Position,
    core::{LogDisk, Record, open_log},
    eraftpb::{Entry, HardState},
};

use super::disk::SimDisk;

/// Simulated logs are short: they have one file.
const FILE: &str = "0000000000000001.raftlog";
const NOTE: &str = "confirmed";
/// The unit of atomic writes. Smaller than on any disk, since simulated records are small.
const SECTOR: usize = 16;

#[derive(Debug, PartialEq)]
struct Content {
    base: Position,
    hard: HardState,
    entries: Vec<Entry>,
}

impl Content {
    /// Reads the log on a fresh thread, which has no cached record of another log or of this one before the
    /// tear: see [`open_log`].
    fn from_log(log: &impl LogDisk) -> Self {
        thread::scope(|scope| scope.spawn(|| Self::read(log)).join().unwrap())
    }

    fn read(log: &impl LogDisk) -> Self {
        let entries = |(first, last)| log.entries(first, last + 1, None).unwrap();
        Self {
            base: log.base().unwrap().unwrap_or_default(),
            hard: log.hard_state().unwrap().unwrap_or_default(),
            entries: log.span().map(entries).unwrap_or_default(),
        }
    }
}

/// Returns whether `record` survives a power loss during its append to `disk`.
///
/// # Panics
/// If the log does not open, or matches neither the state before the record nor the state after it.
pub fn survives(disk: &SimDisk, record: &Record, random: &mut impl Rng) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(FILE);
    let note = dir.path().join(NOTE);
    let before = Content::from_log(disk);
    let log = open(dir.path());
    log.reset(&before.base, &before.hard).unwrap();
    let entries = before.entries.clone();
    log.append(&Record { entries, hard: None }).unwrap();
    let mut left = fs::read(&file).unwrap();
    let noted = fs::read(&note).unwrap();
    log.append(record).unwrap();
    let after = Content::from_log(&log);
    drop(log);

    tear(&mut left, &fs::read(&file).unwrap(), random);
    fs::write(&file, left).unwrap();
    fs::write(&note, noted).unwrap();
    let found = Content::from_log(&open(dir.path()));
    assert!(
        found == before || found == after,
        "{found:?} is left of {after:?}"
    );
    found == after
}

fn open(dir: &Path) -> impl LogDisk + use<> {
    open_log(dir).expect("a torn record is no damage")
}

/// Copies some of the sectors in which `new` differs into `file`, whose length may then end at any of them.
fn tear(file: &mut Vec<u8>, new: &[u8], random: &mut impl Rng) {
    file.resize(file.len().max(new.len()), 0);
    let same = file.iter().zip(new).take_while(|(old, new)| old == new).count();
    let arrives = random.random_range(0.5..1.0);
    for (old, new) in file[..new.len()].chunks_mut(SECTOR).zip(new.chunks(SECTOR)) {
        if random.random_bool(arrives) {
            old.copy_from_slice(new);
        }
    }
    if random.random_ratio(1, 4) {
        file.truncate(random.random_range(same..=new.len()));
    }
}
