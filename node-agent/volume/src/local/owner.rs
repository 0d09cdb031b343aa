//! Decides which node owns a volume. Machines that mount one disk see the same paths, so a node is identified
//! by a random ID.
//!
//! The ID is in `<data>/volume-owner.json`, in the marker of each `--volume-dir`, and in each volume's
//! `volume.json`. The marker only keeps a second node out. Release 0.2.0 could not do that, so the volume's
//! own entry decides whether it may be changed.
//! A machine that gets a copy of `volume-owner.json` passes for this node, so the file must not be copied.
//!
//! The marker is created exclusively, so one of two first starts wins. A copy of a data directory mounts,
//! marks and deletes no volume while the data directory that the marker names still lists the `--volume-dir`.
//! Where that is gone or on another machine, the copy whose agent started last owns the volumes. A clone of
//! the whole disk cannot be told from its original.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::{
    Store, StoreError, Volume,
    files::{read, write_new},
};

pub(crate) const FILE: &str = "volume-owner.json";

#[derive(Serialize, Deserialize)]
struct Identity {
    id: String,
}

/// The node that a volume belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The node of this store.
    ThisNode,
    /// Another node, or this machine before its data directory was replaced.
    OtherNode,
    /// The owner is unproven: release 0.2.0 created the volume in a `--volume-dir`, or a copy of this data
    /// directory used it last, and this node's agent has not seen its PersistentVolume since.
    Unknown,
}

impl Store {
    /// Returns this node's ID, if it has one yet.
    pub(crate) fn known_id(&self) -> Result<Option<String>, StoreError> {
        Ok(read::<Identity>(&self.data_dir.join(FILE))?.map(|known| known.id))
    }

    /// Returns this node's ID, and creates it on first use.
    pub(crate) fn id(&self) -> Result<String, StoreError> {
        loop {
            if let Some(id) = self.known_id()? {
                return Ok(id);
            }
            let id = hex::encode(rand::random::<[u8; 16]>());
            write_new(&self.data_dir.join(FILE), &Identity { id })?;
        }
    }

    /// Returns the owner that this node writes into its volumes: the ID and the time at which its file was
    /// created. A copy of the data directory has the same ID, but must not take volumes for its own while the
    /// original uses them.
    pub(crate) fn signature(&self) -> Result<String, StoreError> {
        let id = self.id()?;
        let path = self.data_dir.join(FILE);
        let found = fs::metadata(&path).map_err(StoreError::io("inspect", &path))?;
        // Not every filesystem records the time of creation.
        let born = found
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(match born {
            Some(born) => format!("{id}/{}.{:09}", born.as_secs(), born.subsec_nanos()),
            None => format!("{id}/{}.{:09}", found.ctime(), found.ctime_nsec()),
        })
    }

    /// Returns whether a volume directory is part of the data directory, and neither a link, nor another
    /// disk, nor used by another node.
    pub(crate) fn is_private(&self, dir: &Path) -> Result<bool, StoreError> {
        let default = self.default_dir()?;
        // A directory that cannot be inspected is not private, so each volume's description must prove its
        // owner.
        let (Ok(found), Ok(parent)) = (fs::symlink_metadata(&default), fs::metadata(&self.data_dir)) else {
            return Ok(false);
        };
        Ok(dir == default
            && found.is_dir()
            && found.dev() == parent.dev()
            && !self.is_marked_by_other(dir)?)
    }

    /// Returns the owner of a volume.
    ///
    /// # Errors
    /// Fails if the volume's description or this node's ID cannot be read.
    pub fn owner(&self, volume: &Volume) -> Result<Owner, StoreError> {
        if self.is_private(&volume.dir.with_file_name(""))? {
            return Ok(Owner::ThisNode);
        }
        Ok(match (volume.info()?.owner, self.known_id()?) {
            (None, _) => Owner::Unknown,
            (Some(owner), Some(_)) if owner == self.signature()? => Owner::ThisNode,
            (Some(owner), Some(id)) if owner.starts_with(&id) => Owner::Unknown,
            (Some(_), _) => Owner::OtherNode,
        })
    }

    /// Fails unless the volume is provably this node's.
    pub(crate) fn check_own(&self, volume: &Volume) -> Result<(), StoreError> {
        let name = volume.name.clone();
        let dir = volume.dir.with_file_name("");
        match self.owner(volume)? {
            Owner::ThisNode => Ok(()),
            Owner::OtherNode => Err(StoreError::Foreign { name, dir }),
            Owner::Unknown => Err(StoreError::Unproven { name, dir }),
        }
    }

    /// Returns whether a volume is provably this node's. One that has just been deleted is not.
    pub(crate) fn is_own(&self, volume: &Volume) -> Result<bool, StoreError> {
        match self.owner(volume) {
            Ok(owner) => Ok(owner == Owner::ThisNode),
            Err(StoreError::Missing(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Finds a volume that the cluster assigns to this node. The assignment is proof enough for a volume
    /// whose owner is unknown.
    pub(crate) fn find_assigned(&self, name: &str) -> Result<Option<Volume>, StoreError> {
        let found = self.find(name)?;
        match found.as_ref().map(|volume| self.check_own(volume)) {
            None | Some(Ok(()) | Err(StoreError::Unproven { .. })) => Ok(found),
            Some(Err(error)) => Err(error),
        }
    }

    /// Like [`Store::find_assigned`] for a pod, which must not write to the volume of a copy's original.
    pub(crate) fn find_writable(&self, name: &str) -> Result<Option<Volume>, StoreError> {
        let found = self.find_assigned(name)?;
        if let Some(volume) = &found
            && self.is_borrowed(volume)?
        {
            self.check_not_copied(&volume.dir.with_file_name(""))?;
        }
        Ok(found)
    }

    /// Returns whether a volume may be neither marked nor deleted: the cluster in a copy of a data directory
    /// assigns the same volumes as the original's.
    pub(crate) fn is_borrowed(&self, volume: &Volume) -> Result<bool, StoreError> {
        Ok(self.owner(volume)? != Owner::ThisNode && self.has_original(&volume.dir.with_file_name(""))?)
    }

    /// Takes over a volume directory and all volumes in it from their previous node. A volume that this node
    /// has already is set aside there. Safe to repeat.
    ///
    /// The pods of another machine cannot be seen, so only the user's confirmation shows that the volumes are
    /// not in use.
    ///
    /// # Errors
    /// Fails as [`Store::use_dir`] does, and if a volume's description cannot be replaced.
    pub fn adopt(&self, dir: &Path) -> Result<(), StoreError> {
        self.take_dir(dir)?;
        let lock = self.lock()?;
        for volume in Volume::all_in(dir)? {
            let mut info = volume.info()?;
            info.owner = Some(self.signature()?);
            volume.describe(&info)?;
        }
        drop(lock);
        self.separate_twins(Some(&self.current_dir()?))
    }
}
