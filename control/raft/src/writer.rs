//! The log's write tasks, and the thread that executes them.
//!
//! The thread takes everything that has queued up while the last fsync ran and writes it as one record with
//! one fsync (group commit). The thread that runs Raft never waits for the disk, so heartbeats go on when the
//! disk is slow.

use std::{
    collections::VecDeque,
    sync::mpsc::{self, RecvTimeoutError},
    time::{Duration, Instant},
};

use raft::eraftpb::{HardState, Message};

use crate::{
    disk::{LogDisk, LogError, Record},
    files::is_shortage,
    machine::{Attempt, Position},
};

/// The minimum delay between attempts when the disk is full.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(500);

/// The most bytes of entries in one record.
const MAX_RECORD_BYTES: usize = 4 << 20;

/// A change to the log. Tasks become durable in the order in which they were queued.
pub enum Task {
    /// Persist a `Ready`.
    Write {
        /// The number of the `Ready`.
        number: u64,
        /// The entries and hard state of the `Ready`.
        record: Record,
        /// The messages to send once the record is on disk.
        messages: Vec<Message>,
    },
    /// Restore a snapshot: make it durable, then restart the log after it.
    Restore {
        /// The number of the `Ready` that holds it.
        number: u64,
        /// Makes the snapshot durable; `None` once that has succeeded.
        job: Option<Attempt>,
        /// The position that the log restarts after.
        base: Position,
        /// Term, vote and commit.
        hard: HardState,
        /// The messages to send once the restarted log is on disk.
        messages: Vec<Message>,
    },
    /// Drop the entries that a durable checkpoint covers.
    Compact(Position),
}

impl Task {
    /// Runs the task's next step, and returns whether it was the last. After `NoSpace` the same step can be
    /// retried.
    ///
    /// # Errors
    /// Those of the log, and `Snapshot`.
    pub fn step(&mut self, log: &impl LogDisk) -> Result<bool, LogError> {
        match self {
            Self::Write { record, .. } => log.append(record)?,
            Self::Restore { job, base, hard, .. } => {
                if let Some(attempt) = job {
                    attempt().map_err(|error| {
                        if is_shortage(&error) {
                            LogError::NoSpace
                        } else {
                            LogError::Snapshot(error)
                        }
                    })?;
                    *job = None;
                    return Ok(false);
                }
                log.reset(base, hard)?;
            }
            Self::Compact(base) => match log.compact(base) {
                // Compaction frees space. If there is no room for its own write, the next compaction retries.
                Ok(()) | Err(LogError::NoSpace) => {}
                Err(error) => return Err(error),
            },
        }
        Ok(true)
    }

    /// Returns the report for the finished task.
    pub fn done(self) -> Option<Report> {
        match self {
            Self::Write { number, messages, .. } | Self::Restore { number, messages, .. } => {
                Some(Report::Persisted { number, messages })
            }
            Self::Compact(_) => None,
        }
    }
}

/// The outcome of a task.
pub enum Report {
    /// Every `Ready` up to this one is on disk; these messages may be sent.
    Persisted {
        /// The number of the last one.
        number: u64,
        /// Votes and acknowledgements.
        messages: Vec<Message>,
    },
    /// The disk is full (or no longer): writes wait.
    Full(bool),
    /// The log can't be written any more.
    Failed(LogError),
}

/// Takes the next task off the queue, merged with all that can share its record. Entries that overwrite
/// earlier ones start a new record.
pub fn gather(queue: &mut VecDeque<Task>) -> Option<Task> {
    let mut task = queue.pop_front()?;
    if let Task::Write {
        number,
        record,
        messages,
    } = &mut task
    {
        let mut bytes: usize = record.entries.iter().map(|entry| entry.data.len()).sum();
        while bytes < MAX_RECORD_BYTES
            && let Some(Task::Write { record: more, .. }) = queue.front()
            && match (record.entries.last(), more.entries.first()) {
                (Some(last), Some(first)) => first.index == last.index + 1,
                _ => true,
            }
            && let Some(Task::Write {
                number: n,
                record: mut more,
                messages: mut after,
            }) = queue.pop_front()
        {
            bytes += more.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
            record.entries.append(&mut more.entries);
            record.hard = more.hard.or(record.hard.take());
            messages.append(&mut after);
            *number = n;
        }
    }
    Some(task)
}

/// Executes tasks until the queue's sender is dropped, or the log fails.
pub(crate) fn run(log: &impl LogDisk, tasks: &mpsc::Receiver<Task>, report: impl Fn(Report)) {
    let mut queue = VecDeque::new();
    loop {
        if queue.is_empty() {
            match tasks.recv() {
                Ok(task) => queue.push_back(task),
                Err(_) => return,
            }
        }
        queue.extend(tasks.try_iter());
        let Some(mut task) = gather(&mut queue) else {
            continue;
        };
        let mut full = false;
        loop {
            let begun = Instant::now();
            match task.step(log) {
                Ok(true) => break,
                Ok(false) => {}
                Err(LogError::NoSpace) => {
                    if !full {
                        full = true;
                        report(Report::Full(true));
                    }
                    // Avoid rewriting a large snapshot in a tight loop.
                    if !wait(FULL_DISK_PAUSE.max(10 * begun.elapsed()), tasks, &mut queue) {
                        return;
                    }
                }
                Err(error) => {
                    report(Report::Failed(error));
                    return;
                }
            }
        }
        if full {
            report(Report::Full(false));
        }
        if let Some(done) = task.done() {
            report(done);
        }
    }
}

/// Waits for `pause` while queueing new tasks. Returns false if the sender was dropped, so the current task
/// is not needed.
fn wait(pause: Duration, tasks: &mpsc::Receiver<Task>, queue: &mut VecDeque<Task>) -> bool {
    let end = Instant::now() + pause;
    loop {
        match tasks.recv_timeout(end.saturating_duration_since(Instant::now())) {
            Ok(task) => queue.push_back(task),
            Err(error) => return error == RecvTimeoutError::Timeout,
        }
    }
}
