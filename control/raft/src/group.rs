//! The handle of a Raft group: propose, wait for reads, follow leadership, close.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Message};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::{
    Alone, SnapshotStatus,
    core::Input,
    disk::{LogDisk, LogError},
    driver,
    files::FileHealth,
    log::Log,
    machine::StateMachine,
    memory::MemoryLog,
    reserve::{Reserve, ReserveConfig},
    roster::{Members, Progress},
    transport::Transport,
};

/// Bytes of proposals that may be queued for the disk at once; further proposers wait.
const QUEUE_BYTES: usize = 32 << 20;

/// A member's view of the group's leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// This member's Raft term.
    pub term: u64,
    /// This member is the leader and has applied everything of earlier terms.
    pub is_leader: bool,
    /// The leader's member id, when known.
    pub leader: Option<u64>,
}

/// The behaviour of a member that starts with an empty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstStart {
    /// The member creates a group, as its only voter.
    Alone,
    /// The member waits to be added to an existing group, and gets its state from the leader.
    Join,
    /// The member has run before, so an empty disk means data loss. Starting afresh would forget its votes
    /// and acknowledged writes.
    Past,
}

/// Whether a member writes a checkpoint when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalCheckpoint {
    /// The next start has less of the log to replay.
    Write,
    /// The next start replays the log from the previous checkpoint.
    Skip,
}

/// The settings of a group member.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory of the log, which must exist.
    pub dir: PathBuf,
    /// Space to set aside for a full disk.
    pub reserve: Option<ReserveConfig>,
    /// This member's id, not 0.
    pub member: u64,
    /// The behaviour when there is no log yet.
    pub first_start: FirstStart,
    /// Length of a tick. A group of one does not tick.
    pub tick: Duration,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// The minimum ticks without a heartbeat before an election. The timeout is random in
    /// `[shortest, 2 * shortest)`, where `shortest` is 1 to 5 times this, depending on the latency of the
    /// disk and of the leader's messages.
    pub election_ticks: usize,
    /// How long a proposal waits for a leader to exist before it is refused.
    pub leader_wait: Duration,
    /// How long a proposal or a read waits for its answer.
    pub answer_wait: Duration,
    /// Bytes of recent entries kept for slightly lagging members, in memory and on disk, even if a checkpoint
    /// covers them.
    pub follower_bytes: usize,
}

impl Config {
    /// A group of one in `dir`. With more members: elections after 0.7 to 1.4 s without the leader (later
    /// where the disk or the network is slow), heartbeats each 100 ms.
    pub fn new(dir: impl Into<PathBuf>, member: u64) -> Self {
        Self {
            dir: dir.into(),
            member,
            reserve: None,
            first_start: FirstStart::Alone,
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks: 14,
            leader_wait: Duration::from_secs(3),
            answer_wait: Duration::from_secs(30),
            follower_bytes: 4 << 20,
        }
    }
}

/// The error message for a full disk.
pub const NO_SPACE: &str = "no space left for the Raft log";

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// No leader, no quorum, or a disk too full or too slow, within the deadline. A proposal may or may not
    /// happen.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The group has been closed, or its disk failed. It accepts no more requests.
    #[error("closed: {0}")]
    Closed(String),
}

/// Why a group could not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Raft rejected the recovered state.
    #[error("start raft")]
    Raft(#[from] raft::Error),
    /// The log holds an entry that this version cannot apply.
    #[error("{0}")]
    Apply(String),
    /// Starting a thread.
    #[error("start a thread")]
    Thread(#[source] std::io::Error),
}

impl OpenError {
    /// Whether persisted data is corrupt or missing, as opposed to a temporarily unusable disk.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Log(error) if error.is_damage())
    }
}

/// A membership change: `raft`'s own type, passed through.
pub type MemberChange = ConfChangeV2;

