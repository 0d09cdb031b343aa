//! A simulated node: its disk, its pod, and an agent that carries out the decisions of [`crate::node`].

use jiff::Timestamp;
use rand::RngExt as _;
use skiff_protocol::volume::{
    Backup as SavedBackup, Content, CopyKind, Failure, Generation, HeldCopy, Id, Installed, Lineage, Origin,
    Seal, Status, Task, VOLUME_ID,
};

use super::{Backup, NAMES, Rows, World, index};
use crate::node::{self, Acceptance, Change, Job, View};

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

#[derive(Clone)]
pub struct Directory {
    pub kind: CopyKind,
    pub id: Id,
    pub content: Option<Content>,
    pub seal: Seal,
    pub rows: Rows,
}

#[derive(Clone, Default)]
pub struct Disk {
    pub directories: Vec<Directory>,
    pub installed: Option<Installed>,
    pub closed: Option<(Id, Seal)>,
}

/// The state that a crash loses.
#[derive(Default)]
pub struct Agent {
    /// The status that the agent has read, and the rows whose loss that status does not show.
    pub read: Option<(Status, Rows)>,
    receiving: Option<Offer>,
    copied: Option<Id>,
    pub failed: Option<Id>,
    written: Option<Generation>,
    /// The survey and the tenure for which the repository was inspected.
    inspected: Option<(Option<Id>, Option<Id>)>,
    /// The backups that the volume does not continue.
    found: Option<Vec<HeldCopy>>,
    saved: Option<SavedBackup>,
}

#[derive(Default)]
pub struct Node {
    pub disk: Disk,
    pub agent: Agent,
    pub pod: Pod,
    pub is_cut_off: bool,
    /// Whether the node has had the chance to report its disk as it is now.
    pub is_known: bool,
    /// The rows that the node's disk has lost since its last report.
    pub lost: Rows,
    /// The error of the node's clock.
    pub skew: i64,
}

impl Node {
    pub fn volume(&self) -> Option<&Directory> {
        self.directory(VOLUME_ID)
    }

    pub fn directory(&self, id: Id) -> Option<&Directory> {
        self.disk.directories.iter().find(|copy| copy.id == id)
    }

    fn directory_mut(&mut self, id: Id) -> Option<&mut Directory> {
        self.disk.directories.iter_mut().find(|copy| copy.id == id)
    }

    pub fn lineage(&self) -> Option<&Lineage> {
        Some(&self.volume()?.content.as_ref()?.lineage)
    }

    /// Returns the rows of the node's complete copies.
    pub fn rows(&self) -> Rows {
        let complete = self.disk.directories.iter().filter(|copy| copy.content.is_some());
        complete.fold(0, |rows, copy| rows | copy.rows)
    }

    pub fn is_held(&self) -> bool {
        matches!(self.pod, Pod::Holding | Pod::Running)
    }

    fn scan(&self, backups: &[HeldCopy]) -> node::Disk {
        let directories = self.disk.directories.iter();
        let held = |copy: &Directory| HeldCopy {
            kind: copy.kind,
            id: copy.id,
            content: copy.content.clone(),
        };
        let is_sealed = |copy: &&Directory| {
            matches!(copy.kind, CopyKind::Incoming | CopyKind::Standby) && copy.content.is_some()
        };
        node::Disk {
            copies: directories
                .clone()
                .map(held)
                .chain(backups.iter().cloned())
                .collect(),
            sealed: directories
                .filter(is_sealed)
                .map(|copy| (copy.id, copy.seal))
                .collect(),
            installed: self.disk.installed,
            closed: self.disk.closed,
        }
    }

    pub fn set_lineage(&mut self, lineage: Lineage, time: Timestamp) {
        self.directory_mut(VOLUME_ID).unwrap().content = Some(Content { lineage, time });
    }

    fn advance(&mut self, id: Id, time: Timestamp) {
        let next = self.lineage().unwrap().clone().next(self.agent.written, id);
        self.agent.written = Some(next.head());
        self.set_lineage(next, time);
    }

    fn checkpoint(&mut self, id: Id, time: Timestamp) -> Lineage {
        let (copy, volume) = self.lineage().unwrap().clone().fork(self.agent.written, id);
        self.agent.written = Some(volume.head());
        self.set_lineage(volume, time);
        copy
    }

    fn set_aside(&mut self, id: Id, new_id: Id) {
        let copy = self.remove(id);
        self.disk.directories.push(Directory {
            kind: CopyKind::Aside,
            id: new_id,
            ..copy
        });
    }

