//! Runs the controller and three nodes under seeded crashes, partitions, delays and full disks, with or
//! without an [`operator`].
//!
//! A volume's content is a set of rows. A read and the act that follows from it are separate steps, so every
//! actor works on stale state.
//!
//! The simulation checks that the owner has every row, that a failover keeps every row from before the stated
//! time, and that every handover ends.

mod agent;
mod commands;
mod disk;
mod operator;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skiff_protocol::volume::{BackupOrder, CopyKind, Id, Lineage, Status, Task, VOLUME_ID, encode};

use self::{
    agent::{Node, Offer, Pod},
    disk::{Backup, REPOSITORIES},
};
use crate::{
    controller::{self, Step},
    gaps::Restores,
    inventory::{Inventory, Sight},
};

const CLAIM: &str = "default/data";

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A set of rows, with one bit for each.
type Rows = u128;

/// A mistake that the simulation can make in gathering facts or ordering work, to show that its rules notice.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    /// Of two directories with one name, a node sees only the newly adopted one.
    HidesTwin,
    /// Nodes and commands see only the directories and backups of the claim's present volume.
    IgnoresOtherVolumes,
    /// Commands see only the backups that no other continues, and not which ones were given up.
    ForgetsRejections,
    /// An owner reports missing files only if it knows of another copy.
    SilentAbsence,
    /// A restore of the control plane does not pause the retention.
    RevivesRetention,
    /// A pod waits for the repositories only during a survey.
    StartsBeforeInspection,
    /// A recovery relies on the owner's last report.
    TrustsStaleReport,
    /// A rollback sets the volume aside before it has built the new one.
    SetsAsideFirst,
    /// A claim that is created again after a restore of the control plane knows nothing of that restore.
    ForgetsGaps,
    /// The verdict counts on another node to restore a backup.
    AssumesSpareNode,
}

/// The state that a backup of the control plane has.
#[derive(Clone)]
struct ControlPlane {
    /// The number of the claim's PersistentVolume.
    volume: u64,
    status: Status,
    /// Whether the claim asks for its backups to expire.
    has_retention: bool,
    is_retention_paused: bool,
    /// Whether each node's inventory names the volume; `None` while it is pending.
    inventories: [Option<bool>; 3],
    /// The number of the latest volume that had been provisioned when this state came about.
    revision: u64,
    restores: Restores,
    /// The node that would restore a backup if the owner is down.
    spare: Option<&'static str>,
    /// The earlier volumes whose data the operator expects in the claim, because only a restore removed them.
    forgotten: Range<u64>,
}

impl ControlPlane {
    fn new(volume: u64, owner: &str) -> Self {
        let mut status = Status {
            owner: owner.into(),
            is_unused: true,
            succession: disk::succession(volume),
            ..Status::default()
        };
        status.placement.settings.backup_repository = Some(REPOSITORIES[0].into());
        Self {
            volume,
            status,
            has_retention: volume.is_multiple_of(2),
            is_retention_paused: false,
            inventories: [Some(false); 3],
            revision: volume,
            restores: Restores::default(),
            spare: None,
            forgotten: 0..0,
        }
    }
}

struct World {
    seed: u64,
    rng: StdRng,
    now: i64,
    control: ControlPlane,
    nodes: [Node; 3],
    offers: Vec<Offer>,
    backups: Vec<Backup>,
    is_repository_down: [bool; 2],
    /// Whether no node may get a volume that it does not have, as in a cluster of one node.
    is_cordoned: bool,
    /// The number of the latest PersistentVolume, which no restore takes back.
    last_volume: u64,
    flaw: Option<Flaw>,
    /// When each row was written.
    written: Vec<i64>,
    /// The rows that the owner must have; `None` if an operator interferes.
    expected: Option<Rows>,
    /// The rows that each directory has had, by its incarnation.
    incarnations: BTreeMap<Id, Rows>,
    /// The incarnations and rows that the operator was shown, and chose to go on without.
    waived: (Vec<Id>, Rows),
    /// The rows that the operator has discarded with `import --replace`, or deleted with a claim.
    discarded: Rows,
    /// The backups that the operator has rejected.
    rejected: BTreeSet<Id>,
    /// The recovery in progress, and the backups that it rejects if it succeeds.
    choice: Option<(Id, BTreeSet<Id>)>,
    /// The fill that is to roll back a healthy volume, whose disk the operator has not touched since.
    rollback: Option<Id>,
    /// Whether the operator's latest order lets backups expire.
    is_retention_wanted: bool,
    /// The status whose advice was checked last.
    checked: Status,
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
        Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            now: 0,
            control: ControlPlane::new(1, "a"),
            nodes: Default::default(),
            offers: Vec::new(),
            backups: Vec::new(),
            is_repository_down: [false; 2],
            is_cordoned: false,
            last_volume: 1,
            flaw: None,
            written: Vec::new(),
            expected: Some(0),
            incarnations: BTreeMap::new(),
            waived: (Vec::new(), 0),
            discarded: 0,
            rejected: BTreeSet::new(),
            choice: None,
            rollback: None,
            is_retention_wanted: false,
            checked: Status::default(),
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

