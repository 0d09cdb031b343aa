//! The world of one seed: time, network, members, clients, faults. One thread; everything random comes from
//! the seed.

mod faults;

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use skiff_raft::{
    Request, SnapshotStatus,
    core::Input,
    eraftpb::{Message, MessageType},
};

use faults::{Fault, FaultProfile};

use super::{
    client::{Client, Watcher},
    disk::SimDisk,
    member::{Effects, Member, TICK, Trigger},
    truth::Truth,
};

const MILLISECOND: u64 = 1_000;
const SECOND: u64 = 1_000_000;

/// A deliberate bug, to test that the checks detect it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sabotage {
    #[default]
    None,
    /// Writes are acknowledged before they are on disk.
    AckBeforeFsync,
    /// A watcher misses one of many events.
    DropEvent,
    /// Reads skip the read barrier.
    CarelessReads,
    /// The network delivers proposals twice.
    RepeatProposals,
}

enum Event {
    Deliver(Box<Message>),
    Wake { member: u64, life: u32 },
    Tick { member: u64, life: u32 },
    Written { member: u64, life: u32 },
    Worked { member: u64, life: u32 },
    Start { member: u64 },
    Ask { client: usize },
    Look { watcher: usize },
    Ended { told: u64, ended: u64 },
    Fault,
    Heal { fault: Fault },
    Settle,
}

/// Counts of a run's events, to check that it exercised something.
#[derive(Debug, Default)]
pub struct Summary {
    pub answered: u64,
    pub revision: u64,
    pub relists: u64,
    pub snapshots: u64,
    pub crashes: u64,
    pub torn: u64,
    pub changes: u64,
}

impl Summary {
    pub fn add(&mut self, other: &Self) {
        self.answered += other.answered;
        self.revision += other.revision;
        self.relists += other.relists;
        self.snapshots += other.snapshots;
        self.crashes += other.crashes;
        self.torn += other.torn;
        self.changes += other.changes;
    }
}

pub struct World {
    random: StdRng,
    now: u64,
    sequence: u64,
    events: BTreeMap<(u64, u64), Event>,
    members: BTreeMap<u64, Member>,
    /// Added and later removed: their disks are gone.
    gone: BTreeSet<u64>,
    cut: BTreeSet<(u64, u64)>,
    lossy: bool,
    outage: bool,
    profile: FaultProfile,
    clients: Vec<Client>,
    watchers: Vec<Watcher>,
    truth: Truth,
    calm: bool,
    sabotage: Sabotage,
    /// Whether to print a trace, for debugging a seed.
    trace: bool,
    summary: Summary,
}

const PREFIXES: [&[u8]; 4] = [
    b"/registry/",
    b"/registry/core/pods/",
    b"/registry/core/pods/a/",
    b"/registry/core/configmaps/a/1",
];

