//! A simulated node: its pod, and an agent that carries out the decisions of [`crate::node`].

use jiff::Timestamp;
use rand::RngExt as _;
use skiff_protocol::volume::{
    Backup as SavedBackup, Content, Failure, Generation, Id, Installed, Lineage, Origin, Seal, Status, Task,
    VOLUME_ID,
};

use super::{
    Flaw, NAMES, Rows, World,
    disk::{Backup, Directory, Disk, REPOSITORIES},
    index,
};
use crate::{
    inventory::{Inventory, Remedy, Sight, State},
    node::{self, Change, Inspection, Job, View},
};

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Pod {
    #[default]
    Absent,
    Admitted,
    Holding,
    Running,
}

pub struct Offer {
    from: usize,
    to: usize,
    id: Id,
    seal: Seal,
    /// The lineage of the offered data. `None` for a pass that leaves the copy incomplete.
    lineage: Option<Lineage>,
    rows: Rows,
}

/// The state that a crash loses.
#[derive(Default)]
pub struct Agent {
    /// The status that the agent has read, and the rows whose loss that status does not show.
    pub read: Option<(Status, Rows)>,
    pub receiving: Option<Offer>,
    copied: Option<Id>,
    /// The handover or fill that has failed for good.
    pub failed: Option<(Task, Id)>,
    written: Option<Generation>,
    pub inspection: Option<Inspection>,
    /// Whether each repository was down at the latest inspection.
    pub has_missed: [bool; 2],
    saved: Option<SavedBackup>,
}

#[derive(Default)]
pub struct Node {
    pub disk: Disk,
    pub agent: Agent,
    pub pod: Pod,
    pub is_cut_off: bool,
    pub is_unmounted: bool,
    /// Whether the node has had the chance to report its disk as it is now.
    pub is_known: bool,
    /// The rows that the node's disk has lost since its last report.
    pub lost: Rows,
    /// The error of the node's clock.
    pub skew: i64,
}

impl Node {
    /// Returns the rows of the node's complete copies of the volumes that `is_wanted` selects.
    pub fn rows_of(&self, is_wanted: impl Fn(u64) -> bool) -> Rows {
        let directories = self.disk.directories.iter();
        let complete = directories.filter(|copy| copy.content.is_some() && is_wanted(copy.volume));
        complete.fold(0, |rows, copy| rows | copy.rows)
    }

    pub fn rows(&self) -> Rows {
        self.rows_of(|_| true)
    }

    pub fn is_held(&self) -> bool {
        matches!(self.pod, Pod::Holding | Pod::Running)
    }
}

fn view<'a>(at: usize, status: &'a Status, disk: &'a node::Disk) -> View<'a> {
    View {
        node: NAMES[at],
        status,
        disk,
        is_deleted: false,
    }
}

impl World {
    pub fn clock(&self, at: usize) -> Timestamp {
        Timestamp::from_second(self.now + self.nodes[at].skew).unwrap()
    }

    pub fn restart_agent(&mut self, at: usize) {
        self.nodes[at].agent = Agent::default();
    }

    /// Changes the lineage of a node's volume as the agent does.
    fn update<T>(
        &mut self,
        at: usize,
        change: impl FnOnce(Lineage, Option<Generation>, Id) -> (T, Lineage),
    ) -> T {
        let id = self.new_id();
        let time = self.clock(at);
        let written = self.nodes[at].agent.written;
        let volume = self.directory_mut(at, VOLUME_ID).unwrap();
        let (result, lineage) = change(volume.lineage().clone(), written, id);
        let head = lineage.head();
        volume.set_lineage(lineage, time);
        self.nodes[at].agent.written = Some(head);
        result
    }

    fn advance(&mut self, at: usize) {
        self.update(at, |lineage, written, id| ((), lineage.next(written, id)));
    }

