//! An operator on a bad day, who restores the control plane, replaces claims, disks and repositories, steps
//! clocks, imports and recovers.
//!
//! These rules must hold after every step:
//!
//! - skiff destroys no row that exists anywhere, and expires no backup on an order that the operator has
//!   revoked.
//! - No pod starts on older data than a copy within reach has, unless the operator was shown that copy and
//!   chose another.
//! - No command takes a backup that the operator has rejected, unless the operator names it.
//! - A lost volume is reported, and the command that a verdict advises is not refused.
//! - A rollback that fails or is cancelled leaves the volume as it was.
//!
//! `SKIFF_VOLUME_SEEDS=FIRST..END` selects the seeds.

use std::{collections::BTreeMap, panic};

use rand::{RngExt as _, seq::IndexedRandom as _};
use skiff_protocol::volume::{BackupOrder, CopyKind, Lineage, VOLUME_ID};

use super::{
    ControlPlane, Flaw, Pod, Rows, World,
    disk::{Disk, REPOSITORIES},
};
use crate::{controller, inventory::Scope};

#[derive(Default)]
struct Operator {
    control_plane_backups: Vec<ControlPlane>,
    disk_snapshots: [Disk; 3],
    /// The disk that each machine had before its last reinstallation.
    spare_disks: [Disk; 3],
    /// The volume, lineage and rows of an export.
    export: Option<(u64, Lineage, Rows)>,
    /// Every row that a disk has lost.
    lost: Rows,
}

impl Operator {
    fn act(&mut self, world: &mut World) {
        let at = if world.rng.random_bool(0.4) {
            world.owner()
        } else {
            world.rng.random_range(0..3)
        };
        match world.rng.random_range(0..49) {
            0..4 => self.control_plane_backups.push(world.control.clone()),
            4..6 => self.restore(world, true),
            6 => self.restore(world, false),
            7 => {
                self.spare_disks[at] = self.replace_disk(world, at, Disk::default());
                if world.rng.random_bool(0.5) {
                    world.recover(false);
                }
            }
            8..10 => (0..3).for_each(|at| self.adopt(world, at)),
            10..13 => self.disk_snapshots[at] = world.nodes[at].disk.clone(),
            13 => {
                self.replace_disk(world, at, self.disk_snapshots[at].clone());
            }
            14 => self.delete_files(world, at),
            15 => set_mounted(world, at, false),
            16..18 => (0..3).for_each(|at| set_mounted(world, at, true)),
            18..20 => self.export(world, at),
            20 => self.import(world, at),
            21 => world.nodes[at].skew = world.rng.random_range(-100_000..100_000),
            22 => {
                let is_retained = world.rng.random_bool(0.5);
                let is_restored = world.rng.random_bool(0.7);
                world.recreate_claim(is_retained, is_restored);
            }
            23 => {
                let repository = REPOSITORIES.choose(&mut world.rng).unwrap();
                world.control.status.placement.settings.backup_repository = Some((*repository).into());
            }
            24..26 => world.is_repository_down = [(); 2].map(|()| world.rng.random_bool(0.2)),
            26..28 => {
                world.is_retention_wanted = world.rng.random_bool(0.4);
                world.control.has_retention = world.is_retention_wanted;
                world.control.is_retention_paused = false;
                world.control();
            }
            28..33 => order_backup(world),
            33 => {
                world.latest_backup(Scope::Volume);
            }
            34..37 => {
                world.recover(true);
                let steps = world.rng.random_range(0..30);
                world.run(steps);
                if world.rng.random_bool(0.3) {
                    world.cancel_recovery();
                }
            }
            37..41 => world.recover(false),
            41..43 => self.revert_machine(world),
            43 => {
                let earlier = self.control_plane_backups.choose(&mut world.rng).unwrap();
                world.restore_without_claim(earlier);
            }
            44..46 => world.is_cordoned = world.rng.random_bool(0.6),
            _ => world.follow_advice(),
        }
    }

    /// Restores an earlier state of the control plane. Unless `is_noticed`, it comes from a snapshot of the
    /// server's disk, which skiff does not notice.
    fn restore(&self, world: &mut World, is_noticed: bool) {
        let earlier = self.control_plane_backups.choose(&mut world.rng).unwrap();
        self.restore_to(world, earlier, is_noticed);
    }

