//! The deterministic core of a member: it drives Raft, tracks proposals and reads, applies entries and
//! answers callers.
//!
//! The core has no threads, clock or randomness of its own, and touches the disk only to read old entries:
//! ```text
//!   inputs   requests, messages, ticks, disk completions, with the time   ──►  Core::take, Core::tick, Core::progress
//!   outputs  messages, log records, jobs, in order                        ◄──  Core::outputs
//! ```
//! The same inputs give the same outputs. `driver.rs` runs it on threads with the real disk and clock; the
//! store's simulation runs the same core with simulated ones.

pub(crate) mod applying;
mod checkpoints;
mod early_election;
mod full;
mod isolation;
mod pace;
mod proposals;
mod start;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use early_election::EarlyElection;
use isolation::IsolationDetector;
use pace::Pace;
use raft::{
    RawNode, StateRole,
    eraftpb::{ConfState, Entry, Message, MessageType},
};
use rand::{RngExt, rngs::StdRng};
use skiff_support::chain;

pub use self::start::founding_state;
pub use crate::{
    disk::{LogDisk, LogError, Record},
    log::{Log, encode_members, members_of_one, open_log},
    writer::{Report, Task, gather},
};
use crate::{
    group::{Answer, Error, FinalCheckpoint, NO_SPACE, Request, Shared},
    machine::{Job, Position, StateMachine},
    roster::Members,
    storage::LogStorage,
};

/// Bytes of entries proposed in one Raft step.
const STEP_BYTES: usize = 1 << 20;

/// Monotonic time since an arbitrary moment before the core was created.
pub type Now = Duration;

/// An action for the driver. The core never blocks; a result comes back later as an [`Input`].
pub enum Output {
    /// Send a message to another member; it may get lost.
    Send(Message),
    /// The members have changed (ids of voters and learners, without this one).
    Members(Vec<u64>),
    /// Write to the log, in this order; then [`Input::Report`].
    Log(Task),
    /// Run this; then [`Input::CheckpointDone`].
    Checkpoint(Job<()>),
    /// Run this; then [`Input::SnapshotMade`].
    Snapshot(Job<Vec<u8>>),
}

/// An event for the core.
pub enum Input<O> {
    /// A caller's request.
    Request(Request<O>),
    /// A report from the log writer.
    Report(Report),
    /// The running checkpoint has finished.
    CheckpointDone(std::io::Result<()>),
    /// The running snapshot has finished.
    SnapshotMade(std::io::Result<Vec<u8>>),
}

/// The reason why a core stopped.
#[derive(Debug)]
pub enum End {
    /// [`Request::Close`] was received.
    Close {
        /// Whether to write a final checkpoint.
        checkpoint: FinalCheckpoint,
        /// The caller's reply channel.
        answer: Answer<()>,
    },
    /// The disk failed, or a committed entry cannot be applied.
    Failed(String),
    /// The last handle was dropped.
    Gone,
}

struct PendingProposal<O> {
    /// The term it was proposed in.
    term: u64,
    /// The leader it was proposed to.
    leader: u64,
    /// The time from which the proposal may have been lost in transit to that leader.
    doubted: Option<Now>,
    /// The ticks since an entry of a later term was applied.
    ticks_behind: u32,
    answer: Answer<O>,
}

struct Checkpointing {
    at: Position,
    /// Bytes of log that it covers.
    bytes: u64,
}

/// One member, without threads. See the module documentation.
pub struct Core<S: StateMachine, D: LogDisk> {
    member: u64,
    pub(crate) raw: RawNode<LogStorage<D>>,
    machine: S,
    shared: Arc<Shared>,
    outputs: Vec<Output>,
    /// `Ready`s handed to the writer and not yet reported as persisted, with their start times.
    in_flight: VecDeque<(u64, Now)>,
    applied: Position,
    /// The `Ready` whose snapshot is not on disk yet, and the snapshot's position.
    restoring: Option<(u64, Position)>,

    random: StdRng,
    /// Term, role and leader that the election timeout was drawn for.
    timeout_for: (u64, StateRole, u64),
    /// The election timeout's place between its minimum and twice that, as a fraction of 2³².
    timeout_drawn: u32,
    pace: Pace,
    isolation: IsolationDetector,
    /// The scheduled early campaign, while this member knows that there is no leader.
    early_election: Option<EarlyElection>,

