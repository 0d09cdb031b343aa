//! MVCC key-value store with revisions and watch, applied from the Raft log.
//!
//! Every object is one key whose value is the object's JSON **as it goes on the wire**, so that get, list and
//! watch copy bytes. The one thing that is not known when a write is proposed is its revision, which
//! Kubernetes shows as `metadata.resourceVersion`: a [`Value`] says at which byte the revision is spliced in
//! when the write is applied. Applying is deterministic: times, uids and names are chosen by the proposer and
//! are in the entry.
//!
//! Keys are `/registry/<group or "core">/<plural>/<namespace or "">/<name>`, see [`key`].
//!
//! The main path starts at [`Store::commit`] in `store.rs`: → `codec.rs` → the Raft group → `machine.rs` →
//! `state/mod.rs` (apply, range) over `map.rs`, `index.rs` and `history/`. `watch.rs` reads the history when
//! `topic.rs` and `rounds.rs` wake it; `checkpoint.rs` and `directory.rs` handle the disk. The design and its
//! invariants are in `docs/internals/store.md`.
//!
//! The *history* holds the recent changes, and its *floor* is the oldest revision that can be read. A *topic*
//! is a set of keys whose watchers are woken together, and a *round* is one such wakeup. An *image* is the
//! state at one position of the log.

mod checkpoint;
mod codec;
mod directory;
pub mod format;
mod history;
mod index;
mod machine;
mod map;
mod paced;
mod replication;
mod reserve;
mod rounds;
#[cfg(test)]
mod simulation;
pub mod snapshot;
mod state;
mod store;
mod stored;
mod throttle;
mod topic;
mod watch;

pub use directory::OpenError;
pub use index::IndexDefinition;
pub use skiff_raft::{FirstStart, Leadership, Members, Progress, Stats as LogStats};
pub use store::{Store, StoreStats};
pub use stored::StoredEntry;
pub use topic::Filter;
pub use watch::Watch;

use std::{num::NonZeroU64, path::PathBuf};

use bytes::Bytes;

/// A position in the history of the store; each committed transaction that changes something gets the next
/// one. Shown to clients as `resourceVersion`. The empty store is at revision 1.
pub type Revision = u64;

/// A value to write: the bytes, and where the decimal revision is to be inserted into them when the write is
/// applied (`None`: nowhere).
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Value {
    /// The bytes, without the revision.
    pub bytes: Bytes,
    /// Byte offset in `[0, bytes.len()]` at which the revision's decimal digits are inserted.
    pub revision_at: Option<u32>,
}

/// One key as stored. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value with the revision spliced in.
    pub value: Bytes,
    /// The revision that created the key (since its last deletion).
    pub create_revision: Revision,
    /// The revision that last wrote the key.
    pub mod_revision: Revision,
}

/// A condition a transaction needs.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Compare {
    /// The key must not exist.
    Absent(Bytes),
    /// The key must exist and its `mod_revision` must be this one.
    At(Bytes, Revision),
    /// The key must exist.
    Present(Bytes),
}

/// One change in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Op {
    /// Write a key.
    Put(Bytes, Value),
    /// Delete a key. The value is sent to watchers as the deleted object (its final state with the revision
    /// of the deletion); without it they get the last stored value.
    Delete(Bytes, Option<Value>),
}

/// All of `compare` hold and all of `ops` are applied at one revision, or nothing happens.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Txn {
    /// Conditions, all of which must hold.
    pub compare: Vec<Compare>,
    /// Changes, applied in order.
    pub ops: Vec<Op>,
}

/// The result of a committed transaction.
#[derive(Clone, Debug)]
pub struct Committed {
    /// The revision of the transaction.
    pub revision: Revision,
    /// One per op: the entry as written, or for a deletion the entry as deleted (value as watchers see it;
    /// `None` when the key was not there).
    pub entries: Vec<Option<Entry>>,
}

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A condition of the transaction did not hold; `current` is the entry now. Nothing was written.
    #[error("conflict on key {key:?}")]
    Conflict {
        /// The key of the failed condition.
        key: Bytes,
        /// The key's current entry.
        current: Option<Entry>,
    },
    /// The revision asked for is older than the retained history: list again.
    #[error("revision {requested} is compacted, oldest retained is {oldest}")]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The oldest revision that can be read or watched from.
        oldest: Revision,
    },
    /// The revision asked for lies in the future.
    #[error("revision {requested} is in the future, current is {current}")]
    Future {
        /// The requested revision.
        requested: Revision,
        /// The current revision.
        current: Revision,
    },
    /// The transaction is larger than one log entry may be.
    #[error("request of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// The transaction's size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The store is at its limit: writes that would grow it are refused, deletions are accepted.
    #[error(
        "the store is full: {objects} objects of {bytes} bytes, limits are {max_objects} and {max_bytes}"
    )]
    Full {
        /// Number of objects now.
        objects: usize,
        /// Bytes of keys and values now.
        bytes: usize,
        /// The limit on objects.
        max_objects: usize,
        /// The limit on bytes.
        max_bytes: usize,
    },
    /// No leader or no quorum within the deadline. The write may or may not have happened.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The store is shut down or its disk failed; it accepts no more writes.
    #[error("the store is closed: {0}")]
    Closed(String),
}

