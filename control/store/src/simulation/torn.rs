//! A record that a loss of power tears. What comes of it is not modelled but tried: the member's log is written to real files, of the
//! record only some sectors arrive, and the real recovery reads it.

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
/// What arrives as a whole. Less than on any disk, since simulated records are small.
const SECTOR: usize = 16;

#[derive(Debug, PartialEq)]
struct Content {
    base: Position,
    hard: HardState,
    entries: Vec<Entry>,
}

impl Content {
    /// On a thread that has read no other log, nor this one before it was torn: see [`open_log`].
    fn of(log: &impl LogDisk) -> Self {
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

/// Whether `record` is there after the power was lost while it was appended to `disk`.
///
/// # Panics
/// When the log does not open, or is neither as it was before the record nor as after it.
pub fn survives(disk: &SimDisk, record: &Record, random: &mut impl Rng) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let (file, note) = (dir.path().join(FILE), dir.path().join(NOTE));
    let before = Content::of(disk);
    let log = open(dir.path());
    log.reset(&before.base, &before.hard).unwrap();
    let entries = before.entries.clone();
    log.append(&Record { entries, hard: None }).unwrap();
    let (mut left, noted) = (fs::read(&file).unwrap(), fs::read(&note).unwrap());
    log.append(record).unwrap();
    let after = Content::of(&log);
    drop(log);

    tear(&mut left, &fs::read(&file).unwrap(), random);
    fs::write(&file, left).unwrap();
    fs::write(&note, noted).unwrap();
    let found = Content::of(&open(dir.path()));
    assert!(
        found == before || found == after,
        "{found:?} is left of {after:?}"
    );
    found == after
}

fn open(dir: &Path) -> impl LogDisk + use<> {
    open_log(dir).expect("a torn record is no damage")
}

/// Some of the sectors in which `new` differs arrive in `file`, and its length may be that of any of them.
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
