//! Stores a volume's [`Lineage`] beside its files, as one symlink `timeline-<n>` for each timeline.
//!
//! A symlink needs no data block, so a volume on a full disk can still be used and moved. A new generation
//! changes one symlink, in one rename. A directory without any is from an earlier release, and gets a lineage
//! that follows from its other records.
//!
//! The target of each symlink is `1 ID COUNT INCARNATION SECONDS`, in hexadecimal.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_mirror::Replica;
use skiff_protocol::volume::{Content, Generation, HeldCopy, Id, Lineage, MAX_TIMELINES, Seal, VOLUME_ID};
use skiff_support::absence::is_absent;

use super::{CopyKind, Store, StoreError, Volume, files::sync_dir};
use crate::earlier_releases;

const PREFIX: &str = "timeline-";
const UNFINISHED: &str = ".timeline";
const VERSION: &str = "1 ";

/// The generation that this process has recorded last, by directory. The process may raise the count only of
/// a generation that it recorded itself.
static WRITTEN: LazyLock<Mutex<HashMap<PathBuf, Generation>>> = LazyLock::new(Mutex::default);

/// The label of a complete replica: an incoming or standby copy, or a checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Label {
    /// The epoch of the owner that made the copy, and the time of its data.
    #[serde(flatten)]
    pub seal: Seal,
    /// The lineage of the replica's data; `None` if release 0.3.0 wrote the label.
    pub lineage: Option<Lineage>,
}

impl Label {
    /// Parses the label of a replica. A replica with any other label counts as incomplete.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

struct Record {
    generation: Generation,
    incarnation: Id,
    time: Timestamp,
}

/// Whether a node has the current content of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node's directory is the one that pods write to.
    Owner,
    /// The node's directory is left over from an earlier time.
    Other,
}

impl Volume {
    /// Returns the label of an incoming or standby copy. One whose state is corrupt can never be used. It
    /// counts as incomplete, so that it can be discarded.
    ///
    /// # Errors
    /// Fails if the state cannot be read, or is of a newer format. The copy may then be complete.
    pub fn label(&self) -> Result<Option<Label>, StoreError> {
        match Replica::label_of(&self.dir) {
            Ok(label) => Ok(label.as_deref().and_then(Label::parse)),
            Err(skiff_mirror::Error::Io { source, .. })
                if matches!(
                    source.kind(),
                    io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(StoreError::Replica(error)),
        }
    }

    /// Describes the directory for a report. `role` and the placement's `epoch` matter only for a directory
    /// of an earlier release.
    pub fn held(&self, role: Role, epoch: u64) -> Result<HeldCopy, StoreError> {
        let label_content = |Label { seal, lineage }| Content {
            lineage: lineage.unwrap_or_else(|| earlier_releases::lineage_of_copy(seal, epoch)),
            time: seal.time,
        };
        let (kind, id, content) = match self.copy_of() {
            None => (CopyKind::Volume, VOLUME_ID, self.content(role)?),
            Some((_, CopyKind::Aside, id)) => (CopyKind::Aside, id, self.content(Role::Other)?),
            Some((_, kind, id)) => (kind, id, self.label()?.map(label_content)),
        };
        Ok(HeldCopy {
            kind,
            id,
            content,
            provenance: Default::default(),
        })
    }

    /// Returns the lineage of the owner's volume; `None` if its files are gone.
    pub fn lineage(&self) -> Result<Option<Lineage>, StoreError> {
        Ok(self.content(Role::Owner)?.map(|content| content.lineage))
    }

    fn content(&self, role: Role) -> Result<Option<Content>, StoreError> {
        match fs::metadata(self.path()) {
            Ok(found) if found.is_dir() => {}
            Err(error) if !is_absent(&error) => return Err(StoreError::io("inspect", &self.path())(error)),
            _ => return Ok(None),
        }
        if let Some(content) = read(&self.dir).map_err(StoreError::io("read the lineage of", &self.dir))? {
            return Ok(Some(content));
        }
        earlier_releases::content_of_directory(self, role).map(Some)
    }

    /// Records the lineage of a directory that is about to become a volume, or to be set aside. `None`
    /// removes it.
    pub fn set_content(&self, content: Option<&Content>) -> Result<(), StoreError> {
        write(&self.dir, content).map_err(StoreError::io("record the lineage of", &self.dir))?;
        sync_dir(&self.dir)
    }

    /// Returns whether this release has recorded a lineage for the directory.
    pub(crate) fn has_lineage(&self) -> Result<bool, StoreError> {
        let content = read(&self.dir).map_err(StoreError::io("read the lineage of", &self.dir))?;
        Ok(content.is_some())
    }

    /// Begins a new generation, because the files may change from now on. The caller holds the store's lock.
    pub(crate) fn advance(&self) -> Result<(), StoreError> {
        self.update(|lineage, written, id| ((), lineage.next(written, id)))
    }

    fn update<T>(
        &self,
        change: impl FnOnce(Lineage, Option<Generation>, Id) -> (T, Lineage),
    ) -> Result<T, StoreError> {
        let mut lineage = self
            .lineage()?
            .ok_or_else(|| StoreError::Missing(self.name.clone()))?;
        if !self.has_lineage()? {
            lineage.incarnation = Id(rand::random());
        }
        // If the write fails, it may still have taken effect. The next generation then begins a new timeline.
        let written = WRITTEN.lock().remove(&self.dir);
        let (result, lineage) = change(lineage, written, Id(rand::random()));
        let head = lineage.head();
        self.set_content(Some(&Content {
            lineage,
            time: Timestamp::now(),
        }))?;
        WRITTEN.lock().insert(self.dir.clone(), head);
        Ok(result)
    }

    /// Forgets the generation that this process has recorded for a directory that is being renamed.
    pub(crate) fn forget_generation(&self) {
        WRITTEN.lock().remove(&self.dir);
    }
}

impl Store {
    /// Returns the lineage for a copy that was just taken of a volume. The volume's own lineage advances past
    /// it.
    ///
    /// # Errors
    /// Fails if a move has closed the volume meanwhile. The lineage then belongs to the final copy.
    pub fn fork(&self, volume: &Volume) -> Result<Lineage, StoreError> {
        let _lock = self.lock()?;
        if volume.closed()?.is_some() {
            return Err(StoreError::Copying(volume.name.clone()));
        }
        volume.update(Lineage::fork)
    }
}

/// Records a lineage that continues nothing, in the directory of a new volume.
pub(super) fn begin(dir: &Path) -> io::Result<()> {
    let lineage = Lineage::new(Id(rand::random()));
    let time = Timestamp::now();
    write(dir, Some(&Content { lineage, time }))
}

fn records(dir: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let number = entry
            .file_name()
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.parse().ok());
        if let Some(number) = number {
            found.insert(number, entry.path());
        }
    }
    Ok(found)
}

