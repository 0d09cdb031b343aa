//! The state machine that the log is applied to.

use std::io;

use bytes::Bytes;

/// A position in the log, with the membership at that point.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Index of the last entry before this position.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The encoded membership. It is opaque to the state machine, which stores it with its checkpoint.
    pub members: Vec<u8>,
}

/// Work to be done off the thread that applies entries.
pub type Job<T> = Box<dyn FnOnce() -> io::Result<T> + Send>;

/// A [`Job`] that is retried while the disk is full.
pub type Attempt = Box<dyn FnMut() -> io::Result<()> + Send>;

/// The state machine that committed entries are applied to. All calls come from one thread, in log order.
///
/// Applying must be deterministic: the same entries give the same state on every member and after every
/// restart. A state machine keeps its state in memory and writes checkpoints; after a restart it begins at
/// its last checkpoint and gets every later entry again.
pub trait StateMachine: Send + 'static {
    /// The result that an entry's proposer receives.
    type Output: Send + 'static;

    /// Returns the position of the checkpoint on disk; `None` if there is none yet. Called once, at startup.
    fn restored(&self) -> Option<Position>;

    /// Applies one entry. Errors in the request belong in the output.
    ///
    /// # Errors
    /// This version cannot apply an entry that other members may. The member stops with this reason, since
    /// its state would diverge permanently.
    fn apply(&mut self, index: u64, term: u64, data: Bytes) -> Result<Self::Output, String>;

    /// Does the work that proposers need not wait for. It is called after a batch is applied and its
    /// proposers are answered.
    fn end_batch(&mut self) {}

    /// Whether a checkpoint is due, given the bytes of entries since the last one.
    fn checkpoint_due(&self, log_bytes: u64) -> bool;

    /// Starts a checkpoint of the current state. This call must be cheap: the slow part (write, fsync) is the
    /// returned job, which runs on another thread while entries are still applied. When the job succeeds the
    /// checkpoint is durable, and the log may be compacted up to `at`.
    fn checkpoint(&mut self, at: Position) -> Job<()>;

    /// Serializes the current state for a member that is too far behind for the log. The rules of
    /// `checkpoint` apply.
    fn snapshot(&mut self, at: Position) -> Job<Vec<u8>>;

    /// Begins to restore another member's snapshot; [`install`](Self::install) finishes, since the disk may
    /// be slow. The returned job, run on another thread, validates the snapshot and durably replaces the last
    /// checkpoint with it (unless that one is newer). The current state is unchanged.
    fn receive(&mut self, at: Position, data: Bytes) -> Attempt;

    /// Makes the snapshot that [`receive`](Self::receive) persisted the current state.
    fn install(&mut self, at: &Position);

    /// Reports that the group has stopped for this reason. No more entries will be applied.
    fn closed(&mut self, reason: &str);
}