    /// Returns the rows that any complete copy or backup has.
    fn existing(&self) -> Rows {
        let backed_up = self.backups.iter().fold(0, |rows, backup| rows | backup.rows);
        self.nodes.iter().fold(backed_up, |rows, node| rows | node.rows())
    }

    /// Checks that skiff has destroyed no row. `lost` are those of a disk whose loss it could not know of
    /// when it decided.
    #[track_caller]
    fn assert_nothing_destroyed(&self, before: Rows, lost: Rows, act: &dyn std::fmt::Debug) {
        let destroyed = before & !(self.existing() | lost | self.discarded);
        assert_eq!(destroyed, 0, "seed {}: {act:?} destroyed rows", self.seed);
    }

    /// Checks that a node's volume has every row that is within reach, except those that the operator has
    /// chosen to lose.
    #[track_caller]
    fn assert_newest(&self, at: usize) {
        let own = self.control.volume;
        let is_readable = |repository: usize| {
            !self.is_repository_down[repository] && !self.nodes[at].agent.has_missed[repository]
        };
        let is_expected = |volume: u64| volume >= own || self.control.forgotten.contains(&volume);
        let backups = self.backups.iter();
        let backups = backups.filter(|backup| is_expected(backup.volume) && is_readable(backup.repository));
        let backed_up = backups.fold(0, |rows, backup| rows | backup.rows);
        let known = (0..3)
            .filter(|other| *other == at || (self.nodes[*other].is_known && !self.nodes[*other].is_cut_off));
        let reachable = known.fold(backed_up, |rows, other| {
            rows | self.nodes[other].rows_of(is_expected)
        });
        let waived = self
            .waived
            .0
            .iter()
            .filter_map(|incarnation| self.incarnations.get(incarnation));
        let waived = waived.fold(self.waived.1 | self.discarded, |rows, more| rows | more);
        let missing = reachable & !waived & !self.volume(at).unwrap().rows;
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
        let at = self.rng.random_range(0..3);
        let id = self.new_id();
        let status = &mut self.control.status;
        let node = &mut self.nodes[at];
        match self.rng.random_range(0..27) {
            0..5 => {
                let _ = controller::start_move(status, id, NAMES[at], None, None);
            }
            5 => {
                let _ = controller::cancel(status, "cancelled");
            }
            6 => {
                let reported = status.lineage();
                if controller::start_failover(status, id, None).is_ok()
                    && let Some(reported) = reported
                {
                    // The owner's later writes include those in an incarnation that it has not reported yet.
                    let actual = self.volume(self.owner()).map(|volume| volume.lineage().clone());
                    let grown = actual.filter(|actual| actual.covers(&reported));
                    self.waived.0.extend(grown.map(|grown| grown.incarnation));
                    self.waived.0.push(reported.incarnation);
                }
            }
            7..13 => controller::set_standby(status, self.rng.random_bool(0.8).then_some(NAMES[at]), id),
            13..20 => {
                node.is_cut_off = self.rng.random_bool(0.15);
                node.is_known &= !node.is_cut_off;
            }
            20 => {
                node.agent.failed = status
                    .placement
                    .handover
                    .as_ref()
                    .map(|handover| (Task::Handover, handover.id))
            }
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
        if self.expected.is_none() && self.checked != self.control.status {
            self.checked = self.control.status.clone();
            self.assert_advice_works(Sight::Records);
        }
    }

    fn control(&mut self) {
        let id = self.new_id();
        let has_retention = self.control.has_retention && !self.control.is_retention_paused;
        let ControlPlane {
            status, inventories, ..
        } = &mut self.control;
        let keep = has_retention.then(|| ("last".into(), 1));
        status.placement.settings.backup_keep = keep.into_iter().collect();
        let epoch = status.placement.epoch;
        let had_fill = status.placement.fill.is_some();
        controller::advance(status, Step::Switch);
        for (name, _) in NAMES
            .into_iter()
            .zip(*inventories)
            .filter(|(_, names)| *names == Some(true))
        {
            controller::add_holder(status, name, id);
        }
        status.note_nodes(|name| Some(!self.nodes[index(name)].is_cut_off));
        let pending = NAMES
            .into_iter()
            .filter(|name| inventories[index(name)].is_none());
        let is_awaited = pending
            .chain(controller::unsurveyed(status))
            .any(|name| !self.nodes[index(name)].is_cut_off);
        status.is_surveying &= is_awaited;
        let data_time = status
            .placement
            .answer
            .as_ref()
            .and_then(|answer| answer.data_time);
        let has_switched = epoch != status.placement.epoch;
        status.is_unused &= !has_switched && had_fill == status.placement.fill.is_some();
        self.note_spare_node();
        let ControlPlane { status, restores, .. } = &mut self.control;
        restores.settle(CLAIM, &Inventory::new(status, Sight::Records));
        self.note_outcome();
        self.recover_unprompted();
        if has_switched {
            self.count(if data_time.is_some() { "failover" } else { "move" });
        }
        let Some(mut expected) = self.expected else { return };
        let rows = self.volume(self.owner()).map_or(0, |volume| volume.rows);
        if has_switched && let Some(time) = data_time {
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

    fn note_spare_node(&mut self) {
        let status = &mut self.control.status;
        let is_spare = |name: &&str| *name != status.owner && !self.nodes[index(name)].is_cut_off;
        let spare = if self.is_cordoned {
            None
        } else {
            NAMES.into_iter().find(is_spare)
        };
        let has_spare = || spare.is_some() || self.flaw == Some(Flaw::AssumesSpareNode);
        status.placement.lacks_spare_node = controller::lacks_spare_node(status, has_spare);
        self.control.spare = spare;
    }

    /// Notes the end of the recovery that the operator has ordered.
    fn note_outcome(&mut self) {
        let status = &self.control.status;
        if status.placement.is_replacing() {
            return;
        }
        let installed = status
            .owner_report()
            .and_then(|report| Some(report.installed?.id));
        // A node that was cut off may have installed a choice that was cancelled.
        let incarnation = |lineage: &Lineage| lineage.incarnation;
        if let Some((id, mut rejected)) = self.choice.take()
            && installed == Some(id)
            && status.placement.basis.as_ref().map(incarnation) == status.lineage().as_ref().map(incarnation)
        {
            // A chosen standby copy may have got a further update before it became the volume.
            let rows = self.volume(self.owner()).map_or(0, |volume| volume.rows);
            for backup in self.backups.iter().filter(|backup| backup.rows & !rows == 0) {
                rejected.remove(&backup.id);
            }
            if !rejected.is_empty() {
                self.count("rejection");
            }
            self.rejected = rejected;
        }
        if self.rollback.take().is_some_and(|id| installed != Some(id)) && self.expected.is_none() {
            let volume = self.volume(self.owner());
            assert!(
                volume.is_some(),
                "seed {}: a rollback has ended without the volume: {}",
                self.seed,
                encode(&self.control.status)
            );
            self.count("undone rollback");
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

    /// Mends the network, and runs until the volume is in use and no copy is left to dispose of. `user` acts
    /// before each step.
    fn settle(&mut self, user: impl Fn(&mut Self)) {
        self.is_calm = true;
        self.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
        let has_settled = (0..20_000).any(|_| {
            user(self);
            self.step();
            controller::set_standby(&mut self.control.status, None, Id(0));
            let status = &self.control.status;
            let owner = self.owner();
            let is_tidy = |at: usize| {
                let own = self.visible(at).filter(|copy| copy.volume == self.control.volume);
                let mut others = own.filter(|copy| copy.id != VOLUME_ID || at != owner);
                let is_open = self.volume(at).is_none_or(|volume| volume.closed.is_none());
                self.nodes[at].is_known && is_open && others.all(|copy| copy.kind == CopyKind::Aside)
            };
            status.assigned_nodes().len() == 1
                && status.placement.admits_pods()
                && !status.is_disputed()
                && self.nodes[owner].pod == Pod::Running
                && (0..3).all(is_tidy)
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
        world.nodes[0].is_cut_off = true;
        world.nodes[0].pod = Pod::Absent;
        controller::cancel(&mut world.control.status, "cancelled").unwrap();
        (0..500).for_each(|_| world.step());
        assert_eq!(
            world.nodes[1].rows().count_ones() as usize,
            world.written.len(),
            "seed {seed}"
        );
    }
}
