//! Runs the core on threads: "raft" feeds it, "raft-log" writes the log, and each running checkpoint or
//! snapshot has its own. In a group of several members, "raft" never waits for the disk.
//!
//! In a group of one, "raft" writes a short record itself. That saves two context switches, which are a
//! quarter of a lone client's latency.

use std::{
    convert::Infallible,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use crate::{
    Transport,
    core::{Core, End, Input, Now, Output, Task},
    disk::{LogDisk, LogError},
    group::{Config, FinalCheckpoint, OpenError, Request, Shared},
    machine::{Job, StateMachine},
    writer::{self, Report},
};

/// Bytes of proposals collected before Raft processes them.
const TAKE_BYTES: usize = 1 << 20;
/// Inputs collected before Raft processes them.
const TAKE_INPUTS: usize = 4096;
/// The most entries that the thread "raft" writes itself. With more concurrent writers it is better to
/// collect the next proposals while the disk works.
const MAX_INLINE_ENTRIES: usize = 8;
/// The error of a thread that panicked. Without it, the core would wait for that thread's report for ever.
const PANICKED: &str = "panicked; see the server's log";

struct Driver<S: StateMachine, D: LogDisk, T> {
    /// The log is dropped before the core, whose machine may hold the directory's lock: the next holder of
    /// the lock opens the log.
    log: Arc<D>,
    core: Core<S, D>,
    transport: T,
    started: Instant,
    inputs: mpsc::Sender<Input<S::Output>>,
    writer: Option<mpsc::Sender<Task>>,
    writer_thread: Option<JoinHandle<()>>,
    checkpointing: Option<JoinHandle<()>>,
}

/// Starts the threads "raft" and "raft-log".
#[expect(
    clippy::disallowed_methods,
    reason = "the death of either thread closes the store"
)]
pub(crate) fn start<S: StateMachine, D: LogDisk, T: Transport>(
    config: &Config,
    log: Arc<D>,
    machine: S,
    transport: T,
    shared: Arc<Shared>,
) -> Result<mpsc::Sender<Input<S::Output>>, OpenError> {
    // The span is a root, because the threads outlive the operation that starts them.
    let span = tracing::info_span!(parent: None, "raft", member = config.member);
    let writers_span = span.clone();
    let core = Core::start(config, log.clone(), machine, shared.clone(), rand::random())?;
    let (inputs, inbox) = mpsc::channel();
    let (writer, tasks) = mpsc::channel();
    let reports = inputs.clone();
    let writers_log = log.clone();
    let writer_thread = std::thread::Builder::new()
        .name("raft-log".into())
        .spawn(move || {
            let _span = writers_span.entered();
            // The report is not needed once the raft thread has exited.
            let send = |report| {
                reports.send(Input::Report(report)).ok();
            };
            if catch_unwind(AssertUnwindSafe(|| writer::run(&*writers_log, &tasks, send))).is_err() {
                send(Report::Failed(LogError::Write(raft_engine::Error::Other(
                    PANICKED.into(),
                ))));
            }
        })
        .map_err(OpenError::Thread)?;
    let mut driver = Driver {
        core,
        log,
        transport,
        started: Instant::now(),
        inputs: inputs.clone(),
        writer: Some(writer),
        writer_thread: Some(writer_thread),
        checkpointing: None,
    };
    let tick = config.tick;
    std::thread::Builder::new()
        .name("raft".into())
        .spawn(move || {
            let _span = span.entered();
            let _mark = MarkClosed(shared);
            let Err(end) = driver.run(&inbox, tick);
            driver.finish(end, inbox);
        })
        .map_err(OpenError::Thread)?;
    Ok(inputs)
}

/// Marks the group closed on drop, so that a panic while applying does not leave it looking alive.
struct MarkClosed(Arc<Shared>);

impl Drop for MarkClosed {
    fn drop(&mut self) {
        self.0
            .closed
            .lock()
            .get_or_insert_with(|| "applying an entry failed; see the log".into());
        self.0.end();
    }
}

impl<S: StateMachine, D: LogDisk, T: Transport> Driver<S, D, T> {
    fn now(&self) -> Now {
        self.started.elapsed()
    }