    /// Simulates the pod that mounts the claim. A pod may run on for long after it should have stopped.
    pub fn pod(&mut self, at: usize) {
        let status = &self.control.status;
        let node = &self.nodes[at];
        let is_owner = status.owner == NAMES[at];
        let is_scheduled =
            is_owner && status.placement.admits_pods() && !node.is_cut_off && !node.is_unmounted;
        let must_stop = !is_owner || !status.placement.admits_pods() || status.is_disputed();
        self.nodes[at].pod = match node.pod {
            Pod::Absent if is_scheduled => Pod::Admitted,
            Pod::Admitted if self.rng.random_bool(0.5) => Pod::Admitted,
            Pod::Admitted => Pod::Holding,
            Pod::Holding if is_scheduled && self.admits(at) => self.mount(at),
            Pod::Running if node.is_cut_off || (self.is_calm && !must_stop) || self.rng.random_bool(0.7) => {
                self.write_row(at);
                Pod::Running
            }
            _ => Pod::Absent,
        };
    }

    fn admits(&self, at: usize) -> bool {
        let status = &self.control.status;
        let disk = self.scan(at);
        let inventory = Inventory::new(status, Sight::Owner(&disk));
        let verdict = inventory.verdict();
        let only_waits =
            verdict.state == State::Unknown && verdict.remedy == Remedy::Wait && !status.awaits_survey();
        verdict.state == State::Healthy || (only_waits && self.flaw == Some(Flaw::StartsBeforeInspection))
    }

    fn mount(&mut self, at: usize) -> Pod {
        if self.volume(at).is_none() {
            assert!(
                self.control.status.is_unused,
                "seed {}: a lost volume is admitted",
                self.seed
            );
            let lineage = Lineage::new(self.new_id());
            let volume = self.new_volume(at, lineage, 0);
            self.nodes[at].disk.directories.push(volume);
            self.nodes[at].is_known = false;
        }
        self.control.status.is_unused = false;
        self.directory_mut(at, VOLUME_ID).unwrap().closed = None;
        self.advance(at);
        self.assert_newest(at);
        self.count("mount");
        Pod::Running
    }

    fn write_row(&mut self, at: usize) {
        if self.written.len() == Rows::BITS as usize || self.is_calm {
            return;
        }
        let row = 1 << self.written.len();
        self.written.push(self.now);
        let volume = self.directory_mut(at, VOLUME_ID).unwrap();
        volume.rows |= row;
        let incarnation = volume.lineage().incarnation;
        *self.incarnations.get_mut(&incarnation).unwrap() |= row;
        if at == self.owner() {
            self.expected = self.expected.map(|rows| rows | row);
        }
    }

    /// Lets the agent read the status, act on what it has read, or update its inventory.
    pub fn work(&mut self, at: usize) {
        if let Some((status, lost)) = self.nodes[at].agent.read.take() {
            self.act(at, &status, lost);
            return;
        }
        if self.nodes[at].is_cut_off {
            return;
        }
        let lost = self.nodes.iter().fold(0, |rows, node| rows | node.lost);
        let is_member = self.control.status.nodes().contains(NAMES[at]);
        let has_copy = !self.nodes[at].is_unmounted && self.visible(at).next().is_some();
        self.control.inventories[at] = Some(!is_member && has_copy);
        let node = &mut self.nodes[at];
        if is_member {
            node.agent.read = Some((self.control.status.clone(), lost));
        } else {
            node.agent = Agent {
                written: node.agent.written,
                ..Agent::default()
            };
            node.is_known |= !has_copy && !node.is_unmounted;
        }
    }