    /// Distinguishes this run's proposals from those of earlier runs and other members.
    incarnation: u64,
    next_id: u64,
    proposed: BTreeMap<u64, PendingProposal<S::Output>>,
    changes: BTreeMap<u64, PendingProposal<()>>,
    /// Proposals that wait for a leader to exist, oldest first.
    unproposed: VecDeque<Entry>,
    /// The term in which a member has returned proposals since the last tick.
    returned_in: Option<u64>,
    leader_wait: Duration,
    leaderless_since: Option<Now>,

    reads: Vec<Answer<()>>,
    reads_asked: Vec<(u64, Now, Vec<Answer<()>>)>,
    reads_indexed: Vec<(u64, Vec<Answer<()>>)>,
    read_retry: Duration,

    /// Bytes of entries applied since the last checkpoint began.
    log_bytes: u64,
    checkpointing: Option<Checkpointing>,
    checkpoint_after: Now,
    snapshotting: Option<Position>,
    /// Bytes of entries kept for followers.
    follower_bytes: usize,
}

fn is_alone(members: &ConfState, member: u64) -> bool {
    members.voters == [member]
        && members.learners.is_empty()
        && members.voters_outgoing.is_empty()
        && members.learners_next.is_empty()
}

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// Whether this member is the whole group.
    fn alone(&self) -> bool {
        is_alone(self.raw.store().members(), self.member)
    }

    /// Whether this member is the whole group and leads it, in which case it needs no ticks.
    pub fn leads_alone(&self) -> bool {
        self.alone() && self.raw.raft.state == StateRole::Leader
    }

    /// Whether this member is the whole group and has one write in flight.
    pub fn writes_alone(&self) -> bool {
        self.alone() && self.in_flight.len() == 1
    }

    /// Returns the membership, as applied here.
    pub fn members(&self) -> &ConfState {
        self.raw.store().members()
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Takes the actions queued since the last call, in order.
    pub fn outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Handles an input. [`progress`](Self::progress) must follow, once for any number of inputs.
    ///
    /// # Errors
    /// The input stopped the core.
    pub fn take(&mut self, now: Now, input: Input<S::Output>) -> Result<(), End> {
        match input {
            Input::Request(request) => self.request(now, request)?,
            Input::Report(report) => self.report(now, report)?,
            Input::CheckpointDone(result) => self.checkpoint_done(now, result),
            Input::SnapshotMade(result) => self.snapshot_made(result),
        }
        Ok(())
    }

    fn request(&mut self, now: Now, request: Request<S::Output>) -> Result<(), End> {
        match request {
            Request::Propose { data, answer } => {
                self.shared.proposals.fetch_add(1, Ordering::Relaxed);
                if self.shared.full.load(Ordering::Relaxed) {
                    answer.send(Err(Error::Unavailable(NO_SPACE.into()))).ok();
                    return Ok(());
                }
                let (id, context) = self.id();
                // The proposal has no term yet, because it cannot be lost before it is passed to Raft.
                self.proposed.insert(
                    id,
                    PendingProposal {
                        term: u64::MAX,
                        leader: raft::INVALID_ID,
                        doubted: None,
                        ticks_behind: 0,
                        answer,
                    },
                );
                let entry = Entry {
                    data,
                    context,
                    ..Default::default()
                };
                self.unproposed.push_back(entry);
            }
            Request::Read { answer } => self.reads.push(answer),
            Request::Change { change, answer } => self.change(&change, answer),
            // During a restore, committed but unapplied entries are not in the log, and raft 0.7 panics if it
            // campaigns then. So this member takes no part in elections until it is done. Nor does it accept
            // another snapshot: on a full disk they would queue up in memory.
            Request::Message(message)
                if self.restoring.is_some()
                    && matches!(
                        message.get_msg_type(),
                        MessageType::MsgTimeoutNow | MessageType::MsgSnapshot
                    ) => {}
            Request::Message(message)
                if message.get_msg_type() == MessageType::MsgPropose && message.reject =>
            {
                self.take_back(*message);
            }
            Request::Message(message)
                if message.get_msg_type() == MessageType::MsgPropose && !self.takes_proposals() =>
            {
                self.send_back(*message);
            }
            Request::Message(message) => {
                let from = message.from;
                let term = message.term;
                let kind = message.get_msg_type();
                let refused = message.reject;
                self.update_isolation(now, &message);
                if let Err(error) = self.raw.step(*message) {
                    tracing::debug!(%error, "message of another member not taken");
                }
                let raft = &self.raw.raft;
                if (from, term) == (raft.leader_id, raft.term) {
                    self.pace.note_leader_message(term);
                }
                self.note_failed_election(kind, term, refused);
                self.draw_timeout(now);
            }
            Request::Transfer { to } => self.raw.transfer_leader(to),
            Request::Unreachable { member } => {
                self.raw.report_unreachable(member);
                self.mark_possibly_lost(now, member);
            }
            Request::Ended { member } => self.ended(member),
            Request::SnapshotSent { member, status } => self.raw.report_snapshot(member, status),
            Request::Close { checkpoint, answer } => return Err(End::Close { checkpoint, answer }),
            Request::Gone => return Err(End::Gone),
        }
        Ok(())
    }

    fn report(&mut self, now: Now, report: Report) -> Result<(), End> {
        match report {
            Report::Persisted { number, messages } => {
                // A batch shares one fsync, and its first `Ready` has waited longest.
                let mut written = None;
                while let Some((_, since)) = self.in_flight.pop_front_if(|(first, _)| *first <= number) {
                    written = written.or(Some(since));
                }
                // A snapshot's write time does not predict that of a vote.
                if let Some(since) = written
                    && self.restoring.is_none()
                {
                    self.pace.wrote(now.saturating_sub(since));
                }
                self.shared.records.fetch_add(1, Ordering::Relaxed);
                self.raw.on_persist_ready(number);
                self.install(number);
                self.send(messages);
            }
            Report::Full(full) => {
                if full {
                    tracing::error!("no space left for the Raft log; rejecting writes");
                    self.give_up_on_a_full_disk();
                } else {
                    tracing::info!("the Raft log has disk space again");
                }
                self.shared.full.store(full, Ordering::Relaxed);
            }
            Report::Failed(error) => return Err(End::Failed(chain(&error))),
        }
        Ok(())
    }

    /// Does everything that can be done without a new input.
    ///
    /// # Errors
    /// A committed entry cannot be applied, which stops the core.
    pub fn progress(&mut self, now: Now) -> Result<(), End> {
        self.refuse_if_isolated();
        self.propose();
        self.ask_reads(now);
        while self.raw.has_ready() {
            self.ready(now).map_err(End::Failed)?;
            self.propose();
            self.ask_reads(now);
        }
        self.draw_timeout(now);
        let persisted = self.raw.raft.raft_log.persisted;
        let keep = if self.alone() { 0 } else { self.follower_bytes };
        let upto = self.applied.index.min(persisted);
        self.raw.mut_store().evict(upto, keep);
        self.begin_checkpoint(now);
        self.begin_snapshot();
        Ok(())
    }

    /// Advances the clock by one tick. [`progress`](Self::progress) must follow.
    pub fn tick(&mut self, now: Now) {
        if self.restoring.is_none() {
            self.raw.tick();
            self.pace.tick();
            self.tick_isolation();
            self.hand_over_if_isolated();
            self.tick_early_election();
            self.draw_timeout(now);
        }
        self.give_up_without_leader(now);
        self.returned_in = None;
        self.tick_lost_proposals();
        self.fail_doubted_proposals(now);
        self.hand_over_from_a_full_disk();
        self.refuse_reads_beyond_a_full_disk();
        *self.shared.progress.lock() = self.progress_of_members();
        // Raft drops a read when leadership is unclear; ask again.
        let retry = self.read_retry;
        for (_, _, answers) in self
            .reads_asked
            .extract_if(.., |(_, since, _)| now - *since > retry)
        {
            self.reads
                .extend(answers.into_iter().filter(|answer| !answer.is_closed()));
        }
        self.reads.retain(|answer| !answer.is_closed());
        self.proposed.retain(|_, proposed| !proposed.answer.is_closed());
        self.changes.retain(|_, change| !change.answer.is_closed());
    }

    /// Sets the election timeout from the core's seed and measurements, because Raft would draw it from the
    /// thread's RNG. New measurements take effect at once, with the fraction that was already drawn.
    fn draw_timeout(&mut self, now: Now) {
        let raft = &mut self.raw.raft;
        let what_for = (raft.term, raft.state, raft.leader_id);
        if self.timeout_for != what_for {
            self.timeout_for = what_for;
            self.timeout_drawn = self.random.random();
        }
        let oldest = self.in_flight.front();
        let waiting = oldest.map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since));
        let shortest = self.pace.shortest(waiting);
        let more = (shortest as u64 * u64::from(self.timeout_drawn)) >> 32;
        raft.set_randomized_election_timeout(shortest + more as usize);
        self.shared
            .election_ticks
            .store(shortest as u64, Ordering::Relaxed);
    }

    fn send(&mut self, messages: Vec<Message>) {
        self.outputs.extend(messages.into_iter().map(Output::Send));
    }

    fn publish_members(&mut self) {
        let members = Members::from(self.raw.store().members());
        let mut others: Vec<u64> = members.all().filter(|&id| id != self.member).collect();
        others.sort_unstable();
        others.dedup();
        self.shared.members.send_replace(members);
        self.outputs.push(Output::Members(others));
    }

    fn ready(&mut self, now: Now) -> Result<(), String> {
        let mut ready = self.raw.ready();
        self.send(ready.take_messages());
        for state in ready.take_read_states() {
            if let Some(id) = self.own_id(&state.request_ctx)
                && let Some(at) = self.reads_asked.iter().position(|(asked, ..)| *asked == id)
            {
                let (_, _, answers) = self.reads_asked.swap_remove(at);
                self.reads_indexed.push((state.index, answers));
            }
        }
        let number = ready.number();
        // A heartbeat response promises nothing that must be on disk. If it waited for the write, a leader
        // would step down, and its reads would stall, whenever the disks of a majority are slow.
        let (heard, mut messages): (Vec<_>, Vec<_>) = ready
            .take_persisted_messages()
            .into_iter()
            .partition(|message| message.get_msg_type() == MessageType::MsgHeartbeatResponse);
        self.send(heard);
        let committed = ready.take_committed_entries();
        let snapshot = ready.snapshot().clone();
        let entries = ready.take_entries();
        if let Some(hard) = ready.hs() {
            self.raw.mut_store().set_hard(hard.clone());
        }
        let restore = !snapshot.is_empty();
        if restore {
            // If the `Ready` also has entries, it counts as persisted, and its messages may be sent, only
            // once the entries are on disk.
            let (last, with) = if entries.is_empty() {
                (number, std::mem::take(&mut messages))
            } else {
                (number - 1, Vec::new())
            };
            self.restore(now, &snapshot, number, last, with);
        }
        self.raw.mut_store().append(&entries);
        // A commit index alone is not written: Raft recovers it.
        let must_write = if restore {
            !entries.is_empty()
        } else {
            ready.must_sync()
        };
        let hard = must_write.then(|| self.raw.store().hard().clone());
        self.raw.advance_append_async(ready);
        if must_write || (!self.in_flight.is_empty() && !messages.is_empty()) {
            self.in_flight.push_back((number, now));
            self.outputs.push(Output::Log(Task::Write {
                number,
                record: Record { entries, hard },
                messages,
            }));
        } else if self.in_flight.is_empty() {
            self.raw.on_persist_ready(number);
            self.send(messages);
        }
        self.apply(committed)
    }

    /// Stops the core and fails all pending requests with `reason`. `checkpoint` asks for a final checkpoint;
    /// a running checkpoint must have finished first.
    ///
    /// # Errors
    /// The final checkpoint failed; nothing is lost, because the log is kept.
    pub fn end(&mut self, reason: &str, checkpoint: FinalCheckpoint) -> Result<(), Error> {
        *self.shared.closed.lock() = Some(reason.to_owned());
        self.shared.end();
        self.fail_all_proposals(&Error::Closed(reason.to_owned()));
        // A restore in progress replaces the checkpoint with one at least as new as the current state.
        let mut result = Ok(());
        if checkpoint == FinalCheckpoint::Write && self.restoring.is_none() {
            let job = self.machine.checkpoint(self.here());
            result = job().map_err(|error| Error::Closed(format!("the last checkpoint failed: {error}")));
        }
        self.machine.closed(reason);
        result
    }
}