    fn run(&mut self, inbox: &mpsc::Receiver<Input<S::Output>>, tick: Duration) -> Result<Infallible, End> {
        let mut next_tick = self.now() + tick;
        loop {
            self.core.progress(self.now())?;
            while let Some(report) = self.execute_outputs() {
                let now = self.now();
                self.core.take(now, Input::Report(report))?;
                self.core.progress(now)?;
            }
            let first = if self.core.leads_alone() {
                inbox.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                inbox.recv_timeout(next_tick.saturating_sub(self.now()))
            };
            let now = self.now();
            match first {
                Ok(input) => {
                    let mut bytes = 0;
                    let mut taken = 0;
                    let mut next = Some(input);
                    while let Some(input) = next.take() {
                        if let Input::Request(Request::Propose { data, .. }) = &input {
                            bytes += data.len();
                        }
                        self.core.take(now, input)?;
                        taken += 1;
                        if bytes < TAKE_BYTES && taken < TAKE_INPUTS {
                            next = inbox.try_recv().ok();
                        }
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(End::Gone),
            }
            if now >= next_tick {
                // A stalled thread ticks once, not once per missed tick: its own delay is no evidence that
                // the leader is gone.
                next_tick = now + tick;
                self.core.tick(now);
            }
        }
    }

    /// Executes the core's outputs. Returns the report of a write that was done on this thread.
    fn execute_outputs(&mut self) -> Option<Report> {
        let mut written = None;
        for output in self.core.outputs() {
            match output {
                Output::Send(message) => self.transport.send(message),
                Output::Members(others) => self.transport.members(&others),
                Output::Log(mut task) => match self.write_inline(&mut task) {
                    Some(report) => written = Some(report),
                    // If the writer has exited, its last report, with the reason, is already in the channel.
                    None => {
                        let writer = self.writer.as_ref();
                        if writer.is_none_or(|writer| writer.send(task).is_err()) {
                            tracing::debug!("the thread that writes the log has ended");
                        }
                    }
                },
                Output::Checkpoint(job) => {
                    self.checkpointing = self.off_thread("checkpoint", job, Input::CheckpointDone);
                }
                Output::Snapshot(job) => {
                    self.off_thread("snapshot", job, Input::SnapshotMade);
                }
            }
        }
        written
    }

    /// Writes a few entries of a group of one on this thread: the round trip through the writer thread would
    /// be a third of a lone proposer's latency. Other proposers would wait for the disk anyway, and reads
    /// need no thread. Returns `None` if the task is left to the writer.
    fn write_inline(&self, task: &mut Task) -> Option<Report> {
        let Task::Write {
            number,
            record,
            messages,
        } = task
        else {
            return None;
        };
        if record.entries.len() > MAX_INLINE_ENTRIES || !self.core.writes_alone() {
            return None;
        }
        match self.log.append(record) {
            Ok(()) => Some(Report::Persisted {
                number: *number,
                messages: std::mem::take(messages),
            }),
            // The writer retries, and reports the full disk.
            Err(LogError::NoSpace) => None,
            Err(error) => Some(Report::Failed(error)),
        }
    }

    /// Runs a job on its own thread. The job fails if it panics, or if the thread cannot be spawned.
    #[expect(
        clippy::disallowed_methods,
        reason = "a failure of the job is reported to Raft's core"
    )]
    fn off_thread<V: 'static>(
        &self,
        name: &str,
        job: Job<V>,
        done: fn(std::io::Result<V>) -> Input<S::Output>,
    ) -> Option<JoinHandle<()>> {
        let inputs = self.inputs.clone();
        let span = tracing::info_span!("job", name);
        let spawned = std::thread::Builder::new().name(name.into()).spawn(move || {
            let _span = span.entered();
            let outcome =
                catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(|_| Err(std::io::Error::other(PANICKED)));
            inputs.send(done(outcome)).ok();
        });
        match spawned {
            Ok(thread) => Some(thread),
            Err(error) => {
                self.inputs.send(done(Err(error))).ok();
                None
            }
        }
    }

    /// Fails pending requests, writes the final checkpoint if asked, and closes the log.
    fn finish(mut self, end: End, inbox: mpsc::Receiver<Input<S::Output>>) {
        let (reason, checkpoint, answer) = match end {
            End::Close { checkpoint, answer } => {
                ("the store was closed".to_owned(), checkpoint, Some(answer))
            }
            End::Failed(reason) => {
                tracing::error!(reason, "this member has failed; rejecting all writes");
                (reason, FinalCheckpoint::Skip, None)
            }
            End::Gone => ("the store was dropped".to_owned(), FinalCheckpoint::Skip, None),
        };
        // The thread catches its own panics, so the join has nothing to report.
        if let Some(thread) = self.checkpointing.take() {
            thread.join().ok();
        }
        let result = self.core.end(&reason, checkpoint);
        // The remaining waiters see their senders dropped, and then read the reason. Dropping `self` closes
        // the log.
        drop(inbox);
        drop(self);
        if let Some(answer) = answer {
            answer.send(result).ok();
        }
    }
}

impl<S: StateMachine, D: LogDisk, T> Drop for Driver<S, D, T> {
    /// Closes the log before the machine is dropped, also after a panic.
    fn drop(&mut self) {
        self.writer = None;
        // The thread reports its own panics, so the join has nothing to add.
        if let Some(thread) = self.writer_thread.take() {
            thread.join().ok();
        }
    }
}
