//! A simulated member: the real core and the real state machine, on a simulated disk.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use rand::{Rng, RngExt as _};
use skiff_raft::{
    Config, FinalCheckpoint, FirstStart, Job, LogError, Shared,
    core::{Core, End, Input, Output, Report, Task, gather},
    eraftpb::Message,
};

use super::{disk::SimDisk, torn, truth::Truth};
use crate::{
    Committed, Error, Revision,
    machine::Machine,
    watch::{Delivery, Watch, WatchedState},
};

pub type In = Input<Result<Committed, Error>>;

/// The length of a tick on an accurate clock, in microseconds.
pub const TICK: u64 = 50_000;

/// The reason why a member takes a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    Input,
    Tick,
}

/// A background job.
pub enum Work {
    Checkpoint(Job<()>),
    Snapshot(Job<Vec<u8>>),
}

/// A member's volatile state, from a start to a crash.
pub struct Run {
    pub core: Core<Machine, SimDisk>,
    pub watched: Arc<WatchedState>,
    pub shared: Arc<Shared>,
    pub inbox: Vec<In>,
    pub waking: bool,
    /// The time until which the member is frozen; inputs queue up meanwhile.
    pub frozen: u64,
    log: VecDeque<Task>,
    /// The task that the disk is executing.
    pub writing: Option<Task>,
    pub work: Vec<Work>,
    full: bool,
    audit: Watch,
    audited: Revision,
}

pub struct Member {
    pub id: u64,
    pub disk: SimDisk,
    pub run: Option<Run>,
    /// The number of the run; events of an earlier one are ignored.
    pub life: u32,
    /// The clock's rate: the length of a tick, in thousandths of the correct one.
    pub pace: u64,
    /// How far its clock has jumped ahead.
    pub jumped: Duration,
    /// The maximum latency of a write, in microseconds.
    pub slowness: u64,
}

/// The effects of a step, for the world to execute.
#[derive(Default)]
pub struct Effects {
    pub messages: Vec<Message>,
    pub write: bool,
    pub work: usize,
    pub ended: bool,
}

fn store_config() -> crate::Config {
    crate::Config {
        // The limits are small, so that watchers fall behind, logs are compacted and followers need
        // snapshots.
        history_revisions: 60,
        history_bytes: 64 << 10,
        history_block_events: crate::history::FEW_BLOCK_EVENTS,
        checkpoint_log_bytes: 3 << 10,
        ..crate::Config::new("simulated")
    }
}

impl Member {
    pub fn new(id: u64, disk: SimDisk) -> Self {
        Self {
            id,
            disk,
            run: None,
            life: 0,
            pace: 1000,
            jumped: Duration::ZERO,
            slowness: 1_000,
        }
    }

    fn clock(&self, now: u64) -> Duration {
        Duration::from_micros(now * 1000 / self.pace) + self.jumped
    }

    /// Starts the member from the state on its disk.
    pub fn start(&mut self, seed: u64, truth: &mut Truth) -> Effects {
        self.life += 1;
        let watched = Arc::new(WatchedState::default());
        let checkpoint = self.disk.checkpoint();
        let storage = Arc::new(self.disk.clone());
        let machine = Machine::new(store_config(), watched.clone(), storage.clone(), checkpoint);
        let shared = Arc::new(Shared::default());
        let config = Config {
            first_start: FirstStart::Join,
            tick: Duration::from_micros(TICK),
            heartbeat_ticks: 2,
            election_ticks: 6,
            leader_wait: Duration::from_secs(1),
            follower_bytes: 1 << 10,
            ..Config::new("simulated", self.id)
        };
        let core = Core::start(&config, storage, machine, shared.clone(), seed)
            .unwrap_or_else(|error| panic!("member {} can't start: {error}", self.id));
        let audited = {
            let state = watched.state.read();
            truth.check_state(self.id, &state);
            state.history.floor
        };
        let audit =
            Watch::begin(&watched, b"", audited, Delivery::AtOnce).expect("a watch from the oldest revision");
        self.run = Some(Run {
            core,
            watched,
            shared,
            inbox: Vec::new(),
            waking: false,
            frozen: 0,
            log: VecDeque::new(),
            writing: None,
            work: Vec::new(),
            full: false,
            audit,
            audited,
        });
        self.step(0, Trigger::Input, truth)
    }

