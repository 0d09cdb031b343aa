//! Runs the controller and three nodes under seeded crashes, partitions, delays and full disks, with or without an [`operator`].
//!
//! A volume's content is a set of rows. A read and the act that follows from it are separate steps, so every actor works on stale state.

mod agent;
mod operator;

use std::collections::BTreeMap;

use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skiff_protocol::volume::{BackupOrder, Content, CopyKind, Id, Status, VOLUME_ID, encode};

use self::agent::{Node, Offer, Pod};
use crate::controller::{self, Step};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A set of rows, with one bit for each.
type Rows = u128;

/// The state that a backup of the control plane has.
#[derive(Clone)]
struct ControlPlane {
    status: Status,
    /// Whether the owner has recorded that it created the volume.
    is_created: bool,
    /// Whether each node's inventory names the volume; `None` while it is pending.
    inventories: [Option<bool>; 3],
}

struct Backup {
    id: Id,
    content: Content,
    rows: Rows,
}

struct World {
    seed: u64,
    rng: StdRng,
    now: i64,
    control: ControlPlane,
    nodes: [Node; 3],
    offers: Vec<Offer>,
    repository: Vec<Backup>,
    /// When each row was written.
    written: Vec<i64>,
    /// The rows that the owner must have; `None` if an operator interferes.
    expected: Option<Rows>,
    /// The rows that each directory has had, by its tenure.
    tenures: BTreeMap<Id, Rows>,
    /// The tenures and rows that the operator was shown, and chose to go on without.
    waived: (Vec<Id>, Rows),
    /// The rows that the operator has discarded with `import --replace`.
    discarded: Rows,
    /// Whether the owner has had the chance to learn of all backups.
    is_repository_known: bool,
    /// Whether pods stop only when they are told to.
    is_calm: bool,
    /// How often each kind of event has happened, so that a test can tell that it has tested something.
    counts: BTreeMap<&'static str, u32>,
}

