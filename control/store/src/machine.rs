//! The store as the state machine of its Raft group.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use skiff_raft::{Attempt, Job, Position, StateMachine};

use crate::{
    Committed, Config, Error,
    checkpoint::Image,
    codec::decode_txn,
    index::Index,
    paced::{PacedWriter, Schedule},
    state::State,
    topic::{Topic, wake, wake_all},
    watch::WatchedState,
};

/// The storage of a member's checkpoint.
pub(crate) trait CheckpointStorage: Send + Sync + 'static {
    /// Replaces the checkpoint atomically and durably: a crash leaves the old one or the new one, complete. A
    /// flush in `write` syncs the data written so far.
    fn replace(&self, write: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()>;
}

/// Discards every checkpoint.
pub(crate) struct NoCheckpoints;

impl CheckpointStorage for NoCheckpoints {
    fn replace(&self, _: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        Ok(())
    }
}

/// The checkpoint on disk, shared with the jobs that replace it.
struct CheckpointWriter {
    storage: Arc<dyn CheckpointStorage>,
    /// The index of the newest checkpoint. A job that finishes after a received snapshot must not bring back
    /// an older state: the log may already start after that state.
    newest: Mutex<u64>,
    /// Bytes of entries applied so far. A checkpoint yields to writers for `allowance` more.
    applied: AtomicU64,
    allowance: u64,
}

impl CheckpointWriter {
    /// Replaces the checkpoint unless it is newer than `index`. `bytes` estimates the output of `write`.
    fn replace(
        &self,
        index: u64,
        bytes: u64,
        write: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut newest = self.newest.lock();
        if index >= *newest {
            let schedule = Schedule {
                bytes,
                allowance: self.allowance,
            };
            self.storage
                .replace(&|out| write(&mut PacedWriter::new(out, &self.applied, schedule)))?;
            *newest = index;
        }
        Ok(())
    }
}

pub(crate) struct Machine {
    config: Config,
    watched: Arc<WatchedState>,
    checkpoints: Arc<CheckpointWriter>,
    restored: Option<Position>,
    /// A received snapshot that is durable but not installed yet.
    received: Arc<Mutex<Option<(Position, State)>>>,
    /// Topics changed in this batch.
    changed: Vec<Arc<Topic>>,
}

impl Machine {
    /// Starts from `checkpoint`, if there is one, and publishes the state in `watched`.
    pub fn new(
        config: Config,
        watched: Arc<WatchedState>,
        storage: Arc<dyn CheckpointStorage>,
        checkpoint: Option<Image>,
    ) -> Self {
        let (restored, state) = match checkpoint {
            Some(image) => {
                let (at, state) = image.into_state(config.history_block_events);
                (Some(at), state)
            }
            None => (None, State::new(config.history_block_events)),
        };
        *watched.state.write() = state;
        let allowance = config.checkpoint_log_bytes / 2;
        Self {
            config,
            watched,
            checkpoints: Arc::new(CheckpointWriter {
                storage,
                applied: AtomicU64::new(0),
                allowance,
                newest: Mutex::new(restored.as_ref().map_or(0, |at| at.index)),
            }),
            restored,
            received: Arc::default(),
            changed: Vec::new(),
        }
    }
}

impl StateMachine for Machine {
    type Output = Result<Committed, Error>;

    fn restored(&self) -> Option<Position> {
        self.restored.clone()
    }

    fn apply(&mut self, index: u64, _term: u64, data: Bytes) -> Result<Self::Output, String> {
        self.checkpoints
            .applied
            .fetch_add(data.len() as u64, Ordering::Relaxed);
        let txn = decode_txn(data)
            .map_err(|error| format!("entry {index} of the log can't be applied: {error}"))?;
        let mut state = self.watched.state.write();
        Ok(state.apply(txn, &self.config, |note| {
            self.watched.topics.note(&note, &mut self.changed)
        }))
    }

    fn end_batch(&mut self) {
        wake(&mut self.changed);
    }

    fn checkpoint_due(&self, log_bytes: u64) -> bool {
        let live = self.watched.state.read().live_bytes as u64;
        log_bytes >= self.config.checkpoint_log_bytes.max(live)
    }

    fn checkpoint(&mut self, at: Position) -> Job<()> {
        let index = at.index;
        let image = Image::from_state(&self.watched.state.read(), at);
        let checkpoints = self.checkpoints.clone();
        Box::new(move || checkpoints.replace(index, image.bytes(), &|out| image.write(out)))
    }

    fn snapshot(&mut self, at: Position) -> Job<Vec<u8>> {
        let image = Image::from_state(&self.watched.state.read(), at);
        Box::new(move || {
            let mut out = Vec::new();
            image.write(&mut out)?;
            Ok(out)
        })
    }

    fn receive(&mut self, at: Position, data: Bytes) -> Attempt {
        let checkpoints = self.checkpoints.clone();
        let received = self.received.clone();
        let block_events = self.config.history_block_events;
        let mut checked = None;
        Box::new(move || {
            if checked.is_none() {
                let (position, state) = Image::read(&mut data.as_ref())?.into_state(block_events);
                if (position.index, position.term) != (at.index, at.term) {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "the snapshot has an unexpected log position",
                    ));
                }
                checked = Some((at.clone(), state));
            }
            checkpoints.replace(at.index, data.len() as u64, &|out| out.write_all(&data))?;
            *received.lock() = checked.take();
            Ok(())
        })
    }

    fn install(&mut self, at: &Position) {
        let received = self.received.lock().take_if(|(position, _)| position == at);
        let Some((_, mut state)) = received else {
            // `install` is called only after the job of `receive` has succeeded. A later snapshot must not be
            // installed in its place.
            panic!("the snapshot at {} is missing", at.index);
        };
        let floor = state.history.floor;
        let revision = state.revision;
        let mut current = self.watched.state.write();
        let index = current.index.take();
        state.index = index.map(|index| Index::build(index.definition, &state.map));
        *current = state;
        self.changed = self.watched.topics.replaced(floor, revision);
    }

    fn closed(&mut self, reason: &str) {
        let mut state = self.watched.state.write();
        state.closed = Some(reason.to_owned());
        let topics = self.watched.topics.all();
        drop(state);
        wake_all(&topics);
    }
}

impl Drop for Machine {
    /// Closes the watches, so that they do not hang after a panic in `apply`.
    fn drop(&mut self) {
        let closed = self.watched.state.read().closed.is_some();
        if !closed {
            self.closed("applying an entry failed; see the log");
        }
    }
}
