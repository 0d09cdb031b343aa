//! Deletes a node's data for `skiff down --purge`, except the volumes that must stay.

use std::path::Path;

use skiff_support::{absence::is_absent, temporary};
use skiff_sys::tree;

use super::{
    Owner, Store, StoreError, Volume, dirs, owner,
    store::{DELETED, TEMPORARY, remove_temporary, retire},
};
use crate::fs::list;

impl Store {
    /// Returns the directory of redirected host paths, if it holds files.
    pub fn redirected_files(&self) -> Option<std::path::PathBuf> {
        skiff_host_paths::HostPaths::new(&self.data_dir).redirected_files()
    }

    /// Deletes the volumes with these names and everything else in the agent's data directory. Volumes that
    /// remain keep the files by which a later node finds and owns them. The process must be in the agent's
    /// user namespace, and all pods must have stopped. With `keeps_host_paths`, the
    /// [redirected files](Self::redirected_files) stay too.
    ///
    /// # Errors
    /// Returns the first failure, such as a named volume that is not this node's. Running the purge again
    /// continues it.
    /// A mount or files at a CSI staging or publish path stop the purge before it deletes anything, even with
    /// `--yes`, because they may be a driver's data.
    pub fn purge(&self, names: &[String], keeps_host_paths: bool) -> Result<(), StoreError> {
        if let Some(path) = skiff_csi::offline::remains(&self.data_dir).pop() {
            return Err(StoreError::CsiRemains(path));
        }
        // A name must not stand for a second directory, whose policy may differ.
        if self.may_have_volumes() {
            self.separate_twins(None)?;
        }
        let (doomed, others): (Vec<_>, Vec<_>) = self
            .list()?
            .into_iter()
            .partition(|volume| names.contains(&volume.name));
        for volume in &doomed {
            self.check_own(volume)?;
            self.check_unused(&volume.name)?;
            retire(volume)?;
        }
        let redirected = if keeps_host_paths {
            self.redirected_files()
        } else {
            None
        };
        let default = self.default_dir()?;
        let mut is_in_use = redirected.is_some();
        for dir in self.dirs()? {
            self.remove_temporary(&dir)?;
            let left = Volume::all_in(&dir)?;
            for volume in &left {
                temporary::sweep(&volume.dir);
            }
            // A volume whose owner cannot be read may be this node's.
            let is_foreign = |volume: &Volume| matches!(self.owner(volume), Ok(Owner::OtherNode));
            if left.iter().all(is_foreign) {
                self.release_dir(&dir, left.is_empty())?;
            } else {
                is_in_use = true;
            }
        }
        // A directory without a description may still hold data. The removal of a mount point fails with
        // another error than "not empty", whatever it holds.
        if let Err(error) = std::fs::remove_dir(&default)
            && !is_absent(&error)
            && !list(&default).map_err(StoreError::List)?.is_empty()
        {
            is_in_use = true;
        }
        let needed = [owner::FILE, dirs::RECORD].map(|name| self.data_dir.join(name));
        // A data directory that is a symlink is not emptied, because its target may hold other files.
        let is_link = self.data_dir.is_symlink();
        let paths = if is_link {
            Vec::new()
        } else {
            list(&self.data_dir).map_err(StoreError::List)?
        };
        for path in paths {
            let is_needed = needed.contains(&path)
                || redirected.as_ref() == Some(&path)
                || path.file_name() == default.file_name();
            if !(is_in_use && is_needed) {
                tree::remove(&path).map_err(StoreError::Remove)?;
            }
        }
        if !is_in_use {
            return tree::remove(&self.data_dir).map_err(StoreError::Remove);
        }
        // The ID and the descriptions are written last, when a full disk has room again. The ID also marks
        // the directory as skiff's.
        self.id()?;
        for volume in others {
            // A description that cannot be read is not overwritten.
            if let (Ok(Owner::ThisNode), Ok(mut info)) = (self.owner(&volume), volume.info()) {
                info.is_left_over = true;
                volume.describe(&info)?;
            }
        }
        Ok(())
    }

    /// Removes the remains of interrupted operations. In a directory where another node may be creating a
    /// volume, removes only those of deletions.
    fn remove_temporary(&self, dir: &Path) -> Result<(), StoreError> {
        let is_exclusive = self.is_private(dir)? || self.has_marked(dir)?;
        let prefixes = if is_exclusive { &TEMPORARY[..] } else { &[DELETED] };
        remove_temporary(dir, prefixes)
    }
}