fn read_record(path: &Path) -> io::Result<Record> {
    let parse = |record: PathBuf| {
        let mut fields = record.to_str()?.strip_prefix(VERSION)?.split(' ');
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        Some(Record {
            generation: Generation(Id(number()?), number()?),
            incarnation: Id(number()?),
            time: Timestamp::from_second(number()?.try_into().ok()?).ok()?,
        })
    };
    parse(fs::read_link(path)?).ok_or(io::ErrorKind::InvalidData.into())
}

fn read(dir: &Path) -> io::Result<Option<Content>> {
    let mut latest = Vec::new();
    let mut oldest = None;
    for (number, path) in records(dir)?.into_iter().rev().take(MAX_TIMELINES) {
        if oldest.is_some_and(|next| next != number + 1) {
            break;
        }
        match read_record(&path) {
            // A new timeline has just displaced the oldest.
            Err(error) if error.kind() == io::ErrorKind::NotFound && oldest.is_some() => break,
            record => latest.push(record?),
        }
        oldest = Some(number);
    }
    let (Some(head), Some(forgotten)) = (latest.first(), oldest) else {
        return Ok(None);
    };
    let timelines = latest.iter().rev().map(|record| record.generation).collect();
    let lineage = Lineage::from_parts(head.incarnation, forgotten, timelines).map_err(io::Error::other)?;
    Ok(Some(Content {
        lineage,
        time: head.time,
    }))
}