/// A range read: keys with `prefix`, in key order.
#[derive(Clone, Debug, Default)]
pub struct Range {
    /// Keys must start with this.
    pub prefix: Bytes,
    /// Only keys greater than this.
    pub after: Option<Bytes>,
    /// At most this many; 0: all.
    pub limit: usize,
    /// As of this revision; `None`: now.
    pub revision: Option<Revision>,
}

/// A page of a range.
#[derive(Clone, Debug)]
pub struct Page<E = Entry> {
    /// The revision the page shows; pass it on for the next page and for a watch.
    pub revision: Revision,
    /// The entries in key order.
    pub entries: Vec<E>,
    /// How many more keys follow the last one.
    pub remaining: usize,
}

impl<E> Page<E> {
    /// Converts each entry.
    pub fn map<T>(self, convert: impl FnMut(E) -> T) -> Page<T> {
        Page {
            revision: self.revision,
            entries: self.entries.into_iter().map(convert).collect(),
            remaining: self.remaining,
        }
    }
}

/// One change, as watchers see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision of the change.
    pub revision: Revision,
    /// The entry after a put; for a deletion the deleted object (see [`Op::Delete`]).
    pub entry: Entry,
    /// The previous entry; `None` if the key was created.
    pub previous: Option<Entry>,
    /// Whether the key was deleted.
    pub deleted: bool,
}

/// The settings of a store.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory of log and checkpoints; created when missing.
    pub dir: PathBuf,
    /// This member's id in the Raft group, not 0.
    pub member: u64,
    /// The behaviour on an empty directory: create a group of one, or wait to be added to a group.
    pub first_start: FirstStart,
    /// How long changes stay readable and watchable, in revisions.
    pub history_revisions: u64,
    /// The limit on the history in bytes. Whichever limit is reached first applies.
    pub history_bytes: usize,
    /// The number of changes in a block of the history, which is compressed as a whole.
    pub history_block_events: NonZeroU64,
    /// Largest transaction in bytes.
    pub max_txn_bytes: usize,
    /// The limit on the number of objects. Concurrent writes may exceed it slightly.
    pub max_objects: usize,
    /// The limit on the bytes of keys and values, which are kept in memory.
    pub max_bytes: usize,
    /// A checkpoint is written after this many bytes of log, or as many as the state has, whichever is more.
    pub checkpoint_log_bytes: u64,
    /// Whether to set disk space aside, so that objects can still be deleted when the disk is full.
    pub reserve: bool,
}

impl Config {
    /// The defaults for a directory: one member, 100 000 revisions or 64 MiB of history, 3 MiB per
    /// transaction, checkpoints after 32 MiB of log.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            member: 1,
            first_start: FirstStart::Alone,
            history_revisions: 100_000,
            history_bytes: 64 << 20,
            history_block_events: history::BLOCK_EVENTS,
            max_txn_bytes: 3 << 20,
            max_objects: 2_000_000,
            max_bytes: 8 << 30,
            checkpoint_log_bytes: 32 << 20,
            reserve: false,
        }
    }
}

/// Keys of API objects.
pub mod key {
    use bytes::Bytes;

    // Each request builds several keys, so each is concatenated in a single allocation.

    /// `/registry/<group or core>/<plural>/<namespace or empty>/<name>`.
    pub fn object(group: &str, plural: &str, namespace: &str, name: &str) -> Bytes {
        let group = if group.is_empty() { "core" } else { group };
        Bytes::from(["/registry/", group, "/", plural, "/", namespace, "/", name].concat())
    }

    /// The prefix of all objects of a resource, or of those in one namespace.
    pub fn prefix(group: &str, plural: &str, namespace: Option<&str>) -> Bytes {
        let group = if group.is_empty() { "core" } else { group };
        match namespace {
            Some(namespace) => Bytes::from(["/registry/", group, "/", plural, "/", namespace, "/"].concat()),
            None => Bytes::from(["/registry/", group, "/", plural, "/"].concat()),
        }
    }

    /// Returns `key` up to and including its last `/`.
    pub(crate) fn folder(key: &[u8]) -> &[u8] {
        &key[..key.iter().rposition(|&byte| byte == b'/').map_or(0, |at| at + 1)]
    }
}