    /// Takes a snapshot of a machine that is both the server and the owner, and returns to it after a backup.
    fn revert_machine(&mut self, world: &mut World) {
        let at = world.owner();
        let disk = world.nodes[at].disk.clone();
        let control = world.control.clone();
        world.run(40);
        order_backup(world);
        world.run(80);
        self.replace_disk(world, at, disk);
        self.restore_to(world, &control, false);
    }

    fn restore_to(&self, world: &mut World, earlier: &ControlPlane, is_noticed: bool) {
        world.replace_control_plane(earlier.clone());
        world.count("restore");
        if is_noticed {
            let id = world.new_id();
            let gap = world.gap_since(earlier);
            world.control.restores.add(gap);
            controller::restore(&mut world.control.status, id);
            world.control.status.is_surveying = true;
            world.control.inventories = [None; 3];
            world.control.is_retention_paused = world.flaw != Some(Flaw::RevivesRetention);
            return;
        }
        // The orders and choices of that state count as the operator's latest.
        world.is_retention_wanted = true;
        let placement = &world.control.status.placement;
        if placement.basis.is_some() || placement.is_replacing() {
            world.rejected.clear();
        }
        for at in 0..3 {
            world.nodes[at].is_known = false;
            world.nodes[at].lost = self.lost;
            world.restart_agent(at);
        }
    }

    /// Notes that a node has lost rows, which no status shows yet.
    fn note_loss(&mut self, world: &mut World, at: usize, rows: Rows) {
        for (_, lost) in world.nodes.iter_mut().filter_map(|node| node.agent.read.as_mut()) {
            *lost |= rows;
        }
        self.lost |= rows;
        world.rollback = None;
        let node = &mut world.nodes[at];
        node.lost |= rows;
        node.pod = Pod::Absent;
        node.is_known = false;
    }

    /// Restarts a machine with another disk, and returns the one that it had.
    fn replace_disk(&mut self, world: &mut World, at: usize, disk: Disk) -> Disk {
        self.note_loss(world, at, world.nodes[at].rows());
        world.restart_agent(at);
        std::mem::replace(&mut world.nodes[at].disk, disk)
    }

    /// Removes a volume's directory behind the back of the running agent.
    fn delete_files(&mut self, world: &mut World, at: usize) {
        if world.volume(at).is_some() {
            let rows = world.remove(at, VOLUME_ID).rows;
            self.note_loss(world, at, rows);
            if world.rng.random_bool(0.5) {
                world.recover(false);
            }
        }
    }

    /// Adds the disk that a machine had before to its present one. Of two directories with one name, one is
    /// set aside.
    fn adopt(&mut self, world: &mut World, at: usize) {
        if self.spare_disks[at].directories.is_empty() {
            return;
        }
        for mut adopted in std::mem::take(&mut self.spare_disks[at]).directories {
            let id = world.new_id();
            let directories = &mut world.nodes[at].disk.directories;
            let twin = directories
                .iter_mut()
                .find(|known| known.volume == adopted.volume && known.id == adopted.id && !known.is_hidden);
            match twin {
                Some(twin) if world.flaw == Some(Flaw::HidesTwin) => twin.is_hidden = true,
                Some(_) => {
                    adopted.kind = CopyKind::Aside;
                    adopted.id = id;
                    *world.counts.entry("twin").or_default() += 1;
                }
                None => {}
            }
            directories.push(adopted);
        }
        world.nodes[at].pod = Pod::Absent;
        world.nodes[at].is_known = false;
        world.restart_agent(at);
    }

    fn export(&mut self, world: &mut World, at: usize) {
        let id = world.new_id();
        let time = world.clock(at);
        let is_held = world.nodes[at].is_held();
        let Some(volume) = world.directory_mut(at, VOLUME_ID) else {
            return;
        };
        let lineage = volume.lineage().clone();
        self.export = Some((volume.volume, lineage.clone(), volume.rows));
        if is_held && volume.closed.is_none() {
            volume.set_lineage(lineage.next(None, id), time);
            world.nodes[at].is_known = false;
        }
    }

