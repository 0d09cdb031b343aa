//! Reads a volume's [`Disk`] from the store, and applies a [`Change`] to it. Everything here blocks.

use std::{collections::BTreeMap, path::PathBuf};

use skiff_mirror::Replica;
use skiff_sys::tree;
use skiff_volume::local::{CopyKind, Store, StoreError, Volume};
use skiff_volume_plan::node::{Change, Disk};
use skiff_volume_protocol::{Id, Installed, Seal};

use crate::error::Error;

/// Returns the directory of a volume's checkpoint.
pub(crate) fn checkpoint_dir(volume: &Volume) -> PathBuf {
    volume.dir().join("checkpoint")
}

/// Whether the node may have a part in a volume that it does not own.
pub(crate) fn has_traces(store: &Store) -> bool {
    let is_plain = |volume: &Volume| {
        volume.copy_of().is_none()
            && matches!((volume.installed(), volume.closed()), (Ok(None), Ok(None)))
            && !checkpoint_dir(volume).exists()
    };
    let is_visible = || store.unavailable().is_ok_and(|dirs| dirs.is_empty());
    store.may_have_volumes()
        && !(is_visible() && store.list().is_ok_and(|volumes| volumes.iter().all(is_plain)))
}

/// A node's directories for one volume.
pub(crate) struct Copies {
    pub disk: Disk,
    name: String,
    volume: Option<Volume>,
    others: BTreeMap<Id, Volume>,
}

impl Copies {
    pub fn find(store: &Store, name: &str) -> Result<Self, Error> {
        let (volume, others) = store.copies(name)?;
        // A copy whose state is unreadable counts as incomplete, so that it can still be discarded.
        let seal = |copy: &Volume| serde_json::from_str(&Replica::label_of(copy.dir()).ok()??).ok();
        let disk = Disk {
            has_volume: volume.is_some(),
            incoming: others
                .values()
                .filter_map(Volume::copy_of)
                .filter(|copy| copy.1 == CopyKind::Incoming)
                .map(|copy| copy.2)
                .collect(),
            installed: volume.as_ref().map_or(Ok(None), Volume::installed)?,
            closed: volume.as_ref().map_or(Ok(None), Volume::closed)?,
            copies: others.iter().map(|(id, copy)| (*id, seal(copy))).collect(),
        };
        Ok(Self {
            disk,
            name: name.into(),
            volume,
            others,
        })
    }

    /// Applies a change, and returns the volume if that was set aside.
    pub fn apply(&self, store: &Store, change: Change, now: Seal) -> Result<Option<Volume>, Error> {
        let volume = self.volume.as_ref().ok_or(Error::NoCopy);
        let other = |id| self.others.get(&id).ok_or(Error::NoCopy);
        match change {
            Change::Close(id) => store.close(volume?, id, now)?,
            Change::Reopen => volume?.reopen()?,
            Change::Keep(id) => volume?.set_installed(Installed { id, seal: now })?,
            Change::Discard(id) => store.discard(other(id)?, None)?,
            Change::Delete(seal) => store.discard(volume?, Some(seal))?,
            Change::SetCopyAside(id) => {
                let _recovered = Replica::open(other(id)?.dir())?;
                return Ok(Some(store.set_aside(other(id)?)?));
            }
            Change::SetAside => {
                let aside = store.set_aside(volume?)?;
                // Like the replica's state below, it only wastes space if it stays.
                tree::remove(checkpoint_dir(&aside)).ok();
                return Ok(Some(aside));
            }
            Change::Install { copy, handover: id } => {
                let replica = Replica::open(other(copy)?.dir())?;
                let seal = replica
                    .label()
                    .and_then(|label| serde_json::from_str(label).ok())
                    .ok_or(Error::NoCopy)?;
                let volume = store.install_copy(other(copy)?, &self.name, Installed { id, seal })?;
                tree::remove(volume.dir().join("mirror")).ok();
            }
        }
        Ok(None)
    }

    /// Frees the space of the checkpoint. It is renamed first, because half of one must not pass for a whole.
    pub fn remove_checkpoint(&self) -> Result<(), StoreError> {
        let Some(dir) = self.volume.as_ref().map(checkpoint_dir) else {
            return Ok(());
        };
        let deleted = dir.with_extension("deleted");
        tree::remove(&deleted).map_err(StoreError::Remove)?;
        if dir.exists() {
            std::fs::rename(&dir, &deleted)
                .and_then(|()| tree::remove(&deleted))
                .map_err(StoreError::Remove)?;
        }
        Ok(())
    }
}