/// Builds the change that makes one member a voter (`AddNode`) or a learner, or removes it.
pub fn change_of(kind: ConfChangeType, member: u64) -> MemberChange {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = member;
    let mut change = MemberChange::default();
    change.changes.push(single);
    change
}

/// The reply channel of a request.
pub type Answer<T> = oneshot::Sender<Result<T, Error>>;

/// A request to a member.
pub enum Request<O> {
    /// Commit and apply an entry.
    Propose {
        /// The entry.
        data: Bytes,
        /// Receives the result of applying the entry on this member.
        answer: Answer<O>,
    },
    /// Wait until all earlier acknowledged writes are applied here.
    Read {
        /// Receives the answer once the earlier writes are applied.
        answer: Answer<()>,
    },
    /// Change the membership.
    Change {
        /// The change.
        change: MemberChange,
        /// Receives the answer once the change is applied on this member.
        answer: Answer<()>,
    },
    /// A message from another member.
    Message(Box<Message>),
    /// Transfer leadership to a member.
    Transfer {
        /// The member's id.
        to: u64,
    },
    /// The last message to a member did not get through.
    Unreachable {
        /// The member's id.
        member: u64,
    },
    /// A member's process has exited.
    Ended {
        /// The member's id.
        member: u64,
    },
    /// Sending a snapshot has ended.
    SnapshotSent {
        /// The recipient.
        member: u64,
        /// The outcome of the transfer.
        status: SnapshotStatus,
    },
    /// Stop the member.
    Close {
        /// Whether to write a checkpoint first.
        checkpoint: FinalCheckpoint,
        /// Receives the answer once the log is closed.
        answer: Answer<()>,
    },
    /// The last handle was dropped.
    Gone,
}

/// The state that a member publishes to its handles.
#[derive(Default)]
pub struct Shared {
    /// The group has one voter, this member, and it leads and has applied everything of earlier terms.
    pub(crate) solo: AtomicBool,
    /// Why the group is closed, once it is.
    pub(crate) closed: Mutex<Option<String>>,
    /// The log's disk is full.
    pub(crate) full: AtomicBool,
    pub(crate) applied: AtomicU64,
    pub(crate) proposals: AtomicU64,
    pub(crate) records: AtomicU64,
    pub(crate) checkpoints: AtomicU64,
    /// The shortest election timeout, as measured.
    pub(crate) election_ticks: AtomicU64,
    pub(crate) health: Arc<FileHealth>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) members: watch::Sender<Members>,
    /// The replication progress of all members, while this member leads.
    pub(crate) progress: Mutex<Vec<Progress>>,
}

impl Shared {
    /// Leadership as the member sees it now.
    pub fn leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    pub(crate) fn closed(&self) -> Option<Error> {
        self.closed.lock().clone().map(Error::Closed)
    }

    /// Marks the member as stopped: it neither leads nor may answer reads locally.
    pub(crate) fn end(&self) {
        self.solo.store(false, Ordering::Release);
        self.leadership.send_replace(Leadership::default());
    }
}

/// Statistics of a group since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Proposals accepted.
    pub proposals: u64,
    /// Batches that the log reported as persisted.
    pub records: u64,
    /// fsyncs of the log.
    pub syncs: u64,
    /// Bytes written to the log.
    pub written: u64,
    /// Checkpoints finished.
    pub checkpoints: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// The current minimum election timeout, as adapted to measurements. The actual one is random between
    /// this and twice this.
    pub election_timeout: Duration,
}

/// A member of a Raft group. Cheap to clone. `O` is what a proposal's application returns.
///
/// The group ends when it is closed or the last handle is dropped; dropping writes no checkpoint.
#[derive(Clone)]
pub struct Group<O> {
    requests: Arc<RequestSender<O>>,
    room: Arc<Semaphore>,
    shared: Arc<Shared>,
    tick: Duration,
    answer_wait: Duration,
}

/// The sender of requests. It is dropped with the last handle, which stops the group.
struct RequestSender<O>(mpsc::Sender<Input<O>>);

