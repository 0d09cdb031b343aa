//! The directories in which a node stores volumes: `<data>/volumes`, and every `--volume-dir` that it has
//! been given.
//!
//! `<data>/volume-dirs.json` lists the latter, and each of them holds a marker file. A listed directory
//! without its marker is on a disk that is not mounted: nothing is created there, and nothing counts as
//! deleted.

use std::{
    fs,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Component, Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use super::{
    Store, StoreError,
    files::{FORMAT, read, write, write_new},
    store::may_exist,
};

pub(crate) const RECORD: &str = "volume-dirs.json";
const MARKER: &str = "skiff-volumes.json";

#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// The most recently given first.
    dirs: Vec<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct Marker {
    /// The data directory of the agent that uses this directory.
    owner: PathBuf,
    /// The ID of the owner's node; `None` if release 0.2.0 wrote the marker.
    #[serde(default)]
    id: Option<String>,
}

impl Store {
    /// Makes `dir` the place for new volumes, also for later starts. Existing volumes stay where they are.
    ///
    /// # Errors
    /// If it cannot be created, another node uses it, or skiff would delete it with other files.
    pub fn use_dir(&self, dir: &Path) -> Result<(), StoreError> {
        let dir = resolve(dir)?;
        fs::create_dir_all(&self.data_dir).map_err(StoreError::io("create", &self.data_dir))?;
        let mut dirs = recorded(&self.data_dir)?;
        if dirs.first() == Some(&dir) {
            return Ok(());
        }
        if !dirs.contains(&dir) && dir != self.default_dir()? {
            self.claim_dir(&dir)?;
        }
        dirs.retain(|known| *known != dir);
        dirs.insert(0, dir);
        write(&self.data_dir.join(RECORD), &Record { dirs })
    }

    fn claim_dir(&self, dir: &Path) -> Result<(), StoreError> {
        let create = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        create.map_err(StoreError::io("create", dir))?;
        self.check_outside(dir)?;
        write_new(&dir.join(MARKER), &self.marker()?)?;
        if !self.has_marked(dir)? {
            return Err(StoreError::Shared(dir.to_owned()));
        }
        // The directory may be another user's, and is usable all the same.
        if let Err(error) = skiff_support::inheritance::clear(dir) {
            tracing::warn!(?dir, %error, "volumes inherit the default ACL or the group of their directory");
        }
        Ok(())
    }

    /// Like [`Store::use_dir`] for an existing directory, but replaces another node's marker.
    pub(crate) fn take_dir(&self, dir: &Path) -> Result<(), StoreError> {
        let dir = resolve(dir)?;
        fs::create_dir_all(&self.data_dir).map_err(StoreError::io("create", &self.data_dir))?;
        if dir != self.default_dir()? {
            self.check_outside(&dir)?;
            write(&dir.join(MARKER), &self.marker()?)?;
        }
        self.use_dir(&dir)
    }

    fn check_outside(&self, dir: &Path) -> Result<(), StoreError> {
        let real_dir = dir.canonicalize().map_err(StoreError::io("resolve", dir))?;
        // The run directory may not exist yet. A path that cannot be resolved is no parent of one that can.
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut managed = [&self.data_dir, &self.run_dir].into_iter();
        if let Some(parent) = managed.find(|parent| real_dir.starts_with(real(parent))) {
            let dir = dir.to_owned();
            let parent = parent.clone();
            return Err(StoreError::Nested { dir, parent });
        }
        Ok(())
    }

    fn marker(&self) -> Result<Marker, StoreError> {
        Ok(Marker {
            owner: self.data_dir.clone(),
            id: Some(self.id()?),
        })
    }

    /// Returns whether this data directory wrote a directory's marker.
    pub(crate) fn has_marked(&self, dir: &Path) -> Result<bool, StoreError> {
        let id = marker_id(dir)?;
        Ok(id.is_some() && id == self.known_id()? && !self.has_original(dir)?)
    }

    /// Returns whether a directory's marker has the ID of another node.
    pub(crate) fn is_marked_by_other(&self, dir: &Path) -> Result<bool, StoreError> {
        let id = marker_id(dir)?;
        Ok(id.is_some() && id != self.known_id()?)
    }

    /// Returns whether a directory's marker names another data directory of this machine that still lists it,
    /// as the original of a copy does.
    pub(crate) fn has_original(&self, dir: &Path) -> Result<bool, StoreError> {
        let Some(Marker { owner, .. }) = read(&dir.join(MARKER))? else {
            return Ok(false);
        };
        // A data directory that cannot be inspected or read counts as the original, which protects its
        // volumes.
        let inode = |dir: &Path| fs::metadata(dir).map(|found| (found.dev(), found.ino()));
        let is_own = matches!((inode(&owner), inode(&self.data_dir)), (Ok(one), Ok(other)) if one == other);
        let lists_it = || recorded(&owner).map_or(true, |dirs| dirs.iter().any(|known| known == dir));
        Ok(!is_own && lists_it())
    }

    /// Fails if this data directory is a copy of the one that uses `dir`. A copy has the original's ID,
    /// unlike a node that release 0.2.0 let share the directory.
    pub(crate) fn check_not_copied(&self, dir: &Path) -> Result<(), StoreError> {
        let id = marker_id(dir)?;
        if id.is_some() && id == self.known_id()? && self.has_original(dir)? {
            return Err(StoreError::OfOriginal(dir.to_owned()));
        }
        Ok(())
    }

    /// Returns whether the node has ever had a volume or a `--volume-dir`. A data directory that cannot be
    /// inspected may have. Touches no other disk, which might hang.
    pub fn may_have_volumes(&self) -> bool {
        ["volumes", RECORD]
            .iter()
            .any(|name| may_exist(&self.data_dir.join(name)))
    }

    /// Returns the directory for new volumes.
    pub fn current_dir(&self) -> Result<PathBuf, StoreError> {
        Ok(self.dirs()?.swap_remove(0))
    }

    /// Returns all directories, the current one first. Never empty.
    pub(crate) fn dirs(&self) -> Result<Vec<PathBuf>, StoreError> {
        let mut dirs = recorded(&self.data_dir)?;
        let default = self.default_dir()?;
        if !dirs.contains(&default) {
            dirs.push(default);
        }
        Ok(dirs)
    }

    pub(crate) fn default_dir(&self) -> Result<PathBuf, StoreError> {
        resolve(&self.data_dir.join("volumes"))
    }

    /// Fails if the disk of one of [`Store::dirs`] is not mounted.
    pub(crate) fn check_available(&self, dir: &Path) -> Result<(), StoreError> {
        if dir == self.default_dir()? || read::<Marker>(&dir.join(MARKER))?.is_some() {
            return Ok(());
        }
        Err(StoreError::Unavailable(dir.to_owned()))
    }

    /// Returns one error for each directory whose volumes cannot be seen.
    ///
    /// # Errors
    /// If the list of directories cannot be read.
    pub fn unavailable(&self) -> Result<Vec<StoreError>, StoreError> {
        let dirs = self.dirs()?;
        Ok(dirs
            .iter()
            .filter_map(|dir| self.check_available(dir).err())
            .collect())
    }

    /// Deletes this node's marker, or one without an ID if no volume is left. The directory itself is the
    /// user's, and may be a mount point.
    pub(crate) fn release_dir(&self, dir: &Path, is_empty: bool) -> Result<(), StoreError> {
        let is_anonymous = read::<Marker>(&dir.join(MARKER))?.is_some_and(|marker| marker.id.is_none());
        if self.has_marked(dir)? || (is_anonymous && is_empty && !self.has_original(dir)?) {
            skiff_sys::tree::remove(dir.join(MARKER)).map_err(StoreError::Remove)?;
        }
        Ok(())
    }
}

fn marker_id(dir: &Path) -> Result<Option<String>, StoreError> {
    Ok(read::<Marker>(&dir.join(MARKER))?.and_then(|marker| marker.id))
}

fn recorded(data_dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let format = Format {
        remedy: "restore it, or remove it and start once with each --volume-dir that the node has had",
        ..FORMAT
    };
    let record = format.read::<Record>(&data_dir.join(RECORD));
    Ok(record.map_err(StoreError::Format)?.unwrap_or_default().dirs)
}

/// Removes `..`, which a PersistentVolume's path must not contain. Other symlinks stay, because their targets
/// may not be mounted.
fn resolve(path: &Path) -> Result<PathBuf, StoreError> {
    let mut resolved = PathBuf::new();
    for component in path.components() {
        resolved.push(component);
        if component == Component::ParentDir {
            resolved = resolved.canonicalize().map_err(StoreError::io("resolve", path))?;
        }
    }
    Ok(resolved)
}