    fn import(&mut self, world: &mut World, at: usize) {
        let id = world.new_id();
        let time = world.clock(at);
        let is_closed = world.volume(at).is_some_and(|volume| volume.closed.is_some());
        let export = self
            .export
            .clone()
            .filter(|(volume, ..)| *volume == world.control.volume);
        if world.nodes[at].is_held() || is_closed {
            return;
        }
        let Some((_, lineage, rows)) = export else {
            return;
        };
        world.nodes[at].is_known = false;
        let Some(volume) = world.directory_mut(at, VOLUME_ID) else {
            let volume = world.new_volume(at, lineage.next(None, id), rows);
            world.nodes[at].disk.directories.push(volume);
            return;
        };
        let replaced = volume.lineage().clone();
        let discarded = std::mem::replace(&mut volume.rows, rows);
        volume.set_lineage(replaced.clone().next(None, id), time);
        *world.incarnations.get_mut(&replaced.incarnation).unwrap() |= rows;
        world.discarded |= discarded;
    }
}

fn order_backup(world: &mut World) {
    let id = world.new_id();
    let time = Default::default();
    world.control.status.placement.backup = Some(BackupOrder { id, time });
}

fn set_mounted(world: &mut World, at: usize, is_mounted: bool) {
    let node = &mut world.nodes[at];
    if node.is_unmounted == is_mounted {
        node.is_unmounted = !is_mounted;
        node.is_known = false;
        node.pod = Pod::Absent;
        node.agent.receiving = None;
    }
}

/// Runs one seed, and returns how often each kind of event happened.
fn bad_day(seed: u64, flaw: Option<Flaw>) -> BTreeMap<&'static str, u32> {
    let mut world = World::new(seed);
    world.expected = None;
    world.flaw = flaw;
    let mut operator = Operator::default();
    operator.control_plane_backups.push(world.control.clone());
    for _ in 0..50 {
        let steps = world.rng.random_range(0..80);
        world.run(steps);
        operator.act(&mut world);
    }
    world.is_repository_down = [false; 2];
    (0..3).for_each(|at| set_mounted(&mut world, at, true));
    world.settle(|world| {
        if world.now % 100 == 0 {
            world.follow_advice();
        }
    });
    (0..300).for_each(|_| world.step());
    if world.nodes[world.owner()].pod == Pod::Running && !world.control.status.is_disputed() {
        world.assert_newest(world.owner());
    }
    world.counts
}

#[test]
fn no_row_is_destroyed_and_no_pod_starts_on_older_data_unless_the_operator_chose_that() {
    let seeds = std::env::var("SKIFF_VOLUME_SEEDS").unwrap_or_else(|_| "0..150".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
    let mut counts = BTreeMap::<_, u32>::new();
    for seed in skiff_test_skip::sample(seeds.clone()) {
        for (event, count) in bad_day(seed, None) {
            *counts.entry(event).or_default() += count;
        }
    }
    println!("{counts:?}");
    let events = "backup,cancel,choice,claim applied again,dispute,expiry,failover,fill,mount,move,new claim,\
                  node provided,other volume,recovery,rejection,restore,twin,undone rollback";
    // One seed, which repeats a failure, need not have every event.
    if seeds.end - seeds.start > 1 {
        for event in events.split(',') {
            assert!(counts.contains_key(event), "no {event}: {counts:?}");
        }
    }
}

#[test]
fn each_flaw_breaks_the_rule_that_is_there_to_catch_it() {
    for (flaw, symptom) in [
        (Flaw::HidesTwin, "a pod runs on older data"),
        (Flaw::IgnoresOtherVolumes, "a pod runs on older data"),
        (Flaw::IgnoresOtherVolumes, "a listed backup is denied"),
        (Flaw::ForgetsRejections, "a rejected backup comes back"),
        (Flaw::SilentAbsence, "a lost volume is not reported"),
        (Flaw::RevivesRetention, "a revoked retention expired a backup"),
        (Flaw::StartsBeforeInspection, "a pod runs on older data"),
        (Flaw::TrustsStaleReport, "missing data is reported as there"),
        (Flaw::SetsAsideFirst, "a rollback has ended without the volume"),
        (Flaw::ForgetsGaps, "a pod runs on older data"),
        (Flaw::AssumesSpareNode, "advice is refused"),
    ] {
        let is_caught = |seed: &u64| {
            let failure = panic::catch_unwind(|| bad_day(*seed, Some(flaw))).err();
            failure.is_some_and(|failure| {
                failure
                    .downcast_ref::<String>()
                    .is_some_and(|it| it.contains(symptom))
            })
        };
        let seed = (0..400).find(is_caught);
        println!("{flaw:?}: {seed:?}");
        assert!(seed.is_some(), "{flaw:?} goes unnoticed");
    }
}
