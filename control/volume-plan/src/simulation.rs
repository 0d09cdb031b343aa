//! Runs the controller and three nodes under seeded crashes, partitions, delays and full disks.
//!
//! A volume's content is the set of the ticks at which pods wrote to it. A read and the act that follows from it are separate steps,
//! so every actor works on stale state.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skiff_volume_protocol::{Failure, Id, Installed, Seal, Status, Task};

use crate::{
    controller::{self, Step},
    node::{Acceptance, Change, Disk, Job, View},
};

const NAMES: [&str; 3] = ["a", "b", "c"];

type Rows = BTreeSet<i64>;

#[derive(Clone, Copy, Default, PartialEq)]
enum Pod {
    #[default]
    Absent,
    Admitted,
    Holding,
    Running,
}

#[derive(Clone)]
struct Offer {
    from: usize,
    to: String,
    id: Id,
    seal: Seal,
    seals: bool,
    rows: Rows,
}

#[derive(Clone, Default)]
struct Node {
    disk: Disk,
    rows: Rows,
    copies: BTreeMap<Id, Rows>,
    aside: Rows,
    pod: Pod,
    is_cut_off: bool,
    // A crash loses these.
    read: Option<Status>,
    receiving: Option<Offer>,
    copied: Option<Id>,
    failed: Option<Id>,
}

struct World {
    seed: u64,
    rng: StdRng,
    now: i64,
    status: Status,
    nodes: [Node; 3],
    offers: Vec<Offer>,
    /// Every row that a pod wrote.
    written: Rows,
    /// The rows that the owner must have; `None` once the control plane has been restored.
    expected: Option<Rows>,
    moves: u32,
    failovers: u32,
    /// An operator destroys rows, so [`operator`] checks them instead.
    has_operator: bool,
}

mod operator;

