//! The provisioned volumes of a node on disk, shared by the agent and the command line.
//!
//! ```text
//! <volume directory>/<name>/             mode 0700, which keeps other users of the host out
//!                           volume.json  the claim, the size, the reclaim policy and the owner
//!                           data/        the files that pods see
//!                           timeline-*   their history
//! ```
//!
//! A volume is built as `.new-<name>` and renamed to `.deleted-<name>` before its files are removed, so it
//! exists wholly or not at all. Paths are made from the name alone, never from a PersistentVolume's `spec`.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_pod_spec::NodeDirs;
use skiff_protocol::volume::Succession;
use skiff_support::absence::is_absent;
use skiff_sys::tree;

use super::{
    Owner, StoreError,
    fence::{Binding, BindingCheck},
    files::{make_dir, read, sync_dir, write},
    lineage, staging,
};
use crate::{fs::list, holds::VolumeUse, usage::Usage};

pub(crate) const INFO: &str = "volume.json";
pub(crate) const DATA: &str = "data";
const NEW: &str = ".new-";
pub(crate) const DELETED: &str = ".deleted-";
pub(crate) const IMPORTED: &str = ".imported-";
/// The prefixes of directories that an interrupted operation leaves behind.
pub(crate) const TEMPORARY: [&str; 3] = [NEW, DELETED, IMPORTED];

/// The volumes of a node. All methods block.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) data_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
}

/// A copy of a PersistentVolume's facts, for use without a control plane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Info {
    /// `namespace/name` of the latest claim; empty if unknown.
    pub claim: String,
    /// The capacity as a quantity; empty if unknown.
    pub capacity: String,
    /// The [`Store::signature`] of the volume's node. Release 0.2.0 wrote none of the fields from here on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) binding: Option<Binding>,
    /// Whether a purge kept the volume, and no cluster has assigned it to this node since.
    #[serde(default, rename = "leftOver", skip_serializing_if = "std::ops::Not::not")]
    pub is_left_over: bool,
    /// The volume's place among those that have had its claim's name. Releases up to 0.4.0 wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succession: Option<Succession>,
    /// The UID of the namespace of the latest claim. Releases up to 0.5.0 wrote none.
    #[serde(default, rename = "namespaceUid", skip_serializing_if = "Option::is_none")]
    pub namespace_uid: Option<String>,
}

impl Info {
    /// Returns the latest reclaim policy that the agent has seen.
    pub fn policy(&self) -> Option<&str> {
        self.binding.as_ref().map(|binding| binding.policy.as_str())
    }
}

/// A volume on disk.
#[derive(Clone, Debug)]
pub struct Volume {
    /// The name of its PersistentVolume.
    pub name: String,
    pub(crate) dir: PathBuf,
}

impl Volume {
    /// Lists the volumes in one directory, regardless of their owner. A missing directory has none. An entry
    /// that cannot be inspected is listed, and [`Volume::info`] then returns the error.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn all_in(dir: &Path) -> Result<Vec<Self>, StoreError> {
        let volume = |dir: PathBuf| {
            let name = dir.file_name()?.to_str()?.to_owned();
            let is_volume = check_name(&name).is_ok() && !dir.is_symlink() && may_exist(&dir.join(INFO));
            is_volume.then_some(Self { name, dir })
        };
        let paths = list(dir).map_err(StoreError::List)?;
        Ok(paths.into_iter().filter_map(volume).collect())
    }

    /// Returns whether two paths lead to one directory, as through a symlink or a bind mount. Paths that
    /// cannot be inspected count as two directories, so that neither is overlooked.
    fn is_same_directory(&self, other: &Self) -> bool {
        let inode = |volume: &Self| fs::metadata(&volume.dir).map(|found| (found.dev(), found.ino()));
        self.name == other.name && matches!((inode(self), inode(other)), (Ok(one), Ok(other)) if one == other)
    }

    /// Returns the directory that pods see.
    pub fn path(&self) -> PathBuf {
        self.dir.join(DATA)
    }

    /// Reads the volume's description.
    ///
    /// # Errors
    /// If the file is corrupt or newer.
    pub fn info(&self) -> Result<Info, StoreError> {
        read(&self.dir.join(INFO))?.ok_or_else(|| StoreError::Missing(self.name.clone()))
    }

    /// Replaces the description if it differs.
    pub(crate) fn describe(&self, info: &Info) -> Result<(), StoreError> {
        if self.info()? == *info {
            return Ok(());
        }
        write(&self.dir.join(INFO), info)
    }

    /// Adds up the files, counting hard links once.
    ///
    /// # Errors
    /// If the volume cannot be opened. Unreadable files inside it are left out.
    pub fn usage(&self) -> Result<Usage, StoreError> {
        Usage::measure_tree(&self.path()).map_err(StoreError::io("measure", &self.path()))
    }
}