/// Records or removes the lineage of a directory. Writes the oldest timeline first, so that an interrupted
/// write claims no more than the whole.
pub(super) fn write(dir: &Path, content: Option<&Content>) -> io::Result<()> {
    let mut stale = records(dir)?;
    let unfinished = dir.join(UNFINISHED);
    if let Some(Content { lineage, time }) = content {
        for (number, generation) in lineage.timelines() {
            // A record that cannot be read is written again, from the lineage that the caller holds.
            let known = stale.remove(&number).and_then(|path| read_record(&path).ok());
            if generation != lineage.head() && known.is_some_and(|known| known.generation == generation) {
                continue;
            }
            // In hexadecimal, the record fits the 59 bytes that ext4 keeps in an inode.
            let Generation(id, count) = generation;
            let seconds = time.as_second().max(0);
            skiff_sys::tree::remove(&unfinished)?;
            symlink(
                format!("{VERSION}{id} {count:x} {} {seconds:x}", lineage.incarnation),
                &unfinished,
            )?;
            fs::rename(&unfinished, dir.join(format!("{PREFIX}{number}")))?;
        }
    }
    stale.into_values().rev().try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        holds::VolumeUse,
        local::tests::{NAME, filled},
    };

    fn lineage(volume: &Volume) -> Lineage {
        volume.lineage().unwrap().unwrap()
    }

    fn export(store: &Store, volume: &Volume) -> Vec<u8> {
        let mut archive = Vec::new();
        store.export(volume, &mut archive).unwrap();
        archive
    }

    #[test]
    fn a_history_of_any_length_is_read_as_it_was_written_and_needs_no_data_block() {
        let (_dir, store, volume) = filled();
        let first = store.fork(&volume).unwrap();
        for restarts in 1..MAX_TIMELINES as u64 + 3 {
            let before = lineage(&volume);
            volume.forget_generation();
            let copy = store.fork(&volume).unwrap();
            assert!(
                lineage(&volume).covers(&copy) && copy.covers(&before) && !copy.covers(&lineage(&volume))
            );
            assert_eq!(copy.depth().0, first.depth().0 + restarts);
        }
        assert!(lineage(&volume).is_far_ahead_of(&first));
        assert_eq!(records(volume.dir()).unwrap().len(), MAX_TIMELINES);
        volume
            .set_content(Some(&Content {
                lineage: Lineage::for_old_volume(),
                time: Timestamp::now(),
            }))
            .unwrap();
        let links = Vec::from_iter(
            records(volume.dir())
                .unwrap()
                .into_values()
                .map(|path| fs::read_link(path).unwrap()),
        );
        assert!(
            matches!(&links[..], [link] if link.as_os_str().len() < 60),
            "{links:?}"
        );
    }

    #[test]
    fn a_volume_of_an_earlier_release_continues_its_copies_only_on_its_owner() {
        let (_dir, store, volume) = filled();
        volume.set_content(None).unwrap();
        let old_backup = Lineage::for_old_copy(Timestamp::now());
        assert!(
            !volume
                .held(Role::Other, 0)
                .unwrap()
                .content
                .unwrap()
                .lineage
                .covers(&old_backup)
        );
        assert!(lineage(&volume).covers(&old_backup) && !volume.has_lineage().unwrap());
        assert!(store.fork(&volume).unwrap().covers(&old_backup));
    }

    #[test]
    fn an_import_continues_its_export_and_no_later_write() {
        let (_dir, store, volume) = filled();
        let earlier = store.fork(&volume).unwrap();
        let archive = export(&store, &volume);
        let exported = lineage(&volume);
        let hold = VolumeUse::new(&store.run_dir.join("pods/p"), NAME);
        hold.take().unwrap();
        store.export_in_place(&volume);
        let later = lineage(&volume);
        fs::remove_dir(hold.path()).unwrap();

        store.import(NAME, &archive[..], true).unwrap();
        assert!(
            lineage(&volume).covers(&later),
            "--replace discards the files on purpose"
        );
        for lost in [volume.path(), volume.dir.clone()] {
            skiff_sys::tree::remove(lost).unwrap();
            let imported = lineage(&store.import(NAME, &archive[..], true).unwrap());
            assert!(imported.covers(&exported) && imported.covers(&earlier) && !imported.covers(&later));
        }
        assert!(!lineage(&store.import("pvc-other", &archive[..], false).unwrap()).covers(&earlier));
    }

    #[test]
    fn files_that_cannot_be_inspected_do_not_count_as_gone() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume {
            name: "pv".into(),
            dir: dir.path().into(),
        };
        assert!(volume.lineage().unwrap().is_none());
        symlink(volume.path(), volume.path()).unwrap();
        assert!(volume.lineage().is_err());
    }

    #[test]
    fn a_copy_is_incomplete_if_its_state_is_corrupt_but_not_if_that_cannot_be_read() {
        let (_dir, store, _) = filled();
        let pinned = store
            .pin_copy(NAME, CopyKind::Standby, Id(1), &Default::default())
            .unwrap();
        let copy = &pinned.volume;
        let state = copy.dir().join("mirror/state.json");
        fs::create_dir_all(state.parent().unwrap()).unwrap();
        for corrupt in ["", "{", "corrupt"] {
            fs::write(&state, corrupt).unwrap();
            assert!(copy.held(Role::Other, 0).unwrap().content.is_none());
        }
        fs::remove_file(&state).unwrap();
        symlink(&state, &state).unwrap();
        assert!(matches!(copy.held(Role::Other, 0), Err(StoreError::Replica(_))));
    }
}