fn index(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let mut nodes: [Node; 3] = Default::default();
        nodes[0].disk.has_volume = true;
        Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            now: 0,
            status: Status {
                owner: "a".into(),
                ..Status::default()
            },
            nodes,
            offers: Vec::new(),
            written: Rows::new(),
            expected: Some(Rows::new()),
            moves: 0,
            failovers: 0,
            has_operator: false,
        }
    }

    /// A user's command, or a fault.
    fn disturb(&mut self) {
        let (at, id) = (self.rng.random_range(0..3), Id(self.rng.random()));
        let (status, node) = (&mut self.status, &mut self.nodes[at]);
        match self.rng.random_range(0..24) {
            0..5 => drop(controller::start_move(status, id, NAMES[at], None, None)),
            5 => drop(controller::cancel(status, "cancelled")),
            6 => drop(controller::start_failover(status, id, None)),
            7..13 => controller::set_standby(status, self.rng.random_bool(0.9).then_some(NAMES[at]), id),
            13..20 => node.is_cut_off = self.rng.random_bool(0.15),
            20 => node.failed = status.placement.handover.as_ref().map(|handover| handover.id),
            _ => (node.read, node.receiving, node.copied, node.failed) = (None, None, None, None),
        }
    }

    fn step(&mut self) {
        self.now += 1;
        let at = self.rng.random_range(0..3);
        match self.rng.random_range(0..10) {
            0 => self.control(),
            1..3 => self.pod(at),
            3..5 => self.deliver(),
            5 => self.receive(at),
            _ => match self.nodes[at].read.take() {
                Some(status) => self.act(at, &status),
                None if self.nodes[at].is_cut_off || !self.status.nodes().contains(NAMES[at]) => {}
                None => self.nodes[at].read = Some(self.status.clone()),
            },
        }
    }

    fn control(&mut self) {
        let epoch = self.status.placement.epoch;
        controller::advance(&mut self.status, Step::Switch);
        let Some(expected) = &mut self.expected else {
            return;
        };
        let owner = &self.nodes[index(&self.status.owner)];
        if epoch != self.status.placement.epoch {
            match self.status.placement.answer.as_ref().unwrap().data_time {
                None => self.moves += 1,
                Some(time) => {
                    let is_whole = expected
                        .range(..time.as_second())
                        .all(|row| owner.rows.contains(row));
                    assert!(
                        is_whole,
                        "seed {}: a row before the stated time is missing",
                        self.seed
                    );
                    expected.clone_from(&owner.rows);
                    self.failovers += 1;
                }
            }
        }
        assert!(
            owner.disk.has_volume && owner.rows == *expected,
            "seed {}: the owner lacks rows",
            self.seed
        );
    }

    /// Follows the mount of a claim. A pod may run on for long after it should have stopped.
    fn pod(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let is_owner = self.status.owner == NAMES[at];
        let is_admitted = is_owner && self.status.placement.admits_pods() && !node.is_cut_off;
        node.pod = match node.pod {
            Pod::Absent if is_admitted => Pod::Admitted,
            Pod::Admitted if self.rng.random_bool(0.7) => Pod::Admitted,
            Pod::Admitted if node.disk.has_volume => Pod::Holding,
            Pod::Holding if is_admitted || (node.disk.closed.is_none() && node.disk.installed.is_none()) => {
                node.disk.closed = None;
                Pod::Running
            }
            Pod::Running if node.is_cut_off || self.rng.random_bool(0.7) => {
                node.rows.insert(self.now);
                self.written.insert(self.now);
                if let Some(expected) = self.expected.as_mut().filter(|_| is_owner) {
                    expected.insert(self.now);
                }
                Pod::Running
            }
            _ => Pod::Absent,
        };
    }

    fn act(&mut self, at: usize, status: &Status) {
        let node = &mut self.nodes[at];
        let failover = status
            .placement
            .handover
            .as_ref()
            .and_then(|handover| handover.standby);
        node.receiving.take_if(|offer| {
            Some(offer.id) == failover
                || status
                    .placement
                    .retired
                    .iter()
                    .any(|retired| retired.id == offer.id)
        });
        let view = View {
            node: NAMES[at],
            status,
            disk: &node.disk,
        };
        let (change, mut report) = (view.change(), view.report());
        let now = Seal {
            epoch: status.placement.epoch,
            time: Timestamp::from_second(self.now).unwrap(),
        };
        for job in view.jobs() {
            let (id, to, seal, seals) = match job {
                Job::Precopy(id, to) => (id, to, now, false),
                Job::FinalCopy(id, to, seal) => (id, to, seal, true),
                Job::Standby(id, to) => (id, to, now, true),
                Job::Fill(..) | Job::Backup(_) => continue,
            };
            if node.disk.has_volume {
                self.offers.push(Offer {
                    from: at,
                    to,
                    id,
                    seal,
                    seals,
                    rows: node.rows.clone(),
                });
            }
        }
        report.copied = node.copied;
        report.failures.extend(node.failed.map(|id| {
            (
                Task::Handover,
                Failure {
                    id,
                    message: String::new(),
                    is_permanent: true,
                },
            )
        }));
        if !node.is_cut_off && self.status == *status {
            self.status.reports.insert(NAMES[at].into(), report);
        }
        if let Some(change) = change {
            node.apply(change, now);
            let kept = self
                .nodes
                .iter()
                .flat_map(|node| node.rows.iter().chain(&node.aside));
            assert!(
                self.has_operator || kept.copied().collect::<Rows>() == self.written,
                "seed {}: {change:?} lost rows",
                self.seed
            );
        }
    }

    /// Offers arrive in any order.
    fn deliver(&mut self) {
        if self.offers.is_empty() {
            return;
        }
        let offer = self
            .offers
            .swap_remove(self.rng.random_range(0..self.offers.len()));
        let node = &mut self.nodes[index(&offer.to)];
        let view = View {
            node: &offer.to,
            status: &self.status,
            disk: &node.disk,
        };
        let answer = view.accept(NAMES[offer.from], offer.seal.epoch, offer.id, offer.seals);
        if !node.is_cut_off && matches!(answer, Ok(Acceptance::Incoming | Acceptance::Standby)) {
            node.disk.copies.entry(offer.id).or_default();
            node.disk
                .incoming
                .extend((answer == Ok(Acceptance::Incoming)).then_some(offer.id));
            node.receiving = Some(offer);
        }
    }

    fn receive(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(offer) = node.receiving.take() else {
            return;
        };
        node.disk
            .copies
            .insert(offer.id, offer.seals.then_some(offer.seal));
        node.copies.insert(offer.id, offer.rows);
        if !offer.seals {
            self.nodes[offer.from].copied = Some(offer.id);
        }
    }

    fn run(&mut self, steps: u32) {
        for _ in 0..steps {
            if self.rng.random_bool(0.05) {
                self.disturb();
            }
            self.step();
        }
    }
}

