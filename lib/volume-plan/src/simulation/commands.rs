//! The operator's commands. They decide with the product's own inventory, verdict and recovery plan.

use std::collections::BTreeSet;

use rand::{RngExt as _, seq::IndexedRandom as _};
use skiff_protocol::volume::{Action, Choice, CopyKind, Fill, Gap, Id, Origin, Status, encode};

use super::{CLAIM, ControlPlane, Flaw, NAMES, Pod, World, index};
use crate::{
    controller,
    gaps::Restores,
    inventory::{Backups, Candidate, Inventory, Remedy, Scope, Sight, State},
    recovery::{self, Plan},
};

/// Carries out a request as the controller does. `spare` is the node for a backup whose owner is down.
fn handle(status: &mut Status, action: &Action, id: Id, spare: Option<&str>) -> Result<(), String> {
    let to = if status.down.contains(&status.owner) {
        spare.map(String::from)
    } else {
        Some(status.owner.clone())
    };
    let (origin, abandons) = match action {
        Action::Choose {
            choice: Choice::Copy { node, id: copy },
            abandons,
        } => {
            let started = controller::start_takeover(status, id, (node, *copy), None, abandons);
            return started.map_err(|refusal| refusal.to_string());
        }
        Action::Choose {
            choice: Choice::Backup { id, .. },
            abandons,
        } => (backup_origin(*id), &abandons[..]),
        _ => (status.placement.fill.clone().unwrap().origin, &[][..]),
    };
    let replaces = true;
    let to = to.ok_or("no other node can take the volume")?;
    let started = controller::start_recovery(status, &to, Fill { id, origin, replaces }, abandons);
    started.map_err(|refusal| refusal.to_string())
}

fn backup_origin(id: Id) -> Origin {
    Origin::Backup {
        claim: String::new(),
        backup: Some(id.to_string()),
        repository: None,
    }
}

impl World {
    /// Checks that the controller accepts every command that the verdict advises.
    pub fn assert_advice_works(&self, sight: Sight<'_>) {
        let status = &self.control.status;
        let inventory = Inventory::new(status, sight);
        let names = match inventory.verdict().remedy {
            Remedy::Recover(_) | Remedy::Resume => vec![None],
            Remedy::Choose(copies) => copies.iter().map(|copy| Some(copy.name())).collect(),
            Remedy::Recreate => {
                let is_listed = !matches!(sight, Sight::Records);
                assert!(
                    !is_listed
                        || self
                            .backups
                            .iter()
                            .all(|backup| self.is_repository_down[backup.repository]),
                    "seed {}: a listed backup is denied",
                    self.seed
                );
                return;
            }
            _ => return,
        };
        for name in names {
            let outcome = match recovery::plan(&inventory, name.as_deref(), None) {
                Ok(Plan::Resume(action) | Plan::Use(_, action)) => {
                    handle(&mut status.clone(), &action, Id(1), self.control.spare)
                }
                other => Err(format!("{other:?}")),
            };
            let seed = self.seed;
            assert_eq!(
                outcome,
                Ok(()),
                "seed {seed}: advice is refused: {name:?} {}",
                encode(status)
            );
        }
    }

    /// Lists the repositories as a command does.
    fn listing(&self) -> Backups {
        let mut listing = self.list_backups();
        if self.flaw == Some(Flaw::ForgetsRejections) {
            let is_superseded = |id| {
                let one = self.backups.iter().find(|backup| backup.id == id).unwrap();
                let mut others = self.backups.iter().filter(|other| other.id != id);
                others.any(|other| other.content.lineage.covers(&one.content.lineage))
            };
            listing.found.retain(|backup| !is_superseded(backup.id));
        }
        listing
    }

    /// Returns the records as a command reads them.
    fn records(&self) -> Status {
        let mut status = self.control.status.clone();
        if self.flaw == Some(Flaw::ForgetsRejections) {
            status.placement.abandoned.clear();
        }
        status
    }

    /// Asks the owner for a scan, and lets the cluster run until it has answered or the command gives up.
    fn ask_owner(&mut self) -> Id {
        let id = self.new_id();
        self.control.status.placement.scan = Some(id);
        for _ in 0..200 {
            let status = &self.control.status;
            if status
                .owner_report()
                .is_some_and(|report| report.scan == Some(id))
            {
                break;
            }
            self.step();
        }
        self.control();
        id
    }

    fn rows_of(&self, copy: &Candidate) -> super::Rows {
        match copy.kind {
            CopyKind::Backup => self
                .backups
                .iter()
                .find(|backup| backup.id == copy.id)
                .map_or(0, |it| it.rows),
            _ => self.directory(index(&copy.node), copy.id).map_or(0, |it| it.rows),
        }
    }

    #[track_caller]
    fn assert_not_rejected(&self, copy: &Candidate) {
        let is_rejected = copy.kind == CopyKind::Backup && self.rejected.contains(&copy.id);
        assert!(
            !is_rejected,
            "seed {}: a rejected backup comes back: {copy:?} {}",
            self.seed,
            encode(&self.control.status)
        );
    }

