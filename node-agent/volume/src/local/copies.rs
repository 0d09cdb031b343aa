//! The other copies of a volume, and the steps by which a volume arrives on a node and leaves it.
//!
//! ```text
//! <name>-incoming-<id>/, <name>-standby-<id>/ ── install ──► <name>/ ── set aside ──► <name>-aside-<id>/
//!                                                              installed       the handover or fill that created it
//!                                                              closed          no pod has used it since a move's final copy began
//! ```
//!
//! A copy has the layout of a volume, so the commands that list, export and delete volumes work on it. Each
//! step is one rename.
//!
//! `installed` and `closed` are symlinks to `1 ID EPOCH NANOSECONDS`, which a full disk can hold.

use std::{
    fs::{self, File},
    io::ErrorKind,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use skiff_protocol::volume::{Content, CopyKind, Id, Installed, Seal};
use skiff_sys::tree;

use super::{
    Info, Store, StoreError, Volume,
    files::sync_dir,
    staging,
    store::{DELETED, IMPORTED, check_name, retire},
};
use crate::fs::entries;

pub(super) const INSTALLED: &str = "installed";
const CLOSED: &str = "closed";
/// The prefix of the records `installed` and `closed`.
const VERSION: &str = "1 ";

/// Returns the name of the directory of a copy.
pub(super) fn copy_name(volume: &str, kind: CopyKind, id: Id) -> String {
    format!("{volume}-{}-{id}", kind.word())
}

/// A guard that keeps a volume or copy from being deleted or replaced.
#[derive(Debug)]
pub struct VolumePin {
    /// The pinned volume or copy.
    pub volume: Volume,
    _lock: File,
}

impl Volume {
    /// Returns the directory that holds the data directory and the records.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the volume that this is a copy of, if it is one.
    pub fn copy_of(&self) -> Option<(&str, CopyKind, Id)> {
        let (rest, id) = self.name.rsplit_once('-')?;
        let (volume, word) = rest.rsplit_once('-')?;
        let kind = [CopyKind::Incoming, CopyKind::Standby, CopyKind::Aside]
            .into_iter()
            .find(|kind| kind.word() == word)?;
        Some((volume, kind, id.parse().ok()?))
    }

    /// Returns the handover or fill that created the volume.
    pub fn installed(&self) -> Result<Option<Installed>, StoreError> {
        Ok(read_record(&self.dir.join(INSTALLED))?.map(|(id, seal)| Installed { id, seal }))
    }

    /// Records the result of [`Volume::installed`].
    pub fn set_installed(&self, installed: Installed) -> Result<(), StoreError> {
        write_record(&self.dir.join(INSTALLED), installed.id, installed.seal)?;
        sync_dir(&self.dir)
    }

    /// Returns the move for which the volume is closed, and the seal of its final copy.
    pub fn closed(&self) -> Result<Option<(Id, Seal)>, StoreError> {
        read_record(&self.dir.join(CLOSED))
    }

    /// Undoes [`Store::close`].
    pub fn reopen(&self) -> Result<(), StoreError> {
        tree::remove(self.dir.join(CLOSED)).map_err(StoreError::Remove)?;
        sync_dir(&self.dir)
    }

    /// Pins the volume, unless its deletion has just begun. [`Store::pin`] has no such gap.
    pub fn pin(&self) -> Result<VolumePin, StoreError> {
        let lock = File::open(&self.dir).and_then(|dir| dir.lock_shared().map(|()| dir));
        Ok(VolumePin {
            volume: self.clone(),
            _lock: lock.map_err(StoreError::io("lock", &self.dir))?,
        })
    }

    /// Fails if the volume is [`VolumePin`]. The caller holds the store's lock.
    pub(crate) fn check_unpinned(&self) -> Result<(), StoreError> {
        let dir = File::open(&self.dir).map_err(StoreError::io("open", &self.dir))?;
        match dir.try_lock() {
            Err(fs::TryLockError::WouldBlock) => Err(StoreError::Copying(self.name.clone())),
            // A filesystem without locks has no pins either.
            _ => Ok(()),
        }
    }

    /// Fails if replacing the files would disturb a copy or a move.
    pub(crate) fn check_replaceable(&self) -> Result<(), StoreError> {
        if self.is_updated() || self.closed()?.is_some() {
            return Err(StoreError::Copying(self.name.clone()));
        }
        self.check_unpinned()
    }

    /// Gives the directory a name that no PersistentVolume has. The caller holds the store's lock.
    pub(super) fn rename_aside(&self) -> Result<Self, StoreError> {
        self.rename(copy_name(self.volume_name(), CopyKind::Aside, Id(rand::random())))
    }

    pub(super) fn rename(&self, name: String) -> Result<Self, StoreError> {
        check_name(&name)?;
        self.forget_generation();
        let dir = self.dir.with_file_name(&name);
        fs::rename(&self.dir, &dir).map_err(StoreError::io("rename", &self.dir))?;
        sync_dir(&dir.with_file_name(""))?;
        Ok(Self { name, dir })
    }
}

impl Store {
    /// Pins a volume.
    pub fn pin(&self, name: &str) -> Result<VolumePin, StoreError> {
        let _lock = self.lock()?;
        self.find_assigned(name)?
            .ok_or_else(|| StoreError::Missing(name.into()))?
            .pin()
    }

    /// Pins a copy of a volume, which is created empty if it does not exist.
    pub fn pin_copy(&self, name: &str, kind: CopyKind, id: Id, info: &Info) -> Result<VolumePin, StoreError> {
        self.pin(&self.create(&copy_name(name, kind, id), info)?.name)
    }

    /// Returns the UIDs of the pods that hold a volume.
    pub fn holders(&self, name: &str) -> Result<Vec<String>, StoreError> {
        Ok(self.holds(name)?.iter().map(|hold| hold.pod_uid()).collect())
    }

    /// Records that no pod uses a volume. A pod that mounts it later removes the record.
    pub fn close(&self, volume: &Volume, id: Id, seal: Seal) -> Result<(), StoreError> {
        let lock = self.lock()?;
        self.check_unused(&volume.name)?;
        volume.advance()?;
        write_record(&volume.dir.join(CLOSED), id, seal)?;
        drop(lock);
        sync_dir(&volume.dir)
    }

    /// Prepares the directory of another volume of the same claim's name for [`Store::install_copy`].
    ///
    /// A reclaim policy that keeps the data stays in the description, so that the older PersistentVolume
    /// cannot delete it.
    pub fn reassign(&self, found: &Volume, info: &Info) -> Result<(), StoreError> {
        let _lock = self.lock()?;
        self.check_own(found)?;
        self.check_unused(&found.name)?;
        found.check_unpinned()?;
        let earlier = found.info()?;
        found.describe(&Info {
            owner: earlier.owner,
            binding: earlier.binding.filter(|binding| !binding.deletes()),
            // The directory stays in the inventory until it has the volume's name. The agent then updates
            // this.
            succession: earlier.succession,
            ..info.clone()
        })
    }

    /// Makes a complete copy the volume `name`, unless another directory has that name. The volume begins a
    /// new incarnation.
    pub fn install_copy(
        &self,
        copy: &Volume,
        name: &str,
        installed: Installed,
        content: Content,
    ) -> Result<Volume, StoreError> {
        let lineage = content.lineage.with_incarnation(Id(rand::random()));
        copy.set_content(Some(&Content { lineage, ..content }))?;
        copy.reopen()?;
        copy.set_installed(installed)?;
        if copy.name == name {
            return Ok(copy.clone());
        }
        let _lock = self.lock()?;
        if self.find(name)?.is_some() {
            return Err(StoreError::Exists(name.into()));
        }
        copy.rename(name.into())
    }

    /// Renames a volume that no pod uses to a name that no PersistentVolume has.
    pub fn set_aside(&self, volume: &Volume) -> Result<Volume, StoreError> {
        let _lock = self.lock()?;
        self.check_unused(&volume.name)?;
        volume.check_unpinned()?;
        volume.rename_aside()
    }

    /// Marks a copy, or a volume that is closed with `seal`, for [`Store::sweep`]. Leaves any other volume,
    /// and a copy that was set aside.
    pub fn discard(&self, volume: &Volume, seal: Option<Seal>) -> Result<(), StoreError> {
        let _lock = self.lock()?;
        self.check_unused(&volume.name)?;
        let is_expendable = match volume.copy_of() {
            Some((_, kind, _)) => kind != CopyKind::Aside,
            None => volume.closed()?.is_some_and(|(_, closed)| Some(closed) == seal),
        };
        if is_expendable {
            retire(volume)?;
        }
        sync_dir(&volume.dir.with_file_name(""))
    }

    /// Removes the files of a volume and its copies that were discarded. Unless the volume `is_filling`, also
    /// removes those of an abandoned fill.
    pub fn sweep(&self, name: &str, is_filling: bool) -> Result<(), StoreError> {
        for staging in self
            .dirs()?
            .iter()
            .map(|dir| dir.join(format!("{IMPORTED}{name}")))
        {
            // A fill or import locks the directory before it puts anything there. A directory that cannot be
            // opened, listed or locked stays, and only wastes space until the next sweep.
            if !is_filling
                && let Ok(lock) = File::open(&staging)
                && !entries(&staging).is_empty()
                && lock.try_lock().is_ok()
            {
                staging::remove(&staging)?;
            }
        }
        let prefix = format!("{DELETED}{name}");
        for path in self.dirs()?.iter().flat_map(|dir| entries(dir)) {
            if path
                .file_name()
                .is_some_and(|found| found.to_string_lossy().starts_with(&prefix))
            {
                tree::remove(&path).map_err(StoreError::Remove)?;
            }
        }
        Ok(())
    }
}

/// Writes a record as the target of a symlink. That needs no data block, so a volume can leave a full disk,
/// or fail over to one.
fn write_record(path: &Path, id: Id, seal: Seal) -> Result<(), StoreError> {
    tree::remove(path).map_err(StoreError::Remove)?;
    let record = format!("{VERSION}{id} {} {}", seal.epoch, seal.time.as_nanosecond());
    symlink(record, path).map_err(StoreError::io("create", path))
}

fn read_record(path: &Path) -> Result<Option<(Id, Seal)>, StoreError> {
    let parse = |record: PathBuf| {
        let mut fields = record.to_str()?.strip_prefix(VERSION)?.split(' ');
        let id = fields.next()?.parse().ok()?;
        let epoch = fields.next()?.parse().ok()?;
        let time = Timestamp::from_nanosecond(fields.next()?.parse().ok()?).ok()?;
        Some((id, Seal { epoch, time }))
    };
    match fs::read_link(path).and_then(|record| parse(record).ok_or(ErrorKind::InvalidData.into())) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        record => record.map(Some).map_err(StoreError::io("read", path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        holds::VolumeUse,
        local::tests::{NAME, filled},
    };

    fn seal() -> Seal {
        Seal {
            epoch: 3,
            time: "2026-01-02T03:04:05.123456789Z".parse().unwrap(),
        }
    }

    #[test]
    fn a_volume_is_discarded_only_while_it_is_closed_with_that_seal() {
        let (_dir, store, volume) = filled();
        let survives = |seal| {
            store
                .discard(&volume, seal)
                .and_then(|()| store.sweep(NAME, false))
                .unwrap();
            volume.path().join("file").exists()
        };
        assert!(survives(None) && survives(Some(seal())));
        store.close(&volume, Id(7), seal()).unwrap();
        assert_eq!(volume.closed().unwrap(), Some((Id(7), seal())));
        assert!(survives(None) && survives(Some(Seal::default())));
        assert!(matches!(
            store.import(NAME, &[0; 1024][..], true),
            Err(StoreError::Copying(_))
        ));
        volume.reopen().unwrap();
        assert!(survives(Some(seal())));
        store.close(&volume, Id(7), seal()).unwrap();
        assert!(!survives(Some(seal())));
        assert!(entries(&store.current_dir().unwrap()).is_empty());
    }

    #[test]
    fn a_held_or_pinned_volume_stays_in_place() {
        let (_dir, store, volume) = filled();
        let pinned = store.pin(NAME).unwrap();
        assert!(matches!(store.delete(&volume), Err(StoreError::Copying(_))));
        assert!(matches!(
            store.import(NAME, &[0; 1024][..], true),
            Err(StoreError::Copying(_))
        ));
        drop(pinned);
        VolumeUse::new(&store.run_dir.join("pods/p"), NAME)
            .take()
            .unwrap();
        assert_eq!(store.holders(NAME).unwrap(), ["p"]);
        assert!(matches!(
            store.close(&volume, Id(1), seal()),
            Err(StoreError::InUse(_))
        ));
        assert!(matches!(store.set_aside(&volume), Err(StoreError::InUse(_))));
    }

    #[test]
    fn a_copy_replaces_no_volume_and_one_set_aside_is_never_discarded() {
        let (_dir, store, volume) = filled();
        let installed = Installed {
            id: Id(2),
            seal: seal(),
        };
        let content = volume
            .held(crate::local::Role::Owner, 0)
            .unwrap()
            .content
            .unwrap();
        let copy = store
            .pin_copy(NAME, CopyKind::Standby, Id(1), &Info::default())
            .unwrap()
            .volume;
        assert!(matches!(
            store.install_copy(&copy, NAME, installed, content.clone()),
            Err(StoreError::Exists(_))
        ));
        let aside = store.set_aside(&volume).unwrap();
        store
            .install_copy(&copy, NAME, installed, content.clone())
            .unwrap();
        assert_eq!(volume.installed().unwrap(), Some(installed));
        assert_eq!(store.list().unwrap().len(), 2);
        let lineage = volume.lineage().unwrap().unwrap();
        assert!(lineage.covers(&content.lineage) && lineage.incarnation != content.lineage.incarnation);
        store
            .discard(&aside, None)
            .and_then(|()| store.sweep(NAME, false))
            .unwrap();
        assert_eq!(fs::read_to_string(aside.path().join("file")).unwrap(), "old");
    }
}
