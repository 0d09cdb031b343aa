//! Replays the log of a stopped member, to take a snapshot of it or to recover without the other members.

use std::{path::Path, sync::Arc};

use raft::{RawNode, eraftpb::EntryType};

use crate::{
    core::{LogDisk, applying::change_members, encode_members},
    disk::LogError,
    files::FileHealth,
    group::OpenError,
    log::Log,
    logger::logger,
    machine::{Position, StateMachine},
    roster::Members,
    storage::{LogStorage, recover},
};

/// Bytes of entries read at once.
const READ_BYTES: u64 = 4 << 20;

/// The result of replaying a member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The position after the last entry of the log.
    pub at: Position,
    /// The last entry that it knew to be committed. Later ones may have been acknowledged by the group, or
    /// not.
    pub committed: u64,
    /// The number of fsynced records missing at the end of the log: see [`accept_loss`](crate::accept_loss).
    pub lost: u64,
    /// The membership, including all changes in the log.
    pub members: Members,
}

/// Applies all entries in the log in `dir` after the checkpoint of `machine`. The log must not be in use.
///
/// # Errors
/// The log cannot be opened, is corrupt, was never written, or holds an entry that this version cannot apply.
pub fn replay<S: StateMachine>(dir: &Path, member: u64, machine: &mut S) -> Result<Replayed, OpenError> {
    let (log, lost) = Log::read(dir, Arc::new(FileHealth::default()))?;
    let log = Arc::new(log);
    let start = recover(&*log, machine.restored())?
        .ok_or_else(|| LogError::Damaged("nothing was ever written to it".into()))?;
    let mut members = start.members.clone();
    let committed = start.hard.commit;
    let mut at = start.applied.clone();
    let storage = LogStorage::load(log.clone(), start.base, start.members, start.hard);
    let last = storage.last();
    // This `RawNode` only tracks membership changes; nothing is proposed or sent.
    let mut raw = RawNode::new(
        &raft::Config {
            id: member,
            applied: at.index,
            ..Default::default()
        },
        storage,
        &logger(),
    )?;
    while at.index < last {
        for entry in log.entries(at.index + 1, last + 1, Some(READ_BYTES))? {
            at.index = entry.index;
            at.term = entry.term;
            if entry.get_entry_type() != EntryType::EntryNormal {
                // A change that Raft rejects has no effect on any member.
                if let Ok(changed) = change_members(&mut raw, &entry).map_err(LogError::Damaged)? {
                    members = changed;
                }
            } else if !entry.data.is_empty() {
                machine
                    .apply(entry.index, entry.term, entry.data)
                    .map_err(OpenError::Apply)?;
            }
        }
        machine.end_batch();
    }
    at.members = encode_members(&members);
    Ok(Replayed {
        at,
        committed,
        lost,
        members: Members::from(&members),
    })
}
