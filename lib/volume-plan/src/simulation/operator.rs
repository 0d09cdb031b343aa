//! An operator on a bad day, who restores the control plane, reinstalls and rolls back nodes, steps clocks, imports and recovers.
//!
//! Two rules must hold: skiff destroys no row that exists anywhere, and no pod starts on older data than a copy within reach has,
//! unless the operator was shown that copy and chose another. `SKIFF_VOLUME_SEEDS=FIRST..END` selects the seeds.

use std::collections::BTreeMap;

use rand::{RngExt as _, seq::IndexedRandom as _};
use skiff_protocol::volume::{BackupOrder, Candidate, CopyKind, Fill, Lineage, Origin};

use super::{
    ControlPlane, NAMES, Rows, World,
    agent::{Disk, Pod},
    index,
};
use crate::controller;

#[derive(Default)]
struct Operator {
    control_plane_backups: Vec<ControlPlane>,
    disk_snapshots: [Disk; 3],
    export: Option<(Lineage, Rows)>,
    /// Every row that a disk has lost.
    lost: Rows,
}

impl Operator {
    fn act(&mut self, world: &mut World) {
        let at = world.rng.random_range(0..3);
        match world.rng.random_range(0..20) {
            0..3 => self.control_plane_backups.push(world.control.clone()),
            3..5 => self.restore(world, true),
            5 => self.restore(world, false),
            6 => self.replace_disk(world, at, Disk::default()),
            7..10 => self.disk_snapshots[at] = world.nodes[at].disk.clone(),
            10 => self.replace_disk(world, at, self.disk_snapshots[at].clone()),
            11..13 => self.export(world, at),
            13 => self.import(world, at),
            14 => self.import(world, world.owner()),
            15 => world.nodes[at].skew = world.rng.random_range(-100_000..100_000),
            16 => recover(world, true),
            _ => recover(world, false),
        }
    }

    /// Restores an earlier state of the control plane. Unless `is_noticed`, it comes from a snapshot of the server's disk, which skiff does
    /// not notice.
    fn restore(&self, world: &mut World, is_noticed: bool) {
        let Some(earlier) = self.control_plane_backups.choose(&mut world.rng) else {
            return;
        };
        world.control = earlier.clone();
        world.is_repository_known = is_noticed;
        world.count("restore");
        if is_noticed {
            let id = world.new_id();
            controller::restore(&mut world.control.status, id);
            (world.control.status.is_surveying, world.control.inventories) = (true, [None; 3]);
            return;
        }
        for at in 0..3 {
            (world.nodes[at].is_known, world.nodes[at].lost) = (false, self.lost);
            world.restart_agent(at);
        }
    }

    fn replace_disk(&mut self, world: &mut World, at: usize, disk: Disk) {
        let rows = world.nodes[at].rows();
        for (_, lost) in world.nodes.iter_mut().filter_map(|node| node.agent.read.as_mut()) {
            *lost |= rows;
        }
        let node = &mut world.nodes[at];
        self.lost |= rows;
        node.lost |= rows;
        (node.disk, node.pod, node.is_known) = (disk, Pod::Absent, false);
        world.restart_agent(at);
        world.is_repository_known = false;
    }

    fn export(&mut self, world: &mut World, at: usize) {
        let (id, time) = (world.new_id(), world.clock(at));
        let node = &mut world.nodes[at];
        let Some(lineage) = node.lineage().cloned() else {
            return;
        };
        self.export = Some((lineage.clone(), node.volume().unwrap().rows));
        if node.is_held() && node.disk.closed.is_none() {
            node.set_lineage(lineage.next(None, id), time);
            node.is_known = false;
        }
    }

    fn import(&mut self, world: &mut World, at: usize) {
        let (id, time) = (world.new_id(), world.clock(at));
        let node = &mut world.nodes[at];
        let Some((lineage, rows)) = self
            .export
            .clone()
            .filter(|_| !node.is_held() && node.disk.closed.is_none())
        else {
            return;
        };
        node.is_known = false;
        let Some(replaced) = node.lineage().cloned() else {
            world.is_repository_known = false;
            return world.create_volume(at, lineage.next(None, id), rows);
        };
        *world.tenures.get_mut(&replaced.tenure).unwrap() |= rows;
        node.set_lineage(replaced.next(None, id), time);
        let volume = node
            .disk
            .directories
            .iter_mut()
            .find(|copy| copy.kind == CopyKind::Volume)
            .unwrap();
        world.discarded |= std::mem::replace(&mut volume.rows, rows);
    }
}

