//! Builds a volume beside the one that it may replace.
//!
//! ```text
//! .imported-<name>/data/ ── seal ──► .imported-<name>/, laid out as a volume ── install ──► <name>/
//! ```
//!
//! The record `installed` marks the files as complete. It is written last, and removed before any other
//! change.

use std::{
    fs::{self, File},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use skiff_protocol::volume::{Content, Id, Installed};
use skiff_sys::tree;

use super::{
    Info, Store, StoreError, Volume,
    copies::INSTALLED,
    files::{sync_dir, write},
    lineage,
    store::{DATA, IMPORTED, INFO, check_name, may_exist},
};
use crate::fs::list;

/// The private directory in which a new volume is filled. The deletion of the volume removes it too.
#[derive(Debug)]
pub struct Staging {
    /// The staging directory. The volume's files belong in its subdirectory `data`.
    pub dir: PathBuf,
    pub(super) lock: File,
}

impl Staging {
    /// Creates and locks the staging directory of the volume `name` in the volume directory `parent`.
    pub(super) fn open(parent: &Path, name: &str) -> Result<Self, StoreError> {
        let dir = parent.join(format!("{IMPORTED}{name}"));
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        let lock = created
            .and_then(|()| File::open(&dir))
            .map_err(StoreError::io("create", &dir))?;
        lock.try_lock().map_err(|_| StoreError::Importing(name.into()))?;
        unseal(&dir)?;
        Ok(Self { dir, lock })
    }

    /// Removes the staging directory of the volume `name` in `parent` if it is empty and not in use.
    pub(super) fn remove_if_idle(parent: &Path, name: &str) {
        let dir = parent.join(format!("{IMPORTED}{name}"));
        if let Ok(lock) = File::open(&dir)
            && lock.try_lock().is_ok()
        {
            // A directory with files is left to `Store::sweep`.
            let _ = fs::remove_dir(&dir);
        }
    }

    /// Returns the directory for the volume's files.
    pub fn data(&self) -> PathBuf {
        self.dir.join(DATA)
    }

    /// Removes all that an earlier attempt has left.
    pub fn clear(&self) -> Result<(), StoreError> {
        list(&self.dir)
            .map_err(StoreError::Remove)?
            .iter()
            .try_for_each(tree::remove)
            .map_err(StoreError::Remove)
    }

    /// Removes the staging directory.
    pub fn remove(self) -> Result<(), StoreError> {
        remove(&self.dir)
    }
}

fn unseal(dir: &Path) -> Result<(), StoreError> {
    if may_exist(&dir.join(INSTALLED)) {
        tree::remove(dir.join(INSTALLED)).map_err(StoreError::Remove)?;
        sync_dir(dir)?;
    }
    Ok(())
}

/// Removes a staging directory, so that no part of it passes for the whole.
pub(super) fn remove(dir: &Path) -> Result<(), StoreError> {
    unseal(dir)?;
    tree::remove(dir).map_err(StoreError::Remove)
}

impl Store {
    /// Returns the directory in which to fill the volume `name`, with whatever an earlier attempt has left
    /// there.
    pub fn stage(&self, name: &str) -> Result<Staging, StoreError> {
        check_name(name)?;
        let parent = self.current_dir()?;
        self.check_available(&parent)?;
        self.check_not_copied(&parent)?;
        Staging::open(&parent, name)
    }

    /// Syncs staged files, and marks them as complete. Without `content`, the files continue no other copy.
    pub fn seal_staged(
        &self,
        staging: &Staging,
        info: &Info,
        installed: Installed,
        content: Option<Content>,
    ) -> Result<(), StoreError> {
        let dir = &staging.dir;
        for entry in list(dir)
            .map_err(StoreError::Remove)?
            .iter()
            .filter(|entry| **entry != staging.data())
        {
            tree::remove(entry).map_err(StoreError::Remove)?;
        }
        let recorded = match content {
            Some(Content { lineage, time }) => {
                let lineage = lineage.with_incarnation(Id(rand::random()));
                lineage::write(dir, Some(&Content { lineage, time }))
            }
            None => lineage::begin(dir),
        };
        recorded.map_err(StoreError::io("record the lineage of", dir))?;
        let info = Info {
            owner: Some(self.signature()?),
            ..info.clone()
        };
        write(&dir.join(INFO), &info)?;
        rustix::fs::syncfs(&staging.lock).map_err(|errno| StoreError::io("sync", dir)(errno.into()))?;
        let name = String::new();
        Volume {
            name,
            dir: dir.clone(),
        }
        .set_installed(installed)
    }

    /// Returns the complete staged files of the volume `name`, and the ID of their fill.
    pub(super) fn staged(&self, name: &str) -> Result<Option<(Id, Volume)>, StoreError> {
        let staged = Volume {
            name: name.into(),
            dir: self.current_dir()?.join(format!("{IMPORTED}{name}")),
        };
        let Some(installed) = staged.installed()? else {
            return Ok(None);
        };
        // Release 0.4.0 wrote the record before it synced the files, and wrote no description.
        let info = staged.dir.join(INFO);
        let is_complete = info.try_exists().map_err(StoreError::io("inspect", &info))?;
        Ok(is_complete.then_some((installed.id, staged)))
    }

    /// Makes the complete staged files the volume `name`. Returns the volume that it has set aside for them.
    ///
    /// # Errors
    /// Fails with [`StoreError::InUse`] while a pod holds that volume, or the job has not let go of the
    /// files.
    pub fn install_staged(&self, name: &str) -> Result<Option<Volume>, StoreError> {
        let _lock = self.lock()?;
        let missing = || StoreError::Missing(name.into());
        let (_, staged) = self.staged(name)?.ok_or_else(missing)?;
        let staging_lock = File::open(&staged.dir).map_err(StoreError::io("open", &staged.dir))?;
        staging_lock
            .try_lock()
            .map_err(|_| StoreError::InUse(name.into()))?;
        staged.installed()?.ok_or_else(missing)?;
        let aside = match self.find_assigned(name)? {
            Some(volume) => {
                self.check_unused(name)?;
                volume.check_unpinned()?;
                Some(volume.rename_aside()?)
            }
            None => None,
        };
        if let Err(error) = staged.rename(name.into()) {
            // The volume gets its name back, unless only the sync has failed. If that cannot be told, the
            // volume stays aside, where it is kept.
            if let Some(aside) = aside
                && staged.dir.exists()
            {
                aside.rename(name.into())?;
            }
            return Err(error);
        }
        // The first volume also creates the default directory.
        sync_dir(&self.data_dir)?;
        Ok(aside)
    }
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::Seal;

    use super::*;
    use crate::{
        holds::VolumeUse,
        local::tests::{NAME, filled},
    };

    #[test]
    fn a_volume_stays_in_place_until_its_replacement_is_complete_and_no_pod_holds_it() {
        let (_dir, store, volume) = filled();
        let read = |volume: &Volume| fs::read_to_string(volume.path().join("file")).unwrap();
        let build = || {
            let staging = store.stage(NAME).unwrap();
            assert!(matches!(store.install_staged(NAME), Err(StoreError::Missing(_))));
            fs::create_dir_all(staging.data()).unwrap();
            fs::write(staging.data().join("file"), "new").unwrap();
            let installed = Installed {
                id: Id(7),
                seal: Seal::default(),
            };
            store
                .seal_staged(&staging, &Info::default(), installed, None)
                .unwrap();
        };
        build();
        build();
        store.sweep(NAME, false).unwrap();
        assert!(store.staged(NAME).unwrap().is_none());
        build();
        let hold = VolumeUse::new(&store.run_dir.join("pods/p"), NAME);
        hold.take().unwrap();
        assert!(matches!(store.install_staged(NAME), Err(StoreError::InUse(_))));
        assert_eq!(read(&volume), "old");
        fs::remove_dir(hold.path()).unwrap();
        let aside = store.install_staged(NAME).unwrap().unwrap();
        assert_eq!((read(&aside), read(&volume)), ("old".into(), "new".into()));
        assert_eq!(volume.installed().unwrap().unwrap().id, Id(7));
    }
}