impl<O> Drop for RequestSender<O> {
    fn drop(&mut self) {
        self.0.send(Input::Request(Request::Gone)).ok();
    }
}

impl<O: Send + 'static> Group<O> {
    /// Opens the log, replays it into `machine` and joins the group. Blocks on the disk.
    ///
    /// A sole member leads by the time it gives its first answer: it does not wait for an election timeout.
    ///
    /// # Errors
    /// The log can't be opened, is damaged, or contradicts the state machine's checkpoint.
    pub fn open<S, T>(config: Config, machine: S, transport: T) -> Result<Self, OpenError>
    where
        S: StateMachine<Output = O>,
        T: Transport,
    {
        Self::open_layered(config, machine, transport, |log| log)
    }

    /// Opens the group like [`Group::open`], and uses its log through the [`LogDisk`] that `layer` builds
    /// around it.
    ///
    /// # Errors
    /// As [`Group::open`].
    pub fn open_layered<D: LogDisk>(
        config: Config,
        machine: impl StateMachine<Output = O>,
        transport: impl Transport,
        layer: impl FnOnce(Log) -> D,
    ) -> Result<Self, OpenError> {
        let shared = Arc::new(Shared::default());
        if let Some(reserve) = &config.reserve {
            match Reserve::open(reserve, shared.members.subscribe()) {
                Ok(reserve) => {
                    shared.health.reserve.set(reserve).ok();
                }
                Err(error) => tracing::warn!(%error, "cannot open the reserve file"),
            }
        }
        let log = Log::open(&config.dir, shared.health.clone())?;
        Self::start(&config, layer(log), machine, transport, shared)
    }

    /// Starts a group of one whose log ends with the process. It touches no file.
    ///
    /// # Errors
    /// A thread cannot be created.
    pub fn in_memory<S: StateMachine<Output = O>>(machine: S) -> Result<Self, OpenError> {
        Self::start(
            &Config::new(PathBuf::new(), 1),
            MemoryLog::default(),
            machine,
            Alone,
            Arc::default(),
        )
    }

    fn start(
        config: &Config,
        log: impl LogDisk,
        machine: impl StateMachine<Output = O>,
        transport: impl Transport,
        shared: Arc<Shared>,
    ) -> Result<Self, OpenError> {
        let requests = driver::start(config, Arc::new(log), machine, transport, shared.clone())?;
        Ok(Self {
            requests: Arc::new(RequestSender(requests)),
            room: Arc::new(Semaphore::new(QUEUE_BYTES)),
            shared,
            tick: config.tick,
            answer_wait: config.answer_wait,
        })
    }

    /// Proposes an entry and returns the result of applying it here, after a majority has it on disk. A
    /// follower forwards it to the leader. Cancelling does not undo it.
    ///
    /// # Errors
    /// `Unavailable`: the entry may or may not be applied. `Closed`: likewise, and no more proposals are
    /// accepted.
    pub async fn propose(&self, data: Bytes) -> Result<O, Error> {
        let bytes = u32::try_from(data.len().clamp(1, QUEUE_BYTES)).unwrap_or(u32::MAX);
        let work = async {
            let _room = self.room.acquire_many(bytes).await;
            self.ask(|answer| Request::Propose { data, answer }).await
        };
        self.within(work).await
    }

    /// Whether this member leads a group of its own.
    pub fn is_alone(&self) -> bool {
        self.shared.solo.load(Ordering::Acquire)
    }

    /// Waits until everything acknowledged by the group before this call is applied here.
    ///
    /// # Errors
    /// `Unavailable` without a leader or quorum.
    pub async fn read_index(&self) -> Result<(), Error> {
        // A sole member applies every write before acknowledging it.
        if self.is_alone() {
            return Ok(());
        }
        self.within(self.ask(|answer| Request::Read { answer })).await
    }

    /// Proposes a membership change (learner first, then voter), and returns once it is applied here.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), Error> {
        self.within(self.ask(|answer| Request::Change { change, answer }))
            .await
    }

    /// Handles a message from another member.
    pub fn receive(&self, message: Message) {
        self.send(Request::Message(Box::new(message)));
    }

    /// Requests a leadership transfer to a member.
    pub fn transfer_leadership(&self, to: u64) {
        self.send(Request::Transfer { to });
    }

    /// Reports that the last message to a member was not delivered.
    pub fn unreachable(&self, member: u64) {
        self.send(Request::Unreachable { member });
    }

    /// Reports that a member's process has exited: its connections are closed, and its host refuses new ones.
    /// If it was the leader, the election need not wait for a timeout.
    pub fn ended(&self, member: u64) {
        self.send(Request::Ended { member });
    }

    /// Reports the outcome of sending a snapshot to a member.
    pub fn snapshot_sent(&self, member: u64, status: SnapshotStatus) {
        self.send(Request::SnapshotSent { member, status });
    }

    /// Subscribes to this member's view of the leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.subscribe()
    }

    /// Subscribes to the membership.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.shared.members.subscribe()
    }

    /// Returns the replication progress of all members, up to a tick old. Empty unless this member leads.
    pub fn progress(&self) -> Vec<Progress> {
        self.shared.progress.lock().clone()
    }

    /// Returns why this member cannot write its log, if so: a full disk, or the error that closed the group.
    pub fn write_error(&self) -> Option<String> {
        let full = || self.shared.full.load(Ordering::Relaxed) || self.is_on_reserve();
        match self.shared.closed() {
            Some(closed) => Some(closed.to_string()),
            None => full().then(|| NO_SPACE.to_owned()),
        }
    }

    /// Returns whether the disk is full and the log lives on its reserve. Callers should then propose only
    /// what frees space.
    pub fn is_on_reserve(&self) -> bool {
        self.shared.health.reserve.get().is_some_and(Reserve::is_in_use)
    }

    /// Why the group is closed, if it is.
    pub fn closed(&self) -> Option<Error> {
        self.shared.closed()
    }

    /// Returns statistics since the group was opened.
    pub fn stats(&self) -> Stats {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            proposals: load(&self.shared.proposals),
            records: load(&self.shared.records),
            syncs: self.shared.health.syncs(),
            written: self.shared.health.written(),
            checkpoints: load(&self.shared.checkpoints),
            applied: load(&self.shared.applied),
            election_timeout: self.tick
                * u32::try_from(load(&self.shared.election_ticks)).unwrap_or(u32::MAX),
        }
    }

    /// Stops: writes a checkpoint if asked, and returns when the log is closed. Later calls fail with
    /// `Closed`.
    pub async fn close(&self, checkpoint: FinalCheckpoint) -> Result<(), Error> {
        self.ask(|answer| Request::Close { checkpoint, answer }).await
    }

    /// Sends a request that has no answer. A closed group ignores the request.
    fn send(&self, request: Request<O>) {
        self.requests.0.send(Input::Request(request)).ok();
    }

    async fn ask<T>(&self, request: impl FnOnce(Answer<T>) -> Request<O>) -> Result<T, Error> {
        if let Some(error) = self.shared.closed() {
            return Err(error);
        }
        let (answer, answered) = oneshot::channel();
        let gone = || {
            self.shared
                .closed()
                .unwrap_or_else(|| Error::Closed("the Raft group has stopped".into()))
        };
        self.requests
            .0
            .send(Input::Request(request(answer)))
            .map_err(|_| gone())?;
        answered.await.unwrap_or_else(|_| Err(gone()))
    }

    async fn within<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::time::timeout(self.answer_wait, work)
            .await
            .unwrap_or_else(|_| {
                let reason = if self.shared.full.load(Ordering::Relaxed) {
                    NO_SPACE.to_owned()
                } else {
                    format!("no response from a quorum within {:?}", self.answer_wait)
                };
                Err(Error::Unavailable(reason))
            })
    }
}