    /// Runs `skiff volume recover`. With `has_from`, the operator names any copy or backup.
    pub fn recover(&mut self, has_from: bool) {
        let listing = self.listing();
        let sight = match self.flaw {
            Some(Flaw::TrustsStaleReport) => Sight::Listing(&listing),
            _ => Sight::Scan(&listing, self.ask_owner()),
        };
        let status = self.records();
        if status.is_surveying
            || (!status.down.contains(&status.owner) && !status.reports_copies(&status.owner))
        {
            return;
        }
        if self.flaw != Some(Flaw::ForgetsRejections) {
            self.assert_advice_works(sight);
        }
        let inventory = Inventory::new(&status, sight);
        let shown = Vec::from_iter(inventory.copies.iter().chain(&inventory.superseded));
        let name = shown.choose(&mut self.rng).map(|copy| copy.name());
        let from = if has_from { name } else { None };
        let (chosen, action) = match recovery::plan(&inventory, from.as_deref(), None) {
            Ok(Plan::Nothing) => {
                let has_data = self.volume(self.owner()).is_some() && !self.nodes[self.owner()].is_unmounted;
                assert!(
                    has_data || status.is_unused,
                    "seed {}: missing data is reported as there: {sight:?} {}",
                    self.seed,
                    encode(&status)
                );
                return;
            }
            Ok(Plan::Resume(action)) => (None, action),
            Ok(Plan::Use(chosen, action)) => (Some(chosen), action),
            Err(_) => return,
        };
        let id = self.new_id();
        let spare = self.control.spare;
        let was_healthy = inventory.verdict().state == State::Healthy;
        if handle(&mut self.control.status, &action, id, spare).is_err() {
            return;
        }
        self.control.status.is_unused = false;
        self.rollback = None;
        let Some(chosen) = chosen else {
            // The unfinished recovery goes on under a new ID.
            let resumed = status.placement.fill.as_ref().map(|fill| fill.id);
            let choice = self
                .choice
                .take()
                .filter(|(earlier, _)| Some(*earlier) == resumed);
            self.choice = choice.map(|(_, rejected)| (id, rejected));
            return;
        };
        if from.is_none() {
            self.assert_not_rejected(chosen);
        }
        self.count(if from.is_some() { "choice" } else { "recovery" });
        if chosen.predecessor().is_some() {
            self.count("other volume");
        }
        let is_rollback =
            was_healthy && chosen.kind == CopyKind::Backup && self.volume(self.owner()).is_some();
        self.rollback = is_rollback.then_some(id);
        let kept = self.rows_of(chosen) | self.discarded;
        let lost = shown.iter().filter(|other| {
            other.kind == CopyKind::Backup
                && other.predecessor().is_none()
                && self.rows_of(other) & !kept != 0
        });
        self.choice = Some((id, BTreeSet::from_iter(lost.map(|other| other.id))));

        // Without `--from`, the operator agrees only to lose what the command says it cannot reach.
        for other in shown {
            let is_unreported = other.kind != CopyKind::Backup && !self.nodes[index(&other.node)].is_known;
            if from.is_none() && inventory.is_reachable(other) && !is_unreported {
                continue;
            }
            if other.kind == CopyKind::Backup {
                self.waived.1 |= self.rows_of(other);
            } else if inventory.is_volume(other) || !chosen.lineage.covers(&other.lineage) {
                self.waived.0.push(other.lineage.incarnation);
            }
        }
        // The command also gives up the backups that it knows only from the nodes' reports.
        let abandoning = &self.control.status.placement.abandoning;
        for backup in &self.backups {
            if abandoning.contains(&backup.id) && listing.found.iter().all(|listed| listed.id != backup.id) {
                self.waived.1 |= backup.rows;
            }
        }
    }

    /// Fills an unused volume from its own backup, as the controller does.
    pub fn recover_unprompted(&mut self) {
        let status = &self.control.status;
        if !status.is_unused {
            return;
        }
        let are_all_ready = || self.nodes.iter().all(|node| !node.is_cut_off);
        if let Some(action) = recovery::unprompted(&Inventory::new(status, Sight::Records), are_all_ready) {
            let id = self.new_id();
            let status = &mut self.control.status;
            status.is_unused = handle(status, &action, id, None).is_err();
            self.count("unprompted");
        }
    }

    /// Runs `skiff volume verify`, or `skiff volume restore` without an ID. Returns the backup that it takes.
    pub fn latest_backup(&mut self, scope: Scope) -> Option<Id> {
        let listing = Some(self.listing()).filter(|listing| listing.unknown.is_empty())?;
        let status = self.records();
        let inventory = Inventory::new(&status, Sight::Listing(&listing));
        let latest = inventory.latest_backup(scope, jiff::Timestamp::MAX).ok()?;
        self.assert_not_rejected(latest);
        Some(latest.id)
    }

