//! Takes a backup: packs, their index, a check of the whole tree, and only then the snapshot.

use std::path::Path;

use jiff::{Timestamp, tz::TimeZone};
use rustic_core::{BackupOptions, ConfigOptions, KeyOptions, ParentOptions, repofile::SnapshotFile};
use skiff_backup_repository::catalog::{BYTES_TAG, CAPACITY_TAG, VOLUME_TAG};

use super::{Engine, Error, ROOT, source::Source};
use crate::Saved;

/// Several packs are in memory at once, and rustic's default grows with the repository.
const PACK_SIZE: &str = "8 MiB";

impl Engine {
    pub fn back_up(&self, tree: &Path, time: Timestamp) -> Result<Saved, Error> {
        let saved = self.initialize().and_then(|()| {
            let parent = self
                .backups()?
                .0
                .into_iter()
                .rfind(|backup| backup.volume == self.volume);
            match self.archive(tree, time, parent.map(|parent| parent.id)) {
                // rustic reuses a parent's directory that the index has lost. It also stores only one of a file and a directory
                // with the same bytes in a run. A second run adds what is missing.
                Err(Error::Incomplete) => self.archive(tree, time, None),
                saved => saved,
            }
        });
        saved.map_err(|error| self.backend.abort(error))
    }

    pub(super) fn initialize(&self) -> Result<(), Error> {
        let (store, keys) = (&self.backend.store, format!("{}/keys", self.backend.dir));
        let (name, content) = self.grant.key.file();
        if !store
            .list(&keys, false)?
            .contains(&(name.clone(), content.len() as u64))
        {
            store.write(&format!("{keys}/{name}"), content.to_owned().into())?;
        }
        let repository = self.unopened()?;
        if repository.config_id()?.is_none() {
            let mut config = ConfigOptions::default();
            config.set_datapack_size_limit = PACK_SIZE.parse().ok();
            config.set_treepack_size_limit = PACK_SIZE.parse().ok();
            repository.init(&self.credentials(), &KeyOptions::default(), &config)?;
        }
        Ok(())
    }

    fn archive(&self, tree: &Path, time: Timestamp, parent: Option<String>) -> Result<Saved, Error> {
        self.check_unlocked()?;
        let source = Source {
            root: tree.into(),
            backend: self.backend.clone(),
            failure: Default::default(),
        };
        let (entries, bytes) = source.measure()?;
        // `restic forget` groups by the host, and so keeps the claims of one name apart too.
        let mut snapshot = SnapshotFile {
            time: time.to_zoned(TimeZone::UTC),
            hostname: self.volume.clone(),
            ..Default::default()
        };
        for (tag, value) in [
            (VOLUME_TAG, &self.volume),
            (CAPACITY_TAG, &self.grant.capacity),
            (BYTES_TAG, &bytes.to_string()),
        ] {
            snapshot.tags.add(format!("{tag}{value}"));
        }
        // rustic_core 0.13 compares inodes only if it is told to ignore them.
        let parent = ParentOptions::default()
            .ignore_inode(true)
            .force(parent.is_none())
            .parents(Vec::from_iter(parent));
        let options = BackupOptions::default().parent_opts(parent);
        let snapshot = self.repository()?.to_indexed_ids()?.archive(
            &options,
            &source,
            snapshot,
            &[Path::new("/").join(ROOT)],
        )?;
        if let Some(error) = source.failure.lock().take() {
            return Err(error);
        }
        // `restic prune` would remove the new packs. One that has ended by now fails the verification.
        self.check_unlocked()?;
        if self.verify(&self.repository()?.to_indexed()?, snapshot.tree)? != entries {
            return Err(Error::Incomplete);
        }
        self.check_unlocked()?;
        let (path, content) = self.backend.withheld.lock().take().ok_or(Error::Incomplete)?;
        self.backend.store.write(&path, content)?;
        Ok(Saved {
            snapshot: snapshot.id.to_hex().to_string(),
            added_bytes: snapshot.summary.map_or(0, |summary| summary.data_added_packed),
        })
    }
}
