//! Reads a volume's [`Disk`] from the store, and applies a [`Change`] to it. Everything here blocks.

use std::{collections::BTreeMap, path::PathBuf};

use skiff_mirror::Replica;
use skiff_protocol::volume::{Content, Id, Installed, Lineage, Seal, VOLUME_ID};
use skiff_sys::tree;
use skiff_volume::local::{Label, Role, Scan, Store, StoreError, Subject, Volume};
use skiff_volume_plan::node::{Change, Disk};

use crate::{earlier_releases, error::Error};

pub(crate) fn checkpoint_dir(volume: &Volume) -> PathBuf {
    volume.dir().join("checkpoint")
}

/// Frees the checkpoint of a volume that was set aside.
fn without_checkpoint(aside: Volume) -> Volume {
    log_failed_removal(tree::remove(checkpoint_dir(&aside)));
    aside
}

/// Logs the failure to remove files that are no longer needed, which only wastes space.
pub(crate) fn log_failed_removal(removed: Result<(), impl std::error::Error + 'static>) {
    if let Err(error) = removed {
        tracing::debug!(
            error = skiff_support::chain(&error),
            "failed to remove files that a copy has left"
        );
    }
}

/// A node's directories for one volume.
pub(crate) struct Copies {
    pub disk: Disk,
    subject: Subject,
    volume: Option<Volume>,
    others: BTreeMap<Id, Volume>,
}

impl Copies {
    /// Finds the volume and its copies in the store. `is_new` says that this node is yet to create the
    /// volume.
    ///
    /// # Errors
    /// Fails if one of them is another node's, or if none is found while a disk is not mounted.
    pub fn find(store: &Store, subject: Subject, is_new: bool) -> Result<Self, Error> {
        let scan = store.scan(&subject)?;
        store.check_changeable(&scan)?;
        let Scan { disk, volume, others } = scan;
        if disk.copies.is_empty()
            && !is_new
            && let Some(unavailable) = store.unavailable()?.pop()
        {
            return Err(unavailable.into());
        }
        Ok(Self {
            disk,
            subject,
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
            Change::SetAside => return Ok(Some(without_checkpoint(store.set_aside(volume?)?))),
            Change::InstallStaged => {
                return Ok(store.install_staged(&self.subject.name)?.map(without_checkpoint));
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
        let replica = if copy.is_updated() {
            Some(Replica::open(copy.dir())?)
        } else {
            None
        };
        let content = if copy.name == self.subject.name {
            self.disk.copy(VOLUME_ID).and_then(|copy| copy.content.clone())
        } else {
            copy.held(Role::Other, u64::MAX)?.content
        };
        let mut content = content.ok_or(Error::NoCopy)?;
        let label = replica
            .as_ref()
            .and_then(|replica| Label::parse(replica.label()?));
        let is_move = copy.copy_of().is_some_and(|(.., copy)| copy == id);
        if is_move && label.as_ref().is_some_and(|label| label.lineage.is_none()) {
            content.lineage = earlier_releases::lineage_of_sent_volume();
        }
        let seal = label.map_or(
            Seal {
                epoch,
                time: content.time,
            },
            |label| label.seal,
        );
        if copy.volume_name() != self.subject.name {
            store.reassign(copy, &self.subject.info)?;
            content.lineage = content
                .lineage
                .in_other_volume()
                .unwrap_or_else(|| Lineage::new(Id(rand::random())));
        }
        let volume = store.install_copy(copy, &self.subject.name, Installed { id, seal }, content)?;
        log_failed_removal(tree::remove(volume.dir().join("mirror")));
        Ok(())
    }

    /// Frees the space of the checkpoint. It is renamed first, because a half-deleted one must not pass for
    /// complete.
    pub fn remove_checkpoint(&self) -> Result<(), StoreError> {
        let Some(dir) = self.volume.as_ref().map(checkpoint_dir) else {
            return Ok(());
        };
        let deleted = dir.with_extension("deleted");
        tree::remove(&deleted).map_err(StoreError::Remove)?;
        if dir.try_exists().map_err(StoreError::Remove)? {
            std::fs::rename(&dir, &deleted)
                .and_then(|()| tree::remove(&deleted))
                .map_err(StoreError::Remove)?;
        }
        Ok(())
    }
}
