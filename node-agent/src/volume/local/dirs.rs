//! The directories in which a node stores volumes: `<data>/volumes`, and every `--volume-dir` that it has been given.
//!
//! `<data>/volume-dirs.json` lists the latter, and each of them holds a marker file. A listed directory without its marker is on a
//! disk that is not mounted: nothing is created there, and nothing counts as deleted.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Component, Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{
    Store, StoreError,
    files::{read, write},
};

const RECORD: &str = "volume-dirs.json";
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
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut managed = [&self.data_dir, &self.run_dir].into_iter();
        if let Some(parent) = managed.find(|parent| real(dir).starts_with(real(parent))) {
            let (dir, parent) = (dir.to_owned(), parent.clone());
            return Err(StoreError::Nested { dir, parent });
        }
        if let Some(Marker { owner }) = read(&dir.join(MARKER))?
            && real(&owner) != real(&self.data_dir)
            && recorded(&owner)?.iter().any(|known| real(known) == real(dir))
        {
            let dir = dir.to_owned();
            return Err(StoreError::Shared { dir, owner });
        }
        let owner = self.data_dir.clone();
        write(&dir.join(MARKER), &Marker { owner })
    }

    /// Returns the directory for new volumes.
    pub(crate) fn current_dir(&self) -> Result<PathBuf, StoreError> {
        Ok(self.dirs()?.swap_remove(0))
    }

    /// Returns all directories, the current one first. Never empty.
    pub(super) fn dirs(&self) -> Result<Vec<PathBuf>, StoreError> {
        let (mut dirs, default) = (recorded(&self.data_dir)?, self.default_dir()?);
        if !dirs.contains(&default) {
            dirs.push(default);
        }
        Ok(dirs)
    }

    fn default_dir(&self) -> Result<PathBuf, StoreError> {
        resolve(&self.data_dir.join("volumes"))
    }

    /// Fails if the disk of one of [`Store::dirs`] is not mounted.
    pub(super) fn check_available(&self, dir: &Path) -> Result<(), StoreError> {
        if dir == self.default_dir()? || read::<Marker>(&dir.join(MARKER))?.is_some() {
            return Ok(());
        }
        Err(StoreError::Unavailable {
            dir: dir.to_owned(),
            record: self.data_dir.join(RECORD),
        })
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

    /// Deletes the marker of an emptied directory. The directory itself is the user's, and may be a mount point.
    pub(super) fn release_dir(dir: &Path) -> Result<(), StoreError> {
        skiff_sys::tree::remove(dir.join(MARKER)).map_err(StoreError::Remove)
    }
}

fn recorded(data_dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    Ok(read::<Record>(&data_dir.join(RECORD))?.unwrap_or_default().dirs)
}

/// Removes `..`, which a PersistentVolume's path must not contain. Other symlinks stay, because their targets may not be mounted.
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