    fn act(&mut self, at: usize, status: &Status, lost: Rows) {
        let placement = &status.placement;
        let is_owner = status.owner == NAMES[at];
        let is_current = !self.nodes[at].is_cut_off && self.control.status == *status;
        if self.nodes[at].is_unmounted {
            self.nodes[at].agent.inspection = None;
            if is_current {
                let report = node::unreadable_report(NAMES[at], status, "it is not mounted".into());
                self.control.status.reports.insert(NAMES[at].into(), report);
            }
            return;
        }
        let agent = &mut self.nodes[at].agent;
        let failover = placement.handover.as_ref().and_then(|handover| handover.standby);
        let is_ended = |id| Some(id) == failover || placement.retired.iter().any(|retired| retired.id == id);
        agent.receiving.take_if(|offer| is_ended(offer.id));
        if !is_owner {
            agent.inspection = None;
            agent.saved = None;
        }
        let disk = self.scan(at);
        let view = view(at, status, &disk);
        let is_hasty = self.flaw == Some(Flaw::SetsAsideFirst)
            && is_owner
            && self.volume(at).is_some_and(|volume| {
                let fill = placement.fill.as_ref();
                fill.is_some_and(|fill| volume.installed.is_none_or(|installed| installed.id != fill.id))
            });
        if let Some(change) = view.change().or(is_hasty.then_some(Change::SetAside)) {
            let before = self.existing();
            let is_applied = self.apply(at, change, placement.epoch);
            self.assert_nothing_destroyed(before, lost, &(change, status));
            if is_applied {
                return;
            }
        }
        if placement.fill.is_none() {
            self.nodes[at].disk.staged = None;
        }
        // A scan also repeats an incomplete inspection, and is answered after that.
        let answered = status.owner_report().and_then(|report| report.scan);
        let has_missed = self.nodes[at].agent.has_missed.contains(&true);
        let is_repeated = has_missed && placement.scan.is_some() && answered != placement.scan;
        if is_owner && is_repeated && !self.nodes[at].is_cut_off {
            self.inspect(at, status);
        }
        let disk = self.scan(at);
        let view = self::view(at, status, &disk);
        if is_current {
            self.report(at, view);
        }
        if is_owner && disk.awaits_inspection(status) && !self.nodes[at].is_cut_off {
            self.inspect(at, status);
        }
        for job in view.jobs() {
            self.run_job(at, job, placement.epoch);
        }
    }

    fn report(&mut self, at: usize, view: View<'_>) {
        let mut report = view.report();
        let node = &mut self.nodes[at];
        report.copied = node.agent.copied;
        report.backup = node
            .agent
            .saved
            .clone()
            .or_else(|| view.status.last_backup().cloned());
        report.is_missing &= self.flaw != Some(Flaw::SilentAbsence);
        if let Some((task, id)) = node.agent.failed {
            let failure = Failure {
                id,
                message: String::new(),
                is_permanent: true,
            };
            report.failures.insert(task, failure);
        }
        node.is_known = true;
        node.lost = 0;
        if report.is_disputed {
            self.count("dispute");
        }
        self.control.status.reports.insert(NAMES[at].into(), report);
        let status = &self.control.status;
        if at == self.owner()
            && self.volume(at).is_none()
            && !status.is_unused
            && !status.placement.is_replacing()
            && status.placement.handover.is_none()
            && !status.down.contains(NAMES[at])
        {
            let state = Inventory::new(status, Sight::Records).verdict().state;
            assert_eq!(
                state,
                State::Lost,
                "seed {}: a lost volume is not reported",
                self.seed
            );
        }
    }

    /// Lists the repositories, and records in them which backups were given up.
    fn inspect(&mut self, at: usize, status: &Status) {
        let Some(occasion) = self.scan(at).occasion(status) else {
            return;
        };
        let listing = self.list_backups();
        let inventory = Inventory::new(status, Sight::Listing(&listing));
        let rejected = Vec::from_iter(inventory.rejected_backups().map(|backup| backup.id));
        for backup in &mut self.backups {
            if backup.volume == self.control.volume && !self.is_repository_down[backup.repository] {
                backup.is_rejected =
                    rejected.contains(&backup.id) && self.flaw != Some(Flaw::ForgetsRejections);
            }
        }
        let agent = &mut self.nodes[at].agent;
        agent.has_missed = self.is_repository_down;
        agent.inspection = Some(Inspection {
            occasion,
            backups: listing,
        });
    }