    /// Loses all memory and part of the writes in flight. Returns whether a record was torn.
    pub fn crash(&mut self, random: &mut impl Rng) -> bool {
        let Some(run) = self.run.take() else { return false };
        let mut is_torn = false;
        // The write in flight may have reached the disk without being reported.
        if let Some(mut task) = run.writing {
            let arrived = match &task {
                Task::Write { record, .. } if self.disk.takes_writes() && random.random() => {
                    is_torn = !torn::survives(&self.disk, record, random);
                    !is_torn
                }
                _ => random.random(),
            };
            if arrived {
                task.step(&self.disk).ok();
            }
        }
        for work in run.work {
            if let Work::Checkpoint(job) = work
                && random.random()
            {
                job().ok();
            }
        }
        self.disk.crash(random.random());
        is_torn
    }

    /// Feeds the queued inputs to the core and runs it.
    pub fn step(&mut self, now: u64, trigger: Trigger, truth: &mut Truth) -> Effects {
        let clock = self.clock(now);
        let Some(run) = &mut self.run else {
            return Effects::default();
        };
        run.waking = false;
        let inputs = std::mem::take(&mut run.inbox);
        let result = inputs
            .into_iter()
            .try_for_each(|input| run.core.take(clock, input))
            .and_then(|()| {
                if trigger == Trigger::Tick {
                    run.core.tick(clock);
                }
                run.core.progress(clock)
            });
        let mut asked = Effects::default();
        for output in run.core.outputs() {
            match output {
                Output::Send(message) => asked.messages.push(message),
                Output::Members(_) => {}
                Output::Log(task) => run.log.push_back(task),
                Output::Checkpoint(job) => run.work.push(Work::Checkpoint(job)),
                Output::Snapshot(job) => run.work.push(Work::Snapshot(job)),
            }
        }
        asked.work = run.work.len();
        asked.write = run.begin_write();
        run.audit(self.id, truth);
        match result {
            Ok(()) => {}
            // The member's disk failed: it stops serving, and is restarted some time later.
            Err(End::Failed(reason)) => {
                assert!(reason.contains("broken"), "member {}: {reason}", self.id);
                run.core.end(&reason, FinalCheckpoint::Skip).ok();
                asked.ended = true;
            }
            Err(end) => panic!("member {} ended: {end:?}", self.id),
        }
        asked
    }

    /// Completes the disk's current task and queues its report for the core. Returns whether the disk
    /// continues with the next.
    pub fn written(&mut self) -> bool {
        let Some(run) = &mut self.run else { return false };
        let Some(mut task) = run.writing.take() else {
            return false;
        };
        let result = task.step(&self.disk);
        let is_full = matches!(result, Err(LogError::NoSpace));
        if std::mem::replace(&mut run.full, is_full) != is_full {
            run.inbox.push(Input::Report(Report::Full(is_full)));
        }
        let report = match result {
            Ok(true) => task.done(),
            // Run the next step, or retry this one.
            Ok(false) | Err(LogError::NoSpace) => {
                run.writing = Some(task);
                None
            }
            Err(error) => Some(Report::Failed(error)),
        };
        run.inbox.extend(report.map(Input::Report));
        run.writing.is_some() || run.begin_write()
    }

    /// Completes the oldest background job.
    pub fn worked(&mut self) {
        let Some(run) = &mut self.run else { return };
        if run.work.is_empty() {
            return;
        }
        run.inbox.push(match run.work.remove(0) {
            Work::Checkpoint(job) => Input::CheckpointDone(job()),
            Work::Snapshot(job) => Input::SnapshotMade(job()),
        });
    }

    pub fn revision(&self) -> Revision {
        self.run
            .as_ref()
            .map_or(0, |run| run.watched.state.read().revision)
    }

    pub fn leads(&self) -> bool {
        self.run
            .as_ref()
            .is_some_and(|run| run.shared.leadership().is_leader)
    }
}

impl Run {
    /// Gives the disk its next task; true if it was idle and is not now.
    fn begin_write(&mut self) -> bool {
        if self.writing.is_some() {
            return false;
        }
        self.writing = gather(&mut self.log);
        self.writing.is_some()
    }

    /// Compares the changes applied since the last call with those that other members applied.
    fn audit(&mut self, member: u64, truth: &mut Truth) {
        loop {
            match self.audit.read(1 << 20) {
                Ok(events) if events.is_empty() => return,
                Ok(events) => {
                    truth.applied(member, self.audited, &events);
                    self.audited = events.last().map_or(self.audited, |event| event.revision);
                }
                // A snapshot replaced the history that the audit would have read.
                Err(Error::Compacted { .. }) => {
                    let state = self.watched.state.read();
                    truth.check_state(member, &state);
                    self.audited = state.history.floor;
                    drop(state);
                    self.audit = Watch::begin(&self.watched, b"", self.audited, Delivery::AtOnce)
                        .expect("it is the oldest");
                }
                Err(_) => return,
            }
        }
    }
}
