//! Three cores on a network that delays messages and loses none, with a simulated clock.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use raft::eraftpb::Message;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::sync::oneshot;

use super::{Core, Input, LogDisk as _, Now, Output, founding_state};
use crate::{Attempt, Config, Error, Job, Position, Request, StateMachine, memory::MemoryLog};

const STEP: Duration = Duration::from_millis(5);
const LEADER: u64 = 1;

/// A state machine without state, whose log is never compacted.
struct Stateless;

impl StateMachine for Stateless {
    type Output = ();

    fn restored(&self) -> Option<Position> {
        None
    }

    fn apply(&mut self, _index: u64, _term: u64, _data: Bytes) -> Result<(), String> {
        Ok(())
    }

    fn checkpoint_due(&self, _log_bytes: u64) -> bool {
        false
    }

    fn checkpoint(&mut self, _at: Position) -> Job<()> {
        unreachable!("no checkpoint is due")
    }

    fn snapshot(&mut self, _at: Position) -> Job<Vec<u8>> {
        unreachable!("the log is complete")
    }

    fn receive(&mut self, _at: Position, _data: Bytes) -> Attempt {
        unreachable!("the log is complete")
    }

    fn install(&mut self, _at: &Position) {}

    fn closed(&mut self, _reason: &str) {}
}

struct Member {
    core: Core<Stateless, MemoryLog>,
    log: Arc<MemoryLog>,
    inbox: Vec<Input<()>>,
    next_tick: Now,
    /// The member's thread does not run before this time.
    stalled_until: Now,
}

impl Member {
    fn start(id: u64) -> Self {
        let (base, hard) = founding_state(&[1, 2, 3]);
        let log = Arc::new(MemoryLog::default());
        log.reset(&base, &hard).unwrap();
        let core = Core::start(&Config::new("", id), log.clone(), Stateless, Arc::default(), id);
        Self {
            core: core.unwrap(),
            log,
            inbox: Vec::new(),
            next_tick: Now::ZERO,
            stalled_until: Now::ZERO,
        }
    }

    /// Does one round of the driver's loop, and returns the messages to send.
    fn run(&mut self, now: Now) -> Vec<Message> {
        for input in self.inbox.drain(..) {
            self.core.take(now, input).unwrap();
        }
        if now >= self.next_tick {
            self.next_tick = now + Config::new("", LEADER).tick;
            self.core.tick(now);
        }
        self.core.progress(now).unwrap();
        let mut messages = Vec::new();
        for output in self.core.outputs() {
            match output {
                Output::Send(message) => messages.push(message),
                Output::Log(mut task) => {
                    assert!(task.step(&*self.log).unwrap());
                    self.inbox.extend(task.done().map(Input::Report));
                }
                _ => {}
            }
        }
        messages
    }
}

/// The messages from one member to another, which arrive in order.
#[derive(Default)]
struct Link {
    messages: VecDeque<Message>,
    /// No message arrives before this time.
    held_until: Now,
}

struct Cluster {
    now: Now,
    members: BTreeMap<u64, Member>,
    links: BTreeMap<(u64, u64), Link>,
}

impl Cluster {
    fn start() -> Self {
        let mut cluster = Self {
            now: Now::ZERO,
            members: [1, 2, 3].map(|id| (id, Member::start(id))).into(),
            links: BTreeMap::new(),
        };
        cluster.member(LEADER).core.raw.campaign().unwrap();
        cluster.run(Duration::from_millis(300));
        cluster
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            for ((_, to), link) in &mut self.links {
                if link.held_until <= self.now {
                    let arrived = link.messages.drain(..).map(Box::new).map(Request::Message);
                    let inbox = &mut self.members.get_mut(to).unwrap().inbox;
                    inbox.extend(arrived.map(Input::Request));
                }
            }
            for (from, member) in &mut self.members {
                if member.stalled_until <= self.now {
                    for message in member.run(self.now) {
                        let link = self.links.entry((*from, message.to)).or_default();
                        link.messages.push_back(message);
                    }
                }
            }
        }
    }

    fn hold(&mut self, from: u64, to: u64, time: Duration) {
        self.links.entry((from, to)).or_default().held_until = self.now + time;
    }

    fn write(&mut self, id: u64) -> oneshot::Receiver<Result<(), Error>> {
        let (answer, answered) = oneshot::channel();
        let data = Bytes::from_static(b"entry");
        let request = Request::Propose { data, answer };
        self.member(id).inbox.push(Input::Request(request));
        answered
    }

    fn read(&mut self, id: u64) -> oneshot::Receiver<Result<(), Error>> {
        let (answer, answered) = oneshot::channel();
        let request = Request::Read { answer };
        self.member(id).inbox.push(Input::Request(request));
        answered
    }
}