    fn remove(&mut self, id: Id) -> Directory {
        if id == VOLUME_ID {
            (self.disk.installed, self.disk.closed) = (None, None);
        }
        self.disk
            .directories
            .extract_if(.., |copy| copy.id == id)
            .next()
            .unwrap()
    }
}

impl World {
    pub fn clock(&self, at: usize) -> Timestamp {
        Timestamp::from_second(self.now + self.nodes[at].skew).unwrap()
    }

    pub fn restart_agent(&mut self, at: usize) {
        self.nodes[at].agent = Agent::default();
    }

    /// Gives a node a new volume, with a tenure of its own.
    pub fn create_volume(&mut self, at: usize, lineage: Lineage, rows: Rows) {
        let (lineage, time) = (lineage.with_tenure(self.new_id()), self.clock(at));
        self.tenures.insert(lineage.tenure, rows);
        let content = Some(Content { lineage, time });
        let volume = Directory {
            kind: CopyKind::Volume,
            id: VOLUME_ID,
            content,
            seal: Seal::default(),
            rows,
        };
        self.nodes[at].disk.directories.push(volume);
    }

    /// Simulates the pod that mounts the claim. A pod may run on for long after it should have stopped.
    pub fn pod(&mut self, at: usize) {
        let (status, node) = (&self.control.status, &self.nodes[at]);
        let is_owner = status.owner == NAMES[at];
        let is_admitted =
            is_owner && status.placement.admits_pods() && !node.is_cut_off && !status.awaits_survey();
        let must_stop = !is_owner || !status.placement.admits_pods() || status.is_disputed();
        self.nodes[at].pod = match node.pod {
            Pod::Absent if is_admitted => Pod::Admitted,
            Pod::Admitted if self.rng.random_bool(0.5) => Pod::Admitted,
            Pod::Admitted => Pod::Holding,
            Pod::Holding if is_admitted && status.rivals(node.lineage()).is_empty() => self.mount(at),
            Pod::Running if node.is_cut_off || (self.is_calm && !must_stop) || self.rng.random_bool(0.7) => {
                self.write_row(at);
                Pod::Running
            }
            _ => Pod::Absent,
        };
    }

    fn mount(&mut self, at: usize) -> Pod {
        let (id, time) = (self.new_id(), self.clock(at));
        if self.nodes[at].volume().is_none() {
            if self.control.is_created {
                return Pod::Absent;
            }
            self.create_volume(at, Lineage::new(id), 0);
            self.nodes[at].is_known = false;
        }
        self.control.is_created = true;
        let id = self.new_id();
        self.nodes[at].disk.closed = None;
        self.nodes[at].advance(id, time);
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
        let tenure = self.nodes[at].lineage().unwrap().tenure;
        *self.tenures.get_mut(&tenure).unwrap() |= row;
        self.nodes[at].directory_mut(VOLUME_ID).unwrap().rows |= row;
        if at == self.owner() {
            self.expected = self.expected.map(|rows| rows | row);
        }
    }

    /// Lets the agent read the status, act on what it has read, or update its inventory.
    pub fn work(&mut self, at: usize) {
        if let Some((status, lost)) = self.nodes[at].agent.read.take() {
            return self.act(at, &status, lost);
        }
        let lost = self.nodes.iter().fold(0, |rows, node| rows | node.lost);
        let (node, is_member) = (
            &mut self.nodes[at],
            self.control.status.nodes().contains(NAMES[at]),
        );
        if node.is_cut_off {
            return;
        }
        self.control.inventories[at] = Some(!is_member && !node.disk.directories.is_empty());
        if is_member {
            node.agent.read = Some((self.control.status.clone(), lost));
        } else {
            node.agent = Agent {
                written: node.agent.written,
                ..Agent::default()
            };
            node.is_known |= node.disk.directories.is_empty();
        }
    }

