//! An operator who restores, reinstalls, imports and recovers. The test lists the faults that this finds in the state machines.

use skiff_volume_protocol::{Fill, Origin};

use super::*;

#[derive(Default)]
struct Operator {
    control_plane_backups: Vec<Status>,
    export: Rows,
    /// The only backup, as with `backup-keep=last=1`.
    backup: Rows,
    /// The rows that the operator has agreed to lose.
    waived: Rows,
    faults: BTreeSet<&'static str>,
}

fn rows_of(node: &Node) -> Rows {
    let copies = node.copies.values().flatten();
    node.rows
        .iter()
        .chain(&node.aside)
        .chain(copies)
        .copied()
        .collect()
}

impl Operator {
    fn existing(&self, world: &World) -> Rows {
        world
            .nodes
            .iter()
            .flat_map(rows_of)
            .chain(self.backup.iter().copied())
            .collect()
    }

    fn act(&mut self, world: &mut World) {
        let (owner, at, id) = (
            index(&world.status.owner),
            world.rng.random_range(0..3),
            Id(world.rng.random()),
        );
        match world.rng.random_range(0..8) {
            0 => self.control_plane_backups.push(world.status.clone()),
            1 if !self.control_plane_backups.is_empty() => {
                let earlier = world.rng.random_range(0..self.control_plane_backups.len());
                world.status = self.control_plane_backups[earlier].clone();
            }
            2 => {
                // An agent without a trace on its disk does not watch, until it gets an offer.
                world.nodes[at] = Node {
                    is_cut_off: true,
                    ..Node::default()
                };
                if world
                    .status
                    .newest_standby()
                    .is_some_and(|(standby, _)| standby.node == NAMES[at])
                {
                    self.faults.insert("a reinstalled node has a phantom copy");
                }
            }
            3 => self.export.clone_from(&world.nodes[owner].rows),
            4 if !world.nodes[owner].disk.has_volume => {
                world.nodes[owner].disk.has_volume = true;
                world.nodes[owner].rows.clone_from(&self.export);
            }
            5 if world.nodes[owner].disk.has_volume && world.status.placement.admits_pods() => {
                let before = self.existing(world);
                self.backup.clone_from(&world.nodes[owner].rows);
                if !(&before - &self.waived).is_subset(&self.existing(world)) {
                    self.faults.insert("older data expires the newest backup");
                }
            }
            6 if world.nodes[owner].is_cut_off || !world.nodes[owner].disk.has_volume => {
                let origin = Origin::Backup {
                    claim: String::new(),
                    backup: None,
                };
                if controller::start_recovery(&mut world.status, NAMES[at], Fill { id, origin }).is_ok() {
                    self.waived.extend(&world.nodes[owner].rows - &self.backup);
                }
            }
            7 if controller::start_failover(&mut world.status, id, None).is_ok() => {
                self.waived.extend(&world.nodes[owner].rows - &self.backup);
            }
            _ => {}
        }
    }

    fn step(&mut self, world: &mut World) {
        let owner = index(&world.status.owner);
        if let Some(fill) = &world.status.placement.fill
            && !world.nodes[owner].disk.has_volume
        {
            let node = &mut world.nodes[owner];
            node.rows.clone_from(&self.backup);
            (node.disk.has_volume, node.disk.installed) = (
                true,
                Some(Installed {
                    id: fill.id,
                    seal: Seal::default(),
                }),
            );
        }
        let (before, earlier) = (self.existing(world), world.nodes[owner].clone());
        world.step();
        if !(&before - &self.waived).is_subset(&self.existing(world)) {
            self.faults
                .insert("the only copy of a row is overwritten or deleted");
        }
        let node = &world.nodes[owner];
        let is_kept =
            earlier.disk.has_volume && node.disk.has_volume && earlier.disk.installed != node.disk.installed;
        if is_kept && !self.backup.is_subset(&node.rows) {
            self.faults
                .insert("recover keeps a directory that is older than the backup");
        }
        if earlier.pod != Pod::Running && node.pod == Pod::Running {
            let lacks = |rows: &Rows| !(rows - &self.waived).is_subset(&node.rows);
            if world
                .nodes
                .iter()
                .any(|other| !other.is_cut_off && lacks(&rows_of(other)))
            {
                self.faults
                    .insert("a pod runs on older data than a reachable node has");
            }
            if lacks(&self.backup) {
                self.faults.insert("a pod runs on older data than the backup has");
            }
        }
    }
}

#[test]
fn the_operator_finds_the_reported_faults() {
    let mut faults = BTreeMap::<_, u32>::new();
    for seed in 0..150 {
        let (mut world, mut operator) = (World::new(seed), Operator::default());
        (world.expected, world.has_operator) = (None, true);
        for _ in 0..1500 {
            if world.rng.random_bool(0.04) {
                operator.act(&mut world);
            }
            if world.rng.random_bool(0.05) {
                let failover = world.status.clone();
                world.disturb();
                // The operator's own failovers state what they lose.
                if world
                    .status
                    .placement
                    .handover
                    .as_ref()
                    .is_some_and(|handover| handover.standby.is_some())
                {
                    world.status = failover;
                }
            }
            // A standby copy prevents a recovery.
            if seed % 2 == 0 {
                controller::set_standby(&mut world.status, None, Id(0));
            }
            operator.step(&mut world);
        }
        for fault in operator.faults {
            *faults.entry(fault).or_default() += 1;
        }
    }
    println!("{faults:#?}");
    assert_eq!(faults.len(), 6);
}