impl World {
    pub fn new(seed: u64, sabotage: Sabotage) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let voters = [1, 2, 3];
        let lies = sabotage == Sabotage::AckBeforeFsync;
        let members = voters.map(|id| (id, Member::new(id, SimDisk::for_voter(&voters, lies))));
        let profile = FaultProfile::new(&mut random);
        let mut world = Self {
            now: 0,
            sequence: 0,
            events: BTreeMap::new(),
            members: members.into(),
            gone: BTreeSet::new(),
            cut: BTreeSet::new(),
            lossy: false,
            outage: false,
            profile,
            clients: (0..4).map(Client::new).collect(),
            watchers: PREFIXES.map(Watcher::new).into(),
            truth: Truth::default(),
            calm: false,
            sabotage,
            trace: std::env::var_os("SKIFF_SIM_TRACE").is_some(),
            summary: Summary::default(),
            random,
        };
        for watcher in &mut world.watchers {
            watcher.drops = sabotage == Sabotage::DropEvent;
        }
        for client in &mut world.clients {
            client.careless = sabotage == Sabotage::CarelessReads;
        }
        for id in voters {
            world.at(0, Event::Start { member: id });
        }
        for client in 0..world.clients.len() {
            world.at(SECOND, Event::Ask { client });
        }
        for watcher in 0..world.watchers.len() {
            world.at(0, Event::Look { watcher });
        }
        world.at(SECOND, Event::Fault);
        world
    }

    /// Runs for `seconds` simulated seconds with faults, then without, and checks that all members end up
    /// with every acknowledged write.
    pub fn run(mut self, seconds: u64) -> Summary {
        self.at(seconds * SECOND, Event::Settle);
        let deadline = seconds * SECOND + 60 * SECOND;
        while !self.settled() {
            let ((at, _), event) = self.events.pop_first().expect("something always happens");
            self.now = at;
            assert!(
                self.now < deadline,
                "the group does not recover: {}",
                self.state()
            );
            self.happen(event);
        }
        for member in self.members.values() {
            let run = member.run.as_ref().expect("all run at the end");
            self.truth.check_state(member.id, &run.watched.state.read());
        }
        self.summary.answered = self.clients.iter().map(|client| client.answered).sum();
        self.summary.relists = self.watchers.iter().map(|watcher| watcher.relists).sum();
        self.summary.revision = self.truth.now();
        self.summary
    }

    /// Runs without faults on disks whose writes take up to `slowness` microseconds. Returns the leader's
    /// term at each of `seconds`.
    pub fn run_on_slow_disks(mut self, slowness: u64, seconds: &[u64]) -> Vec<Option<u64>> {
        self.profile.loss = 0;
        self.profile.repeat = 0;
        for member in self.members.values_mut() {
            member.slowness = slowness;
        }
        let leads_at = |second: &u64| {
            self.run_without_faults(|world| world.now >= second * SECOND);
            let runs = self.members.values().filter_map(|m| m.run.as_ref());
            let leaderships = runs.map(|run| run.shared.leadership());
            leaderships.filter(|l| l.is_leader).map(|l| l.term).max()
        };
        seconds.iter().map(leads_at).collect()
    }

    /// Kills the leader on a healthy network and notifies the others. Returns the microseconds until one of
    /// them leads.
    pub fn run_to_succession(mut self) -> u64 {
        self.profile.loss = 0;
        self.profile.delay = 2 * MILLISECOND;
        self.run_without_faults(|world| world.now >= 10 * SECOND && world.leader().is_some());
        let ended = self.leader().expect("somebody leads");
        let begun = self.now;
        self.crash(ended);
        for told in [1, 2, 3] {
            self.at(begun + 30 * MILLISECOND, Event::Ended { told, ended });
        }
        self.run_without_faults(|world| world.leader().is_some());
        self.now - begun
    }

    /// Drops the leader's outgoing or incoming messages on an otherwise healthy network. Returns the
    /// microseconds until another member leads, and the longest that a client waited for any answer or
    /// refusal, from two seconds after the partition on.
    pub fn run_to_one_way_cut(mut self, is_heard: bool) -> (u64, u64) {
        self.profile.loss = 0;
        self.profile.delay = 2 * MILLISECOND;
        self.run_without_faults(|world| world.now >= 10 * SECOND && world.leader().is_some());
        let leader = self.leader().expect("somebody leads");
        for other in [1, 2, 3].into_iter().filter(|other| *other != leader) {
            let pair = if is_heard {
                (other, leader)
            } else {
                (leader, other)
            };
            self.cut.insert(pair);
        }
        let begun = self.now;
        self.run_without_faults(|world| {
            (world.members.values()).any(|member| member.id != leader && member.leads())
        });
        let succession = self.now - begun;
        let late = begun + 2 * SECOND;
        let mut longest = 0;
        for step in 0..100 {
            let until = late + step * 30 * MILLISECOND;
            self.run_without_faults(|world| world.now >= until);
            let waiting = self.clients.iter().filter_map(Client::waits_since);
            let begun_late = waiting.filter(|since| *since >= late);
            longest = begun_late.map(|since| self.now - since).fold(longest, u64::max);
        }
        (succession, longest)
    }

    fn run_without_faults(&mut self, until: impl Fn(&Self) -> bool) {
        while !until(self) {
            let ((at, _), event) = self.events.pop_first().expect("something always happens");
            self.now = at;
            // Each fault schedules the next, so without the first there are none.
            if !matches!(event, Event::Fault) {
                self.happen(event);
            }
        }
    }

    /// Whether the faults are over, no request is pending, and every member and watcher has caught up.
    fn settled(&self) -> bool {
        let newest = self.truth.now();
        self.calm
            && self.membership().is_some_and(|members| {
                let mut all = members.voters.iter().chain(&members.learners);
                all.all(|id| self.members[id].revision() == newest)
            })
            && self.watchers.iter().all(|watcher| watcher.seen == newest)
            && self.clients.iter().all(|client| !client.waits())
    }

    fn state(&self) -> String {
        let members: Vec<_> = self
            .members
            .values()
            .map(|member| {
                let run = member
                    .run
                    .as_ref()
                    .map(|run| (run.shared.leadership(), run.core.members()));
                format!("{} at {} {run:?}", member.id, member.revision())
            })
            .collect();
        let seen: Vec<_> = self.watchers.iter().map(|watcher| watcher.seen).collect();
        format!("revision {}, watchers {seen:?}, {members:#?}", self.truth.now())
    }

    fn at(&mut self, time: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((time, self.sequence), event);
    }

    fn trace(&self, what: std::fmt::Arguments<'_>) {
        if self.trace {
            println!("{:>10} {what}", self.now);
        }
    }

    fn after(&mut self, most: u64, event: Event) {
        let pause = self.random.random_range(0..=most);
        self.at(self.now + pause, event);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver(message) => self.deliver(*message),
            Event::Wake { member, life } => self.step(member, life, Trigger::Input),
            Event::Tick { member, life } => {
                let Some(m) = self
                    .members
                    .get(&member)
                    .filter(|m| m.life == life && m.run.is_some())
                else {
                    return;
                };
                let next = self.now + TICK * m.pace / 1000;
                self.at(next, Event::Tick { member, life });
                self.step(member, life, Trigger::Tick);
            }
            Event::Written { member, life } => {
                let Some(m) = self.members.get_mut(&member).filter(|m| m.life == life) else {
                    return;
                };
                if self.outage {
                    return self.lose_power(member);
                }
                let more = m.written();
                let slowness = m.slowness;
                let log = m.disk.describe();
                self.trace(format_args!("{member} has written: {log}"));
                if more {
                    self.after(slowness, Event::Written { member, life });
                }
                self.wake(member);
            }
            Event::Worked { member, life } => {
                let Some(m) = self.members.get_mut(&member).filter(|m| m.life == life) else {
                    return;
                };
                m.worked();
                self.wake(member);
            }
            Event::Start { member } => self.start(member),
            Event::Ask { client } => self.ask(client),
            Event::Look { watcher } => self.look(watcher),
            Event::Ended { told, ended } => self.request(told, Request::Ended { member: ended }),
            Event::Fault => {
                if !self.calm {
                    let pause = self.profile.pause;
                    self.after(pause, Event::Fault);
                    self.fault();
                }
            }
            Event::Heal { fault } => self.heal(fault),
            Event::Settle => {
                self.calm = true;
                self.cut.clear();
                self.lossy = false;
                self.outage = false;
                self.profile.loss = 0;
                self.profile.repeat = 0;
                for id in self.members.keys().copied().collect::<Vec<_>>() {
                    for fault in [
                        Fault::Slow(id),
                        Fault::Full(id),
                        Fault::Freeze(id),
                        Fault::Crash(id),
                    ] {
                        self.heal(fault);
                    }
                }
            }
        }
    }

    /// Makes a member process its queued inputs.
    fn wake(&mut self, member: u64) {
        let Some(m) = self.members.get_mut(&member) else {
            return;
        };
        let (life, Some(run)) = (m.life, &mut m.run) else {
            return;
        };
        if !std::mem::replace(&mut run.waking, true) {
            let soon = run.frozen.max(self.now + 100);
            self.at(soon, Event::Wake { member, life });
        }
    }

    fn step(&mut self, member: u64, life: u32, trigger: Trigger) {
        let Some(m) = self.members.get_mut(&member).filter(|m| m.life == life) else {
            return;
        };
        // A stalled thread misses its ticks.
        if m.run.as_ref().is_none_or(|run| run.frozen > self.now) {
            return;
        }
        let asked = m.step(self.now, trigger, &mut self.truth);
        self.carry_out(member, life, asked);
        let m = &self.members[&member];
        for client in &mut self.clients {
            client.listen(self.now, member, m.life, m.run.as_ref(), &mut self.truth);
        }
    }

    fn carry_out(&mut self, member: u64, life: u32, asked: Effects) {
        for message in asked.messages {
            self.send(message);
        }
        if asked.write {
            let slowness = self.members[&member].slowness;
            self.after(slowness, Event::Written { member, life });
        }
        for _ in 0..asked.work {
            // More events than jobs are scheduled; one that is early or late finds nothing to do.
            self.after(20 * MILLISECOND, Event::Worked { member, life });
        }
        if asked.ended {
            self.crash(member);
        }
    }

    fn send(&mut self, message: Message) {
        let loss = if self.lossy { 40 } else { self.profile.loss };
        let lost = self.cut.contains(&(message.from, message.to)) || self.random.random_range(0..100) < loss;
        if message.get_msg_type() == MessageType::MsgSnapshot {
            // The transport reports the outcome of each snapshot.
            self.summary.snapshots += 1;
            let arrived = !lost && self.random.random_bool(0.8);
            let from = message.from;
            let to = message.to;
            if let Some(run) = self.members.get_mut(&from).and_then(|m| m.run.as_mut()) {
                let status = if arrived {
                    SnapshotStatus::Finish
                } else {
                    SnapshotStatus::Failure
                };
                let request = Request::SnapshotSent { member: to, status };
                run.inbox.push(Input::Request(request));
            }
            self.wake(from);
            if !arrived {
                return;
            }
        } else if lost {
            return;
        }
        // See `Transport`: a proposal must not be delivered twice.
        let once =
            message.get_msg_type() == MessageType::MsgPropose && self.sabotage != Sabotage::RepeatProposals;
        let repeat = if self.sabotage == Sabotage::RepeatProposals {
            20
        } else {
            self.profile.repeat
        };
        let delay = self.profile.delay;
        if !once && self.random.random_range(0..100) < repeat {
            self.after(5 * delay, Event::Deliver(Box::new(message.clone())));
        }
        self.after(delay, Event::Deliver(Box::new(message)));
    }

    fn deliver(&mut self, message: Message) {
        let to = message.to;
        if self.cut.contains(&(message.from, to)) {
            return;
        }
        self.trace(format_args!(
            "{} -> {to} {:?} term {} index {} of {} commit {} entries {} reject {} snapshot {}",
            message.from,
            message.get_msg_type(),
            message.term,
            message.index,
            message.log_term,
            message.commit,
            message.entries.len(),
            message.reject,
            message.get_snapshot().get_metadata().index,
        ));
        if let Some(run) = self.members.get_mut(&to).and_then(|m| m.run.as_mut()) {
            run.inbox
                .push(Input::Request(Request::Message(Box::new(message))));
            self.wake(to);
        }
    }

    fn start(&mut self, member: u64) {
        let seed = self.random.random();
        let Some(m) = self.members.get_mut(&member).filter(|m| m.run.is_none()) else {
            return;
        };
        // A member cannot start on a full disk, because opening the log writes to it.
        if m.disk.is_full() {
            self.after(100 * MILLISECOND, Event::Start { member });
            return;
        }
        let asked = m.start(seed, &mut self.truth);
        let life = m.life;
        let revision = m.revision();
        let log = m.disk.describe();
        self.trace(format_args!("{member} starts at revision {revision}: {log}"));
        self.carry_out(member, life, asked);
        self.after(TICK, Event::Tick { member, life });
    }

    fn crash(&mut self, member: u64) {
        let random = &mut self.random;
        let Some(m) = self.members.get_mut(&member) else {
            return;
        };
        self.summary.torn += u64::from(m.crash(random));
        let log = m.disk.describe();
        self.trace(format_args!("{member} crashes: {log}"));
        self.summary.crashes += 1;
        self.tell_of_end(member);
        let m = &self.members[&member];
        for client in &mut self.clients {
            client.listen(self.now, member, m.life + 1, None, &mut self.truth);
        }
        self.after(SECOND, Event::Start { member });
    }

    /// Reports the exit of a member's process to most of the members that are not partitioned from it.
    fn tell_of_end(&mut self, ended: u64) {
        for told in self.members.keys().copied().collect::<Vec<_>>() {
            if told != ended && !self.cut.contains(&(ended, told)) && self.random.random_bool(0.8) {
                self.after(30 * MILLISECOND, Event::Ended { told, ended });
            }
        }
    }

    fn any_member(&mut self) -> u64 {
        let at = self.random.random_range(0..self.members.len());
        *self.members.keys().nth(at).expect("there are always members")
    }

    fn ask(&mut self, client: usize) {
        // At the end all members learn of the last write; a leader with no entry of its term needs one more.
        if self.calm && self.settled() {
            return;
        }
        if let Some(member) = self.clients[client].member() {
            let (life, run) = self
                .members
                .get(&member)
                .map_or((0, None), |m| (m.life, m.run.as_ref()));
            self.clients[client].listen(self.now, member, life, run, &mut self.truth);
        }
        if self.calm {
            self.wipe_removed_members();
        }
        let member = self.any_member();
        let idle = !self.clients[client].waits();
        if idle
            && (!self.calm || self.random.random_bool(0.2))
            && let Some(m) = self.members.get_mut(&member)
            && let (life, Some(run)) = (m.life, &mut m.run)
        {
            let input = self.clients[client].ask(self.now, member, life, run, &self.truth, &mut self.random);
            run.inbox.push(input);
            self.wake(member);
        }
        self.after(100 * MILLISECOND, Event::Ask { client });
    }

    fn look(&mut self, watcher: usize) {
        let any = self.any_member();
        let member = self.watchers[watcher]
            .member()
            .filter(|id| self.members.contains_key(id));
        let member = member.unwrap_or(any);
        let m = &self.members[&member];
        let mut asleep = 100 * MILLISECOND;
        match &m.run {
            Some(run) => self.watchers[watcher].look(member, m.life, run, &self.truth),
            None if member == any => {}
            None => {
                // Switch to another member.
                if let Some(run) = &self.members[&any].run {
                    self.watchers[watcher].look(any, self.members[&any].life, run, &self.truth);
                }
            }
        }
        if self.calm && self.watchers[watcher].seen < self.truth.now() {
            // Its member may be one that was never added, or does not know yet that it was removed.
            self.watchers[watcher].leave();
        }
        if self.random.random_ratio(1, 20) && !self.calm {
            asleep = 3 * SECOND;
        }
        self.after(asleep, Event::Look { watcher });
    }
}
