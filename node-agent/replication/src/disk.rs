//! Reads a volume's [`Disk`] from the store, and applies a [`Change`] to it. Everything here blocks.

use std::{collections::BTreeMap, path::PathBuf};

use skiff_mirror::Replica;
use skiff_protocol::volume::{Content, Id, Installed, Lineage, Seal, VOLUME_ID};
use skiff_sys::tree;
use skiff_volume::local::{CopyKind, Label, Role, Store, StoreError, Volume};
use skiff_volume_plan::node::{Change, Disk};

use crate::error::Error;

pub(crate) fn checkpoint_dir(volume: &Volume) -> PathBuf {
    volume.dir().join("checkpoint")
}

/// Whether an owner may still be sending to this copy.
fn is_updated(copy: &Volume) -> bool {
    copy.copy_of().is_some_and(|(_, kind, _)| kind != CopyKind::Aside)
}

/// A node's directories for one volume.
pub(crate) struct Copies {
    pub disk: Disk,
    name: String,
    volume: Option<Volume>,
    others: BTreeMap<Id, Volume>,
}

impl Copies {
    /// Finds the volume and its copies in the store. See [`Volume::held`] for `role` and `epoch`.
    pub fn find(store: &Store, name: &str, role: Role, epoch: u64) -> Result<Self, Error> {
        let (volume, others) = store.copies(name)?;
        let copies = volume
            .iter()
            .chain(others.values())
            .map(|copy| copy.held(role, epoch));
        let updated = others.iter().filter(|(_, copy)| is_updated(copy));
        let disk = Disk {
            copies: copies.collect::<Result<_, _>>()?,
            sealed: updated
                .filter_map(|(id, copy)| Some((*id, copy.label()?.seal)))
                .collect(),
            installed: volume.as_ref().map_or(Ok(None), Volume::installed)?,
            closed: volume.as_ref().map_or(Ok(None), Volume::closed)?,
        };
        Ok(Self {
            disk,
            name: name.into(),
            volume,
            others,
        })
    }

    /// Hides the content of copies that were set aside while the volume belonged to a namespace other than that of `claim`.
    pub fn without_strangers(mut self, claim: &str) -> Self {
        let is_stranger = |copy: &Volume| {
            let earlier = copy.info().unwrap_or_default().claim;
            let namespaces = earlier.split_once('/').zip(claim.split_once('/'));
            !is_updated(copy) && namespaces.is_some_and(|(earlier, current)| earlier.0 != current.0)
        };
        for copy in &mut self.disk.copies {
            if copy.content.is_some() && self.others.get(&copy.id).is_some_and(is_stranger) {
                copy.content = None;
            }
        }
        self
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
                let replica = Replica::open(other(id)?.dir())?;
                let label = replica.label().and_then(Label::parse);
                let content = label.and_then(|Label { seal, lineage }| {
                    Some(Content {
                        lineage: lineage?,
                        time: seal.time,
                    })
                });
                other(id)?.set_content(content.as_ref())?;
                return Ok(Some(store.set_aside(other(id)?)?));
            }
            Change::SetAside => {
                let aside = store.set_aside(volume?)?;
                // A failure is ignored, because a checkpoint that stays only wastes space.
                tree::remove(checkpoint_dir(&aside)).ok();
                return Ok(Some(aside));
            }
            Change::Install {
                copy: VOLUME_ID,
                handover,
            } => self.install(store, volume?, handover, now.epoch)?,
            Change::Install { copy, handover } => self.install(store, other(copy)?, handover, now.epoch)?,
        }
        Ok(None)
    }

    fn install(&self, store: &Store, copy: &Volume, id: Id, epoch: u64) -> Result<(), Error> {
        // Opening a replica finishes its committed update, and locks out the next one.
        let replica = if is_updated(copy) {
            Some(Replica::open(copy.dir())?)
        } else {
            None
        };
        let mut content = match (&replica, copy.copy_of()) {
            (None, None) => self.disk.copy(VOLUME_ID).and_then(|copy| copy.content.clone()),
            _ => copy.held(Role::Other, u64::MAX)?.content,
        }
        .ok_or(Error::NoCopy)?;
        let label = replica
            .as_ref()
            .and_then(|replica| Label::parse(replica.label()?));
        let is_move = copy.copy_of().is_some_and(|(.., copy)| copy == id);
        // A move from an earlier release has brought the whole volume, whatever the clocks of its earlier owners said.
        if is_move && label.as_ref().is_some_and(|label| label.lineage.is_none()) {
            content.lineage = Lineage::of_old_volume();
        }
        let seal = label.map_or(
            Seal {
                epoch,
                time: content.time,
            },
            |label| label.seal,
        );
        let volume = store.install_copy(copy, &self.name, Installed { id, seal }, content)?;
        tree::remove(volume.dir().join("mirror")).ok();
        Ok(())
    }

    /// Frees the space of the checkpoint. It is renamed first, because a half-deleted one must not pass for complete.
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