    fn act(&mut self, at: usize, status: &Status, lost: Rows) {
        let (placement, is_owner) = (&status.placement, status.owner == NAMES[at]);
        let node = &mut self.nodes[at];
        let failover = placement.handover.as_ref().and_then(|handover| handover.standby);
        let is_ended = |id| Some(id) == failover || placement.retired.iter().any(|retired| retired.id == id);
        node.agent.receiving.take_if(|offer| is_ended(offer.id));
        if !is_owner {
            (node.agent.inspected, node.agent.found, node.agent.saved) = (None, None, None);
        }
        let earlier = status.reports.get(NAMES[at]).cloned().unwrap_or_default();
        let backups = earlier
            .copies
            .iter()
            .flatten()
            .filter(|copy| is_owner && copy.kind == CopyKind::Backup);
        let disk = node.scan(
            &node
                .agent
                .found
                .clone()
                .unwrap_or_else(|| backups.cloned().collect()),
        );
        let view = View {
            node: NAMES[at],
            status,
            disk: &disk,
            is_deleted: false,
        };
        let inspection = (placement.survey, node.lineage().map(|lineage| lineage.tenure));
        let is_inspected = !is_owner || node.agent.inspected == Some(inspection);

        if let Some(change) = view.change() {
            let before = self.existing();
            let is_applied = self.apply(at, change, placement.epoch);
            self.assert_nothing_destroyed(before, lost, &(change, status));
            if is_applied {
                return;
            }
        }
        let (mut report, node) = (view.report(), &mut self.nodes[at]);
        report.copied = node.agent.copied;
        report.backup = node.agent.saved.clone().or_else(|| status.last_backup().cloned());
        report.failures.extend(node.agent.failed.map(|id| {
            (
                Task::Handover,
                Failure {
                    id,
                    message: String::new(),
                    is_permanent: true,
                },
            )
        }));
        if !is_inspected {
            report.survey = earlier.survey;
        }
        if !node.is_cut_off && self.control.status == *status {
            (node.is_known, node.lost) = (true, 0);
            self.is_repository_known |= is_owner && is_inspected && self.nodes[at].agent.found.is_some();
            if report.is_disputed {
                self.count("dispute");
            }
            self.control.status.reports.insert(NAMES[at].into(), report);
        }
        if !is_inspected && !self.nodes[at].is_cut_off {
            self.inspect(at);
            self.nodes[at].agent.inspected = Some(inspection);
        }
        for job in view.jobs() {
            self.run_job(at, job, placement.epoch);
        }
    }

    /// Returns the backups that no other one covers.
    pub fn latest_backups(&self) -> impl Iterator<Item = &Backup> {
        let covers = |one: &Backup, other: &Backup| {
            one.id != other.id && one.content.lineage.covers(&other.content.lineage)
        };
        self.repository
            .iter()
            .filter(move |other| !self.repository.iter().any(|one| covers(one, other)))
    }

    fn inspect(&mut self, at: usize) {
        let own = self.nodes[at].lineage();
        let found = self
            .latest_backups()
            .filter(|backup| own.is_none_or(|own| !own.covers(&backup.content.lineage)));
        let held = |backup: &Backup| HeldCopy {
            kind: CopyKind::Backup,
            id: backup.id,
            content: Some(backup.content.clone()),
        };
        self.nodes[at].agent.found = Some(found.map(held).collect());
    }

    fn run_job(&mut self, at: usize, job: Job, epoch: u64) {
        let (fresh, time) = (self.new_id(), self.clock(at));
        let (now, node) = (Seal { epoch, time }, &mut self.nodes[at]);
        let (id, to, seal, lineage) = match job {
            Job::Fill(id, Origin::Backup { backup, .. }) => return self.fill(at, id, &backup.unwrap(), now),
            _ if node.volume().is_none() => {
                if let (Task::Handover, id) = job.task() {
                    node.agent.failed = Some(id);
                }
                return;
            }
            Job::Precopy(id, to) => (id, to, now, None),
            Job::FinalCopy(id, to, seal) => (id, to, seal, node.lineage().cloned()),
            Job::Standby(id, to) => (id, to, now, Some(node.checkpoint(fresh, time))),
            Job::Backup(order) => return self.back_up(at, order),
            Job::Fill(..) | Job::Verify(_) | Job::Inspect => unreachable!("none is ordered"),
        };
        let rows = node.volume().unwrap().rows;
        self.offers.push(Offer {
            from: at,
            to: index(&to),
            id,
            seal,
            lineage,
            rows,
        });
        if self.offers.len() > 4 {
            self.offers.remove(0);
        }
    }

    fn fill(&mut self, at: usize, id: Id, backup: &str, seal: Seal) {
        if let Some(backup) = self
            .repository
            .iter()
            .find(|known| known.id.to_string() == backup)
        {
            self.create_volume(at, backup.content.lineage.clone(), backup.rows);
            self.nodes[at].disk.installed = Some(Installed { id, seal });
            self.count("fill");
        }
    }