/// Each read makes the leader send a heartbeat, so any number of those may pass one acknowledgement.
#[test]
fn delays_and_stalls_below_the_election_timeout_fail_no_request() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::start();
        let mut answers = Vec::new();
        for _ in 0..5 {
            let delay = Duration::from_millis(random.random_range(0..450));
            let end = cluster.now + delay;
            let slow = random.random_range(1..=3);
            if random.random() {
                cluster.member(slow).stalled_until = end;
            } else {
                cluster.hold(slow, slow % 3 + 1, delay);
            }
            while cluster.now < end + Duration::from_millis(100) {
                let id = random.random_range(1..=3);
                answers.push(if random.random_bool(0.2) {
                    cluster.write(id)
                } else {
                    cluster.read(id)
                });
                cluster.run(STEP);
            }
        }
        cluster.run(Duration::from_millis(200));
        for mut answer in answers {
            let answer = answer.try_recv();
            assert!(matches!(answer, Ok(Ok(()))), "seed {seed}: {answer:?}");
        }
        assert_eq!(cluster.member(LEADER).core.raw.raft.term, 2, "seed {seed}");
    }
}

#[test]
fn a_handover_fails_no_write_and_repeats_none() {
    for seed in 0..50 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::start();
        let first_index = cluster.member(LEADER).core.applied.index;
        let mut answers = Vec::new();
        for step in 0..40 {
            if step == 5 {
                let from = random.random_range(1..=3);
                let to = (from + random.random_range(0..2)) % 3 + 1;
                cluster.hold(from, to, Duration::from_millis(random.random_range(0..150)));
            } else if step == 10 {
                let to = random.random_range(2..=3);
                cluster
                    .member(LEADER)
                    .inbox
                    .push(Input::Request(Request::Transfer { to }));
            }
            answers.extend([1, 2, 3].map(|id| cluster.write(id)));
            cluster.run(STEP);
        }
        cluster.run(Duration::from_millis(500));
        let core = &cluster.member(LEADER).core;
        assert_ne!(core.raw.raft.leader_id, LEADER, "seed {seed}");
        for answer in &mut answers {
            let answer = answer.try_recv();
            assert!(matches!(answer, Ok(Ok(()))), "seed {seed}: {answer:?}");
        }
        // The new leader has appended one entry of its own.
        assert_eq!(
            core.applied.index - first_index,
            answers.len() as u64 + 1,
            "seed {seed}"
        );
    }
}

#[test]
fn a_follower_that_is_not_heard_refuses_requests_within_a_second_and_until_it_is_heard() {
    let mut cluster = Cluster::start();
    cluster.hold(2, LEADER, Duration::from_secs(2));
    let _written = cluster.write(LEADER);
    cluster.run(Duration::from_secs(1));
    let mut refused = cluster.read(2);
    cluster.run(STEP);
    let refused = refused.try_recv();
    assert!(
        matches!(&refused, Ok(Err(Error::Unavailable(reason))) if reason.contains("no leader is reachable")),
        "{refused:?}"
    );

    cluster.run(Duration::from_millis(1200));
    let mut written = cluster.write(2);
    cluster.run(Duration::from_millis(100));
    assert!(matches!(written.try_recv(), Ok(Ok(()))));
}