    /// Runs `skiff volume move --cancel` for a recovery from a backup.
    pub fn cancel_recovery(&mut self) {
        let status = &mut self.control.status;
        if status.placement.fill.as_ref().is_some_and(|fill| fill.replaces)
            && controller::check_cancellable(status).is_ok()
        {
            // A node that is cut off may have replaced its volume already.
            if status.down.contains(&status.owner) {
                self.rollback = None;
            }
            controller::cancel_recovery(status);
            self.count("cancel");
        }
    }

    /// Deletes the claim and creates it again, empty or from its latest backup. That gives up everything
    /// before it.
    pub fn recreate_claim(&mut self, is_retained: bool, is_restored: bool) {
        let backup = if is_restored {
            self.latest_backup(Scope::Name)
        } else {
            None
        };
        let own = self.control.volume;
        for node in self
            .nodes
            .iter_mut()
            .filter(|node| !is_retained && !node.is_cut_off)
        {
            let directories = &mut node.disk.directories;
            for deleted in
                directories.extract_if(.., |copy| copy.volume == own && copy.kind != CopyKind::Aside)
            {
                self.discarded |= deleted.rows;
            }
        }
        let mut control = self.provision(self.control.restores.clone());
        // A user who names a backup has chosen the claim's data.
        if backup.is_some() {
            control.status.gaps.clear();
        }
        control.status.placement.fill = backup.map(|backup| Fill {
            id: self.new_id(),
            origin: backup_origin(backup),
            replaces: false,
        });
        self.is_retention_wanted = control.has_retention;
        self.replace_control_plane(control);
        self.count("new claim");
    }

    /// Returns the state with a new volume for the claim.
    fn provision(&mut self, restores: Restores) -> ControlPlane {
        self.last_volume += 1;
        let owner = NAMES[self.rng.random_range(0..3)];
        let mut control = ControlPlane::new(self.last_volume, owner);
        if self.flaw != Some(Flaw::ForgetsGaps) {
            control.status.gaps = restores.gaps_of(CLAIM);
        }
        control.restores = restores;
        control
    }

    /// Restores a state from just after the deletion of the claim in `earlier`, and applies the claim again.
    pub fn restore_without_claim(&mut self, earlier: &ControlPlane) {
        let mut restores = earlier.restores.clone();
        restores.add(self.gap_since(earlier));
        let mut control = self.provision(restores);
        control.forgotten = earlier.revision + 1..control.volume;
        control.status.is_surveying = true;
        control.inventories = [None; 3];
        self.is_retention_wanted = control.has_retention;
        self.replace_control_plane(control);
        self.count("claim applied again");
    }

    /// Returns the revisions that a restore of `earlier` undoes. A volume's number is its revision.
    pub fn gap_since(&self, earlier: &ControlPlane) -> Gap {
        Gap {
            after: earlier.revision,
            until: self.last_volume + 1,
        }
    }

    /// Puts another state in the place of the control plane's. The pods and workers of another volume end.
    pub fn replace_control_plane(&mut self, control: ControlPlane) {
        if control.volume != self.control.volume {
            self.offers.clear();
            for at in 0..3 {
                self.restart_agent(at);
                self.nodes[at].pod = Pod::Absent;
                self.nodes[at].is_known = false;
            }
        }
        self.control = control;
        self.control.revision = self.last_volume;
        self.rollback = None;
        self.choice = None;
        // Only the repositories still know the operator's choices.
        let is_recorded = |id: &Id| {
            self.backups
                .iter()
                .any(|backup| backup.id == *id && backup.is_rejected)
        };
        self.rejected = self.rejected.iter().copied().filter(is_recorded).collect();
    }

    /// Does what `skiff volume status` advises, so that the volume ends up in use.
    pub fn follow_advice(&mut self) {
        let listing = self.listing();
        let status = self.records();
        match Inventory::new(&status, Sight::Listing(&listing)).verdict().remedy {
            Remedy::Recover(_) | Remedy::Resume => self.recover(false),
            Remedy::Choose(_) => self.recover(true),
            Remedy::Recreate => self.recreate_claim(true, false),
            // A restore whose backup has expired never ends by itself.
            Remedy::Wait
                if crate::summary::failures(&status, skiff_protocol::volume::Task::Fill)
                    .next()
                    .is_some() =>
            {
                if status.placement.fill.is_some_and(|fill| fill.replaces) {
                    self.cancel_recovery();
                } else {
                    self.recreate_claim(true, false);
                }
            }
            // The repositories are back, and the operator does not wait for the next inspection.
            Remedy::Reach => {
                self.ask_owner();
            }
            Remedy::ProvideNode => {
                self.is_cordoned = false;
                self.count("node provided");
            }
            Remedy::None | Remedy::Wait | Remedy::Look => {}
        }
    }
}