    /// Takes a backup and expires all that it covers, as `backup-keep=last=1` does.
    fn back_up(&mut self, at: usize, order: Id) {
        let is_done = self.nodes[at]
            .agent
            .saved
            .as_ref()
            .is_some_and(|saved| saved.order == order);
        // A server checks each write to the repository.
        if is_done
            || self.nodes[at].is_cut_off
            || self.owner() != at
            || self.control.status.placement.is_replacing()
        {
            return;
        }
        self.inspect(at);
        let node = &self.nodes[at];
        let disk = node.scan(node.agent.found.as_ref().unwrap());
        let view = View {
            node: NAMES[at],
            status: &self.control.status,
            disk: &disk,
            is_deleted: false,
        };
        if view.is_disputed() {
            return;
        }
        let (id, time, before) = (self.new_id(), self.clock(at), self.existing());
        let (lineage, rows) = (
            self.nodes[at].checkpoint(id, time),
            self.nodes[at].volume().unwrap().rows,
        );
        self.repository
            .retain(|backup| !lineage.covers(&backup.content.lineage));
        let id = self.new_id();
        self.repository.push(Backup {
            id,
            content: Content {
                lineage: lineage.clone(),
                time,
            },
            rows,
        });
        self.nodes[at].agent.saved = Some(SavedBackup {
            order,
            snapshot: id.to_string(),
            time,
            added_bytes: 0,
            lineage: Some(lineage),
        });
        // The cluster learns of this backup from the node's next report.
        self.is_repository_known = false;
        self.assert_nothing_destroyed(before, 0, &"retention");
        self.count("backup");
    }

    /// Applies a change to a node's disk. Returns whether the change was made.
    fn apply(&mut self, at: usize, change: Change, epoch: u64) -> bool {
        let (fresh, time) = (self.new_id(), self.clock(at));
        let (now, node) = (Seal { epoch, time }, &mut self.nodes[at]);
        match change {
            Change::SetCopyAside(id) => node.set_aside(id, fresh),
            Change::Close(_) | Change::Delete(_) | Change::SetAside if node.is_held() => return false,
            Change::SetAside => node.set_aside(VOLUME_ID, fresh),
            Change::Close(id) => {
                node.advance(fresh, time);
                node.disk.closed = Some((id, now));
            }
            Change::Reopen => node.disk.closed = None,
            Change::Keep(id) => node.disk.installed = Some(Installed { id, seal: now }),
            Change::Install { copy, handover } => {
                if node.directory(copy).is_none_or(|copy| copy.content.is_none()) {
                    node.agent.failed = Some(handover);
                    return false;
                }
                assert!(copy == VOLUME_ID || node.volume().is_none(), "seed {}", self.seed);
                let Directory { content, rows, .. } = node.remove(copy);
                let Content { lineage, time } = content.unwrap();
                node.disk.installed = Some(Installed {
                    id: handover,
                    seal: Seal { epoch, time },
                });
                self.create_volume(at, lineage, rows);
            }
            Change::Discard(id) => {
                node.remove(id);
            }
            Change::Delete(_) => {
                node.remove(VOLUME_ID);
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
        let node = &mut self.nodes[offer.to];
        // A new offer ends the reception of an earlier one, and is judged after that.
        node.agent.receiving = None;
        let disk = node.scan(&[]);
        let view = View {
            node: NAMES[offer.to],
            status: &self.control.status,
            disk: &disk,
            is_deleted: false,
        };
        let kind = match view.accept(
            NAMES[offer.from],
            offer.seal.epoch,
            offer.id,
            offer.lineage.as_ref(),
        ) {
            _ if node.is_cut_off => return,
            Ok(Acceptance::Incoming) => CopyKind::Incoming,
            Ok(Acceptance::Standby) => CopyKind::Standby,
            Ok(Acceptance::Complete) => {
                self.nodes[offer.from].agent.copied = Some(offer.id);
                return;
            }
            Err(_) => return,
        };
        if node.directory(offer.id).is_none() {
            node.disk.directories.push(Directory {
                kind,
                id: offer.id,
                content: None,
                seal: offer.seal,
                rows: 0,
            });
        }
        node.agent.receiving = Some(offer);
    }

    pub fn receive(&mut self, at: usize) {
        let before = self.existing();
        let node = &mut self.nodes[at];
        let Some(Offer {
            from,
            id,
            seal,
            lineage,
            rows,
            ..
        }) = node.agent.receiving.take()
        else {
            return;
        };
        // A copy that is being received is pinned, so a worker that renames it has ended the reception.
        let Some(copy) = node.directory_mut(id) else {
            return;
        };
        (copy.content, copy.seal, copy.rows) = (
            lineage.map(|lineage| Content {
                lineage,
                time: seal.time,
            }),
            seal,
            rows,
        );
        if copy.content.is_none() {
            self.nodes[from].agent.copied = Some(id);
        }
        self.nodes[at].is_known = false;
        self.assert_nothing_destroyed(before, 0, &"an update");
    }
}