impl Store {
    /// Names the store of a node, without touching it.
    pub fn new(dirs: &NodeDirs) -> Self {
        Self {
            data_dir: dirs.data.clone(),
            run_dir: dirs.run.clone(),
        }
    }

    /// Excludes other threads and processes from creating, deleting, replacing and holding volumes, until the
    /// result is dropped.
    pub(crate) fn lock(&self) -> Result<File, StoreError> {
        let locked = File::open(&self.data_dir).and_then(|dir| dir.lock().map(|()| dir));
        locked.map_err(StoreError::io("lock", &self.data_dir))
    }

    pub(crate) fn holds(&self, name: &str) -> Result<Vec<VolumeUse>, StoreError> {
        VolumeUse::all(&self.run_dir, name)
            .map_err(StoreError::io("find the users of a volume in", &self.run_dir))
    }

    /// Returns whether a pod on this node uses the volume. A volume whose holds cannot be read counts as
    /// used.
    pub fn is_in_use(&self, name: &str) -> bool {
        self.check_unused(name).is_err()
    }

    pub(crate) fn check_unused(&self, name: &str) -> Result<(), StoreError> {
        if !self.holds(name)?.is_empty() {
            return Err(StoreError::InUse(name.to_owned()));
        }
        Ok(())
    }

    /// Lists all directories by name, also several of one name. See also [`Store::unavailable`].
    ///
    /// # Errors
    /// Fails if the list of volume directories cannot be read, or if an available one cannot be listed.
    pub fn list(&self) -> Result<Vec<Volume>, StoreError> {
        let mut volumes = Vec::new();
        for dir in self.dirs()? {
            match Volume::all_in(&dir) {
                Ok(found) => volumes.extend(found),
                // A disk that has failed as a whole is reported by `unavailable`, like an unmounted one.
                Err(_) if self.check_available(&dir).is_err() => {}
                Err(error) => return Err(error),
            }
        }
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        let mut distinct = Vec::<Volume>::new();
        for volume in volumes {
            let mut same_name = distinct
                .iter()
                .rev()
                .take_while(|known| known.name == volume.name);
            if !same_name.any(|known| known.is_same_directory(&volume)) {
                distinct.push(volume);
            }
        }
        Ok(distinct)
    }

    /// Finds a volume in any of the directories. One of another node is found only if this node has none.
    ///
    /// # Errors
    /// If the name is invalid, the volume is of a newer format, or its [twins](Store::separate_twins) still
    /// have its name.
    pub fn find(&self, name: &str) -> Result<Option<Volume>, StoreError> {
        check_name(name)?;
        let mut found = Vec::<Volume>::new();
        for dir in self.dirs()?.iter().map(|dir| dir.join(name)) {
            let name = name.to_owned();
            let volume = Volume { name, dir };
            if read::<Info>(&volume.dir.join(INFO))?.is_some()
                && !found.iter().any(|known| known.is_same_directory(&volume))
            {
                found.push(volume);
            }
        }
        if found.len() < 2 {
            return Ok(found.pop());
        }
        let mut own = Vec::new();
        for volume in &found {
            if self.owner(volume)? != Owner::OtherNode {
                own.push(volume.clone());
            }
        }
        match own.len() {
            0 | 1 => Ok(own.pop().or(found.pop())),
            _ => Err(StoreError::Twins(name.into())),
        }
    }

    /// Fails if a volume that was not found may be on an unmounted disk. `home` is the directory that it was
    /// provisioned in.
    pub(crate) fn check_absent(&self, home: &Path) -> Result<(), StoreError> {
        let dirs = self.dirs()?;
        let mut candidates = dirs.iter().take(1).chain(dirs.iter().filter(|dir| *dir == home));
        candidates.try_for_each(|dir| self.check_available(dir))
    }

    /// Returns a volume, which is created empty in the current directory if it does not exist.
    pub(crate) fn create(&self, name: &str, info: &Info) -> Result<Volume, StoreError> {
        let _lock = self.lock()?;
        self.create_locked(name, info, |data| make_dir(data, 0o777))
    }

    /// Like [`Store::create`] for a caller that holds the lock. `make_data` creates the data directory at the
    /// given path.
    pub(crate) fn create_locked(
        &self,
        name: &str,
        info: &Info,
        make_data: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<Volume, StoreError> {
        if let Some(volume) = self.find_assigned(name)? {
            return Ok(volume);
        }
        let parent = self.current_dir()?;
        self.check_available(&parent)?;
        self.check_not_copied(&parent)?;
        let new = parent.join(format!("{NEW}{name}"));
        let dir = parent.join(name);
        tree::remove(&new).map_err(StoreError::Remove)?;
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&new);
        let created = created
            .and_then(|()| lineage::begin(&new))
            .and_then(|()| make_data(&new.join(DATA)));
        created.map_err(StoreError::io("create", &new))?;
        let mut info = info.clone();
        info.owner = Some(self.signature()?);
        write(&new.join(INFO), &info)?;
        fs::rename(&new, &dir).map_err(StoreError::io("create", &dir))?;
        sync_dir(&parent)?;
        // The first volume also creates the default directory.
        if parent.starts_with(&self.data_dir) {
            sync_dir(&self.data_dir)?;
        }
        let name = name.to_owned();
        Ok(Volume { name, dir })
    }