impl Node {
    fn apply(&mut self, change: Change, now: Seal) {
        let disk = &mut self.disk;
        match change {
            Change::Close(_) | Change::Delete(_) | Change::SetAside
                if matches!(self.pod, Pod::Holding | Pod::Running) => {}
            Change::Close(id) => disk.closed = Some((id, now)),
            Change::Reopen => disk.closed = None,
            Change::Keep(id) => disk.installed = Some(Installed { id, seal: now }),
            Change::Install { copy, handover: id } => match disk.copies.get(&copy).copied().flatten() {
                None => self.failed = Some(id),
                Some(seal) => {
                    disk.copies.remove(&copy);
                    (disk.has_volume, disk.installed) = (true, Some(Installed { id, seal }));
                    self.rows = self.copies.remove(&copy).unwrap();
                }
            },
            Change::SetCopyAside(id) => {
                disk.copies.remove(&id);
                self.aside.extend(self.copies.remove(&id).unwrap());
            }
            Change::Discard(id) => drop((disk.copies.remove(&id), self.copies.remove(&id))),
            Change::Delete(_) | Change::SetAside => {
                (disk.has_volume, disk.installed, disk.closed) = (false, None, None);
                let rows = std::mem::take(&mut self.rows);
                self.aside
                    .extend(rows.into_iter().filter(|_| change == Change::SetAside));
            }
        }
    }
}

#[test]
fn no_row_is_lost_and_every_handover_ends() {
    let (mut moves, mut failovers) = (0, 0);
    for seed in 0..500 {
        let mut world = World::new(seed);
        world.run(3000);
        world.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
        let has_settled = (0..10_000).any(|_| {
            world.step();
            controller::set_standby(&mut world.status, None, Id(0));
            let is_tidy = |(node, name): (&Node, &str)| {
                node.disk.copies.is_empty()
                    && node.disk.closed.is_none()
                    && node.disk.has_volume == (world.status.owner == name)
            };
            world.status.nodes().len() == 1 && world.nodes.iter().zip(NAMES).all(is_tidy)
        });
        assert!(has_settled, "seed {seed}: {:#?}", world.status);
        (moves, failovers) = (moves + world.moves, failovers + world.failovers);
    }
    assert!(
        moves > 500 && failovers > 500,
        "{moves} moves, {failovers} failovers"
    );
}

#[test]
fn a_complete_copy_outlives_its_owner_and_a_cancelled_move() {
    for seed in 0..50 {
        let mut world = World::new(seed);
        (0..200).for_each(|_| world.step());
        controller::start_move(&mut world.status, Id(1), "b", None, None).unwrap();
        while world.nodes[1].disk.copies.values().all(Option::is_none) {
            world.step();
        }
        (world.nodes[0].is_cut_off, world.nodes[0].pod) = (true, Pod::Absent);
        controller::cancel(&mut world.status, "cancelled").unwrap();
        (0..500).for_each(|_| world.step());
        assert_eq!(world.nodes[1].aside, world.written, "seed {seed}");
    }
}

#[test]
fn a_restored_control_plane_deletes_no_row() {
    for seed in 0..500 {
        let mut world = World::new(seed);
        for _ in 0..3 {
            world.run(300);
            let (backup, age) = (world.status.clone(), world.rng.random_range(0..600));
            world.run(age);
            (world.status, world.expected) = (backup, None);
        }
        world.run(500);
    }
}