fn index(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let mut status = Status {
            owner: "a".into(),
            ..Status::default()
        };
        status.placement.settings.backup_repository = Some("r".into());
        Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            now: 0,
            control: ControlPlane {
                status,
                is_created: false,
                inventories: [Some(false); 3],
            },
            nodes: Default::default(),
            offers: Vec::new(),
            repository: Vec::new(),
            written: Vec::new(),
            expected: Some(0),
            tenures: BTreeMap::new(),
            waived: (Vec::new(), 0),
            discarded: 0,
            is_repository_known: true,
            is_calm: false,
            counts: BTreeMap::new(),
        }
    }

    fn new_id(&mut self) -> Id {
        Id(self.rng.random())
    }

    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    fn owner(&self) -> usize {
        index(&self.control.status.owner)
    }

    fn backed_up(&self) -> Rows {
        self.repository.iter().fold(0, |rows, backup| rows | backup.rows)
    }

    /// Returns the rows that any complete copy or backup has.
    fn existing(&self) -> Rows {
        self.nodes
            .iter()
            .fold(self.backed_up(), |rows, node| rows | node.rows())
    }

    /// Checks that skiff has destroyed no row. `lost` are those of a disk whose loss it could not know of when it decided.
    #[track_caller]
    fn assert_nothing_destroyed(&self, before: Rows, lost: Rows, act: &dyn std::fmt::Debug) {
        let destroyed = before & !(self.existing() | lost | self.discarded);
        assert_eq!(destroyed, 0, "seed {}: {act:?} destroyed rows", self.seed);
    }

    /// Checks that a node's volume has every row that is within reach, except those that the operator has chosen to lose.
    #[track_caller]
    fn assert_newest(&self, at: usize) {
        let known = self.nodes.iter().filter(|node| node.is_known && !node.is_cut_off);
        let backed_up = if self.is_repository_known {
            self.backed_up()
        } else {
            0
        };
        let reachable = known.fold(backed_up, |rows, node| rows | node.rows());
        let waived = self.waived.0.iter().filter_map(|tenure| self.tenures.get(tenure));
        let waived = waived.fold(self.waived.1 | self.discarded, |rows, more| rows | more);
        let missing = reachable & !waived & !self.nodes[at].volume().unwrap().rows;
        assert_eq!(
            missing,
            0,
            "seed {}: a pod runs on older data: {}",
            self.seed,
            encode(&self.control.status)
        );
    }

    /// Simulates a user's command, or a fault.
    fn disturb(&mut self) {
        let (at, id) = (self.rng.random_range(0..3), self.new_id());
        let (status, node) = (&mut self.control.status, &mut self.nodes[at]);
        match self.rng.random_range(0..27) {
            0..5 => {
                let _ = controller::start_move(status, id, NAMES[at], None, None);
            }
            5 => {
                let _ = controller::cancel(status, "cancelled");
            }
            6 => {
                let tenure = status.lineage().map(|lineage| lineage.tenure);
                if controller::start_failover(status, id, None).is_ok() {
                    self.waived.0.extend(tenure);
                }
            }
            7..13 => controller::set_standby(status, self.rng.random_bool(0.8).then_some(NAMES[at]), id),
            13..20 => {
                node.is_cut_off = self.rng.random_bool(0.15);
                node.is_known &= !node.is_cut_off;
            }
            20 => node.agent.failed = status.placement.handover.as_ref().map(|handover| handover.id),
            // A failover asks about a backup that had ended unreported, so backups need an operator.
            21..23 if self.expected.is_none() => {
                status.placement.backup = Some(BackupOrder {
                    id,
                    time: Timestamp::UNIX_EPOCH,
                })
            }
            _ => self.restart_agent(at),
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
            _ => self.work(at),
        }
    }

    fn control(&mut self) {
        let ControlPlane {
            status,
            inventories,
            is_created,
        } = &mut self.control;
        let epoch = status.placement.epoch;
        let down = NAMES
            .into_iter()
            .filter(|name| self.nodes[index(name)].is_cut_off);
        status.down = down.map(String::from).collect();
        controller::advance(status, Step::Switch);
        for (name, _) in NAMES
            .into_iter()
            .zip(*inventories)
            .filter(|(_, names)| *names == Some(true))
        {
            controller::add_holder(status, name);
        }
        let pending = NAMES
            .into_iter()
            .filter(|name| inventories[index(name)].is_none());
        let is_awaited = pending
            .chain(controller::unsurveyed(status))
            .any(|name| !status.down.contains(name));
        status.is_surveying &= is_awaited;
        let data_time = status
            .placement
            .answer
            .as_ref()
            .and_then(|answer| answer.data_time);
        let has_switched = epoch != status.placement.epoch;
        *is_created |= has_switched;
        if has_switched {
            self.count(if data_time.is_some() { "failover" } else { "move" });
        }
        let Some(mut expected) = self.expected else { return };
        let rows = self.nodes[self.owner()].volume().map_or(0, |volume| volume.rows);
        if let Some(time) = data_time.filter(|_| has_switched) {
            let earlier = self
                .written
                .iter()
                .take_while(|at| **at < time.as_second())
                .count();
            let missing = expected & !rows & !Rows::MAX.unbounded_shl(earlier as u32);
            assert_eq!(
                missing, 0,
                "seed {}: a row before the stated time is missing",
                self.seed
            );
            expected = rows;
        }
        assert_eq!(rows, expected, "seed {}: the owner lacks rows", self.seed);
        self.expected = Some(expected);
    }

    fn run(&mut self, steps: u32) {
        for _ in 0..steps {
            if self.rng.random_bool(0.05) {
                self.disturb();
            }
            self.step();
        }
    }

    /// Mends the network, and runs until the volume is in use and no copy is left to dispose of. `user` acts before each step.
    fn settle(&mut self, user: impl Fn(&mut Self)) {
        self.is_calm = true;
        self.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
        let has_settled = (0..20_000).any(|_| {
            user(self);
            self.step();
            controller::set_standby(&mut self.control.status, None, Id(0));
            let (status, owner) = (&self.control.status, self.owner());
            let is_tidy = |(at, node): (usize, &Node)| {
                let mut others = node
                    .disk
                    .directories
                    .iter()
                    .filter(|copy| copy.id != VOLUME_ID || at != owner);
                node.is_known && node.disk.closed.is_none() && others.all(|copy| copy.kind == CopyKind::Aside)
            };
            status.assigned_nodes().len() == 1
                && status.placement.admits_pods()
                && !status.is_disputed()
                && self.is_repository_known
                && self.nodes[owner].pod == Pod::Running
                && self.nodes.iter().enumerate().all(is_tidy)
        });
        assert!(
            has_settled,
            "seed {}: {}",
            self.seed,
            encode(&self.control.status)
        );
    }
}

#[test]
fn no_row_is_lost_every_handover_ends_and_nobody_is_asked() {
    let mut counts = BTreeMap::<_, u32>::new();
    for seed in 0..150 {
        let mut world = World::new(seed);
        world.run(3000);
        world.settle(|_| {});
        assert_eq!(
            world.existing().count_ones() as usize,
            world.written.len(),
            "seed {seed}"
        );
        for (event, count) in world.counts {
            *counts.entry(event).or_default() += count;
        }
    }
    assert!(counts["move"] > 150 && counts["failover"] > 150, "{counts:?}");
    assert_eq!(counts.get("dispute"), None);
}

#[test]
fn a_complete_copy_outlives_its_owner_and_a_cancelled_move() {
    for seed in 0..50 {
        let mut world = World::new(seed);
        while world.written.is_empty() {
            world.step();
        }
        controller::start_move(&mut world.control.status, Id(5), "b", None, None).unwrap();
        while world.nodes[1].rows() == 0 {
            world.step();
        }
        (world.nodes[0].is_cut_off, world.nodes[0].pod) = (true, Pod::Absent);
        controller::cancel(&mut world.control.status, "cancelled").unwrap();
        (0..500).for_each(|_| world.step());
        assert_eq!(
            world.nodes[1].rows().count_ones() as usize,
            world.written.len(),
            "seed {seed}"
        );
    }
}