    /// Deletes a volume that no pod uses as its PersistentVolume demands, or finishes an interrupted
    /// deletion. For `home` see [`Store::check_absent`].
    ///
    /// Refuses if the description names another node, if `binding` is older than the description, or if this
    /// data directory is a copy of the one that owns the volume.
    pub(crate) fn reclaim(&self, name: &str, home: &Path, binding: Binding) -> Result<(), StoreError> {
        let lock = self.lock()?;
        self.check_unused(name)?;
        match self.find_assigned(name)? {
            Some(volume) if binding.compare(volume.info()?.binding.as_ref()) == BindingCheck::RolledBack => {
                return Err(StoreError::RolledBack(name.to_owned()));
            }
            Some(volume) if self.is_borrowed(&volume)? => return self.check_own(&volume),
            Some(volume) => retire(&volume)?,
            None => self.check_absent(home)?,
        }
        drop(lock);
        self.remove_remains(name)
    }

    /// Deletes a volume at the user's request, whatever its reclaim policy.
    ///
    /// # Errors
    /// Fails if the volume is not provably this node's, or if a pod may be using it.
    pub fn delete(&self, volume: &Volume) -> Result<(), StoreError> {
        let lock = self.lock()?;
        self.check_own(volume)?;
        self.check_unused(&volume.name)?;
        retire(volume)?;
        drop(lock);
        self.remove_remains(&volume.name)
    }

    /// Records the policy `Retain` for a volume of this node, in case the agent has not seen it.
    ///
    /// # Errors
    /// Fails if the volume's description cannot be read or replaced.
    pub fn retain(&self, volume: &Volume) -> Result<(), StoreError> {
        let _lock = self.lock()?;
        let mut info = volume.info()?;
        if let Some(binding) = info.binding.as_mut().filter(|binding| binding.deletes()) {
            binding.policy = "Retain".to_owned();
            binding.serial = binding.serial.saturating_add(1);
        }
        volume.describe(&info)
    }

    /// Removes the files of all volumes and copies whose deletion was interrupted. Their PersistentVolumes
    /// may be gone, and then nothing else would.
    /// That deletion checked the owner and the holds before it gave the directory the name `.deleted-<name>`.
    ///
    /// # Errors
    /// Returns the first error, after trying all directories.
    pub fn finish_deletions(&self) -> Result<(), StoreError> {
        let outcomes = Vec::from_iter(self.dirs()?.iter().map(|dir| remove_temporary(dir, &[DELETED])));
        outcomes.into_iter().collect()
    }

    fn remove_remains(&self, name: &str) -> Result<(), StoreError> {
        for dir in self.dirs()? {
            staging::remove(&dir.join(format!("{IMPORTED}{name}")))?;
            for prefix in [NEW, DELETED] {
                tree::remove(dir.join(format!("{prefix}{name}"))).map_err(StoreError::Remove)?;
            }
        }
        Ok(())
    }
}

/// Returns whether a path exists, or cannot be inspected. A dangling symlink counts as existing.
pub(super) fn may_exist(path: &Path) -> bool {
    !fs::symlink_metadata(path).is_err_and(|error| is_absent(&error))
}

/// Removes the abandoned temporary files of a volume directory, and the entries that are named like a volume
/// with one of these prefixes.
pub(crate) fn remove_temporary(dir: &Path, prefixes: &[&str]) -> Result<(), StoreError> {
    skiff_support::temporary::sweep(dir);
    for path in list(dir).map_err(StoreError::List)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let mut names = prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix));
        if names.any(|name| check_name(name).is_ok()) {
            tree::remove(&path).map_err(StoreError::Remove)?;
        }
    }
    Ok(())
}

/// Renames a volume for deletion.
pub(crate) fn retire(volume: &Volume) -> Result<(), StoreError> {
    volume.check_unpinned()?;
    volume.forget_generation();
    let deleted = volume.dir.with_file_name(format!("{DELETED}{}", volume.name));
    tree::remove(&deleted).map_err(StoreError::Remove)?;
    fs::rename(&volume.dir, &deleted).map_err(StoreError::io("delete", &volume.dir))
}

/// Accepts the names of provisioned volumes only, so that no other entry of a volume directory is ever
/// touched.
pub fn check_name(name: &str) -> Result<(), StoreError> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    match name.strip_prefix("pvc-") {
        Some(uid) if (1..=64).contains(&uid.len()) && uid.chars().all(is_plain) => Ok(()),
        _ => Err(StoreError::Name(name.to_owned())),
    }
}