/// Follows `skiff volume recover`. With `--from`, the operator picks any candidate.
fn recover(world: &mut World, has_from: bool) {
    let (status, id) = (world.control.status.clone(), world.new_id());
    let is_owner_ready = !status.down.contains(&status.owner);
    if status.is_surveying || (!has_from && is_owner_ready && status.is_intact()) {
        return;
    }
    let mut candidates = status.choices();
    candidates.retain(|candidate| candidate.kind != CopyKind::Backup);
    candidates.extend(world.latest_backups().map(|backup| {
        Candidate::of_backup(
            &backup.id.to_string(),
            Some(backup.content.lineage.clone()),
            backup.content.time,
        )
    }));
    let reachable = Vec::from_iter(
        candidates
            .iter()
            .filter(|candidate| !status.down.contains(&candidate.node)),
    );
    let chosen = if has_from {
        reachable.choose(&mut world.rng).copied()
    } else {
        status.newest(&candidates)
    };
    let Some(chosen) = chosen else { return };
    let shown = [candidates.clone(), status.candidates()].concat();
    let abandons = status.abandoned_by(chosen, &shown);
    let next = &mut world.control.status;
    let started = if chosen.kind == CopyKind::Backup {
        let to = if is_owner_ready {
            &status.owner
        } else {
            NAMES[world.rng.random_range(0..3)]
        };
        let origin = Origin::Backup {
            claim: String::new(),
            backup: Some(chosen.id.to_string()),
        };
        controller::start_recovery(
            next,
            to,
            Fill {
                id,
                origin,
                replaces: true,
            },
            &abandons,
        )
    } else {
        controller::start_takeover(next, id, (&chosen.node, chosen.id), None, &abandons)
    };
    if started.is_err() {
        return;
    }
    world.control.is_created = true;
    world.count(if has_from { "choice" } else { "recovery" });
    // Without `--from`, the operator agrees only to lose what the command says it cannot reach.
    let is_waived = |other: &&Candidate| {
        has_from
            || status.down.contains(&other.node)
            || (other.kind != CopyKind::Backup && !world.nodes[index(&other.node)].is_known)
    };
    let waived = Vec::from_iter(shown.iter().filter(is_waived));
    for other in waived {
        let backup = world.repository.iter().find(|backup| backup.id == other.id);
        world.waived.1 |= backup.map_or(0, |backup| backup.rows);
        if other.kind != CopyKind::Backup
            && (status.is_volume(other) || !chosen.lineage.covers(&other.lineage))
        {
            world.waived.0.push(other.lineage.tenure);
        }
    }
}

/// Does what the status advises, so that the volume ends up in use.
fn follow_advice(world: &mut World) {
    if world.now % 200 != 0 {
        return;
    }
    let (id, owner) = (world.new_id(), world.owner());
    let status = &mut world.control.status;
    if !world.is_repository_known {
        status.placement.backup = Some(BackupOrder {
            id,
            time: Default::default(),
        });
    }
    if status.placement.handover.is_some() || (status.placement.fill.is_none() && status.is_intact()) {
        return;
    }
    if world.existing() == 0 && world.nodes[owner].volume().is_none() {
        world.control.status.placement.fill = None;
        return world.create_volume(owner, Lineage::new(id), 0);
    }
    let has_from = world.rng.random_bool(0.5);
    recover(world, has_from);
}

#[test]
fn no_row_is_destroyed_and_no_pod_starts_on_older_data_unless_the_operator_chose_that() {
    let seeds = std::env::var("SKIFF_VOLUME_SEEDS").unwrap_or_else(|_| "0..300".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let (first, end): (u64, u64) = (first.parse().unwrap(), end.parse().unwrap());
    let mut counts = BTreeMap::<_, u32>::new();
    for seed in first..end {
        let (mut world, mut operator) = (World::new(seed), Operator::default());
        world.expected = None;
        operator.control_plane_backups.push(world.control.clone());
        for _ in 0..40 {
            let steps = world.rng.random_range(0..80);
            world.run(steps);
            operator.act(&mut world);
        }
        world.settle(follow_advice);
        (0..300).for_each(|_| world.step());
        if world.nodes[world.owner()].pod == Pod::Running && !world.control.status.is_disputed() {
            world.assert_newest(world.owner());
        }
        for (event, count) in world.counts {
            *counts.entry(event).or_default() += count;
        }
    }
    println!("{counts:?}");
    for event in [
        "backup", "choice", "dispute", "failover", "fill", "mount", "move", "recovery", "restore",
    ] {
        // One seed, which repeats a failure, need not have every event.
        assert!(
            counts.contains_key(event) || end - first == 1,
            "no {event}: {counts:?}"
        );
    }
}