    fn run_job(&mut self, at: usize, job: Job, epoch: u64) {
        let time = self.clock(at);
        let now = Seal { epoch, time };
        let (id, to, seal, lineage) = match job {
            Job::Fill(id, Origin::Backup { backup, .. }) => return self.fill(at, id, &backup.unwrap(), now),
            _ if self.volume(at).is_none() => {
                if job.task().0 == Task::Handover {
                    self.nodes[at].agent.failed = Some(job.task());
                }
                return;
            }
            Job::Precopy(id, to) => (id, to, now, None),
            Job::FinalCopy(id, to, seal) => (id, to, seal, self.volume(at).map(|own| own.lineage().clone())),
            Job::Standby(id, to) => (id, to, now, Some(self.update(at, Lineage::fork))),
            Job::Backup(order) => return self.back_up(at, order),
            Job::Fill(..) | Job::Verify(_) => unreachable!("none is ordered"),
        };
        self.offers.push(Offer {
            from: at,
            to: index(&to),
            id,
            seal,
            lineage,
            rows: self.volume(at).unwrap().rows,
        });
        if self.offers.len() > 4 {
            self.offers.remove(0);
        }
    }

    /// Stages a backup. That takes several attempts, and fails for good if the backup is gone or the disk is
    /// full.
    fn fill(&mut self, at: usize, id: Id, backup: &str, seal: Seal) {
        let found = self.backups.iter().find(|known| known.id.to_string() == backup);
        let found = found.filter(|found| !self.is_repository_down[found.repository]);
        let Some((content, rows)) = found.map(|found| (found.content.clone(), found.rows)) else {
            self.nodes[at].agent.failed = Some((Task::Fill, id));
            return;
        };
        match self.rng.random_range(0..8) {
            0 if !self.is_calm => self.nodes[at].agent.failed = Some((Task::Fill, id)),
            0..4 => {}
            _ => {
                let mut staged = self.new_volume(at, content.lineage, rows);
                staged.installed = Some(Installed { id, seal });
                self.nodes[at].disk.staged = Some(staged);
                self.nodes[at].agent.failed = None;
            }
        }
    }

    /// Takes a backup. With a retention, it expires all that it covers, as `backup-keep=last=1` does.
    fn back_up(&mut self, at: usize, order: Id) {
        let status = self.control.status.clone();
        let settings = &status.placement.settings;
        let named = |name: &&str| Some(*name) == settings.backup_repository.as_deref();
        let repository = REPOSITORIES.iter().position(named).unwrap();
        let node = &self.nodes[at];
        let is_done = node
            .agent
            .saved
            .as_ref()
            .is_some_and(|saved| saved.order == order);
        // A server checks each write to the repository.
        let is_refused = node.is_cut_off || self.owner() != at || status.placement.is_replacing();
        if is_done || is_refused || self.is_repository_down[repository] {
            return;
        }
        self.inspect(at, &status);
        if !self.admits(at) {
            return;
        }
        let before = self.existing();
        let own = self.control.volume;
        let time = self.clock(at);
        let lineage = self.update(at, Lineage::fork);
        if !settings.backup_keep.is_empty() {
            let is_expired = |backup: &mut Backup| {
                backup.volume == own
                    && backup.repository == repository
                    && lineage.covers(&backup.content.lineage)
            };
            if self.backups.extract_if(.., is_expired).count() > 0 {
                assert!(
                    self.is_retention_wanted,
                    "seed {}: a revoked retention expired a backup",
                    self.seed
                );
                self.count("expiry");
            }
        }
        let id = self.new_id();
        self.backups.push(Backup {
            id,
            volume: own,
            repository,
            content: Content {
                lineage: lineage.clone(),
                time,
            },
            rows: self.volume(at).unwrap().rows,
            is_rejected: false,
        });
        self.nodes[at].agent.saved = Some(SavedBackup {
            order,
            snapshot: id.to_string(),
            time,
            added_bytes: 0,
            lineage: Some(lineage),
        });
        self.assert_nothing_destroyed(before, 0, &"retention");
        self.count("backup");
    }

