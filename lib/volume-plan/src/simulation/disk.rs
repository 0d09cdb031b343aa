//! A simulated node's directories, and the repositories' backups.

use jiff::Timestamp;
use skiff_protocol::volume::{
    Content, CopyKind, HeldCopy, Id, Installed, Lineage, Predecessor, Provenance, Seal, SourceKind,
    Succession, UnknownSource, VOLUME_ID,
};

use super::{Flaw, Rows, World};
use crate::{inventory::Backups, node};

pub const REPOSITORIES: [&str; 2] = ["near", "far"];

#[derive(Clone)]
pub struct Directory {
    /// The number of the PersistentVolume, which is also its revision.
    pub volume: u64,
    pub kind: CopyKind,
    /// The ID in the directory's name.
    pub id: Id,
    pub content: Option<Content>,
    pub seal: Seal,
    pub rows: Rows,
    pub installed: Option<Installed>,
    pub closed: Option<(Id, Seal)>,
    /// Whether a scan misses the directory, which only [`Flaw::HidesTwin`] causes.
    pub is_hidden: bool,
}

#[derive(Clone, Default)]
pub struct Disk {
    pub directories: Vec<Directory>,
    /// The complete files of a fill.
    pub staged: Option<Directory>,
}

pub struct Backup {
    pub id: Id,
    pub volume: u64,
    pub repository: usize,
    pub content: Content,
    pub rows: Rows,
    /// Whether the repository records that the backup was given up.
    pub is_rejected: bool,
}

pub fn succession(volume: u64) -> Option<Succession> {
    Some(Succession {
        cluster: Id(1),
        revision: volume,
    })
}

fn predecessor(volume: u64, own: u64) -> Option<Predecessor> {
    (volume != own).then(|| Predecessor {
        volume: format!("pvc-{volume}"),
        succession: succession(volume),
    })
}

impl Directory {
    pub fn new(volume: u64, kind: CopyKind, id: Id) -> Self {
        Self {
            volume,
            kind,
            id,
            content: None,
            seal: Seal::default(),
            rows: 0,
            installed: None,
            closed: None,
            is_hidden: false,
        }
    }

    /// Returns the ID under which the node reports the directory for the volume `own`.
    pub fn reported_id(&self, own: u64) -> Id {
        if self.volume == own {
            self.id
        } else {
            Id(self.id.0 ^ (self.volume << 48))
        }
    }

    pub fn lineage(&self) -> &Lineage {
        &self.content.as_ref().unwrap().lineage
    }

    pub fn set_lineage(&mut self, lineage: Lineage, time: Timestamp) {
        self.content = Some(Content { lineage, time });
    }
}

impl World {
    /// Returns the directories that a node's scan finds for the claim's present volume.
    pub fn visible(&self, at: usize) -> impl Iterator<Item = &Directory> {
        let own = self.control.volume;
        let sees_later = self.flaw != Some(Flaw::IgnoresOtherVolumes);
        let is_later = move |volume| sees_later && self.control.status.is_later_volume(succession(volume));
        let directories = self.nodes[at].disk.directories.iter();
        directories.filter(move |copy| !copy.is_hidden && (copy.volume == own || is_later(copy.volume)))
    }

    pub fn directory(&self, at: usize, id: Id) -> Option<&Directory> {
        self.visible(at)
            .find(|copy| copy.reported_id(self.control.volume) == id)
    }

    pub fn volume(&self, at: usize) -> Option<&Directory> {
        self.directory(at, VOLUME_ID)
    }

    fn position(&self, at: usize, id: Id) -> Option<usize> {
        let found = self.directory(at, id)?;
        let mut directories = self.nodes[at].disk.directories.iter();
        directories.position(|copy| std::ptr::eq(copy, found))
    }

    pub fn directory_mut(&mut self, at: usize, id: Id) -> Option<&mut Directory> {
        let position = self.position(at, id)?;
        Some(&mut self.nodes[at].disk.directories[position])
    }

    pub fn remove(&mut self, at: usize, id: Id) -> Directory {
        let position = self.position(at, id).unwrap();
        self.nodes[at].disk.directories.remove(position)
    }

    pub fn set_aside(&mut self, at: usize, id: Id) {
        let new_id = self.new_id();
        let copy = self.directory_mut(at, id).unwrap();
        copy.kind = CopyKind::Aside;
        copy.id = new_id;
    }

    /// Returns a directory for the present volume, with an incarnation of its own.
    pub fn new_volume(&mut self, at: usize, lineage: Lineage, rows: Rows) -> Directory {
        let lineage = lineage.with_incarnation(self.new_id());
        self.incarnations.insert(lineage.incarnation, rows);
        let mut volume = Directory::new(self.control.volume, CopyKind::Volume, VOLUME_ID);
        volume.set_lineage(lineage, self.clock(at));
        volume.rows = rows;
        volume
    }

    pub fn scan(&self, at: usize) -> node::Disk {
        let own = self.control.volume;
        let node = &self.nodes[at];
        let held = |copy: &Directory| HeldCopy {
            kind: if copy.volume == own {
                copy.kind
            } else {
                CopyKind::Aside
            },
            id: copy.reported_id(own),
            content: copy.content.clone(),
            provenance: Provenance {
                predecessor: predecessor(copy.volume, own),
                ..Provenance::default()
            },
        };
        let is_sealed = |copy: &&Directory| {
            copy.volume == own
                && matches!(copy.kind, CopyKind::Incoming | CopyKind::Standby)
                && copy.content.is_some()
        };
        let staged = node.disk.staged.as_ref().filter(|staged| staged.volume == own);
        node::Disk {
            copies: self.visible(at).map(held).collect(),
            sealed: self
                .visible(at)
                .filter(is_sealed)
                .map(|copy| (copy.id, copy.seal))
                .collect(),
            installed: self.volume(at).and_then(|volume| volume.installed),
            closed: self.volume(at).and_then(|volume| volume.closed),
            staged: staged.and_then(|staged| Some(staged.installed?.id)),
            is_held: node.is_held(),
            unknown: Vec::new(),
            inspection: node.agent.inspection.clone(),
        }
    }

    /// Lists the repositories for the claim's present volume.
    pub fn list_backups(&self) -> Backups {
        let own = self.control.volume;
        let is_listed = |backup: &&Backup| {
            !self.is_repository_down[backup.repository]
                && (backup.volume == own || self.flaw != Some(Flaw::IgnoresOtherVolumes))
        };
        let held = |backup: &Backup| HeldCopy {
            kind: CopyKind::Backup,
            id: backup.id,
            content: Some(backup.content.clone()),
            provenance: Provenance {
                repository: Some(REPOSITORIES[backup.repository].into()),
                predecessor: predecessor(backup.volume, own),
                is_rejected: backup.is_rejected,
                is_superseded: false,
            },
        };
        let down = (0..REPOSITORIES.len()).filter(|index| self.is_repository_down[*index]);
        let unknown = down.map(|index| UnknownSource {
            kind: SourceKind::Repository,
            name: REPOSITORIES[index].into(),
            cause: String::new(),
        });
        Backups {
            found: self.backups.iter().filter(is_listed).map(held).collect(),
            unknown: unknown.collect(),
        }
    }
}