    /// Applies a change to a node's disk. Returns whether the change was made.
    fn apply(&mut self, at: usize, change: Change, epoch: u64) -> bool {
        let time = self.clock(at);
        let now = Seal { epoch, time };
        let is_held = self.nodes[at].is_held() && self.volume(at).is_some();
        match change {
            Change::SetCopyAside(id) => self.set_aside(at, id),
            Change::Close(_) | Change::Delete(_) | Change::SetAside | Change::InstallStaged if is_held => {
                return false;
            }
            Change::SetAside => self.set_aside(at, VOLUME_ID),
            Change::InstallStaged => {
                if self.volume(at).is_some() {
                    self.set_aside(at, VOLUME_ID);
                }
                let disk = &mut self.nodes[at].disk;
                disk.directories.extend(disk.staged.take());
                self.count("fill");
            }
            Change::Close(id) => {
                self.advance(at);
                self.directory_mut(at, VOLUME_ID).unwrap().closed = Some((id, now));
            }
            Change::Reopen => self.directory_mut(at, VOLUME_ID).unwrap().closed = None,
            Change::Keep(id) => {
                self.directory_mut(at, VOLUME_ID).unwrap().installed = Some(Installed { id, seal: now });
            }
            Change::Install { copy, handover } => {
                if self.directory(at, copy).is_none_or(|copy| copy.content.is_none()) {
                    self.nodes[at].agent.failed = Some((Task::Handover, handover));
                    return false;
                }
                assert!(
                    copy == VOLUME_ID || self.volume(at).is_none(),
                    "seed {}",
                    self.seed
                );
                let Directory { content, rows, .. } = self.remove(at, copy);
                let Content { lineage, time } = content.unwrap();
                let mut volume = self.new_volume(at, lineage, rows);
                volume.installed = Some(Installed {
                    id: handover,
                    seal: Seal { epoch, time },
                });
                self.nodes[at].disk.directories.push(volume);
            }
            Change::Discard(id) => {
                self.remove(at, id);
            }
            Change::Delete(_) => {
                self.remove(at, VOLUME_ID);
            }
        }
        true
    }

    /// Delivers one of the pending offers, which arrive in any order.
    pub fn deliver(&mut self) {
        if self.offers.is_empty() {
            return;
        }
        let offer = self
            .offers
            .swap_remove(self.rng.random_range(0..self.offers.len()));
        // A new offer ends the reception of an earlier one, and is judged after that.
        self.nodes[offer.to].agent.receiving = None;
        if self.nodes[offer.to].is_cut_off || self.nodes[offer.to].is_unmounted {
            return;
        }
        let disk = self.scan(offer.to);
        let view = view(offer.to, &self.control.status, &disk);
        let kind = match view.accept(
            NAMES[offer.from],
            offer.seal.epoch,
            offer.id,
            offer.lineage.as_ref(),
        ) {
            Ok(Some(kind)) => kind,
            Ok(None) => {
                self.nodes[offer.from].agent.copied = Some(offer.id);
                return;
            }
            Err(_) => return,
        };
        if self.directory(offer.to, offer.id).is_none() {
            let copy = Directory::new(self.control.volume, kind, offer.id);
            self.nodes[offer.to].disk.directories.push(copy);
        }
        let to = offer.to;
        self.nodes[to].agent.receiving = Some(offer);
    }

    pub fn receive(&mut self, at: usize) {
        let before = self.existing();
        let Some(offer) = self.nodes[at].agent.receiving.take() else {
            return;
        };
        // A copy that is being received is pinned, so a worker that renames it has ended the reception.
        let Some(copy) = self.directory_mut(at, offer.id) else {
            return;
        };
        copy.content = offer.lineage.map(|lineage| Content {
            lineage,
            time: offer.seal.time,
        });
        copy.seal = offer.seal;
        copy.rows = offer.rows;
        if copy.content.is_none() {
            self.nodes[offer.from].agent.copied = Some(offer.id);
        }
        self.nodes[at].is_known = false;
        self.assert_nothing_destroyed(before, 0, &"an update");
    }
}
