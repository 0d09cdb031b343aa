//! Takes a backup: packs, their index, a check of the whole tree, and only then the snapshot.

use std::path::Path;

use jiff::tz::TimeZone;
use rustic_core::{BackupOptions, ConfigOptions, KeyOptions, ParentOptions, repofile::SnapshotFile};
use skiff_backup_repository::{
    Depth,
    catalog::{BYTES_TAG, Backup, CAPACITY_TAG, Description, NAMESPACE_TAG, VOLUME_TAG},
};
use skiff_protocol::volume::{Content, Generation};

use super::{Engine, Error, ROOT, source::Source};
use crate::SavedBackup;

/// The limit on a pack's size. Several packs are in memory at once, and rustic's default grows with the
/// repository.
const PACK_SIZE: &str = "8 MiB";
/// The most earlier generations in a description, which keeps a snapshot's record below the size limit of
/// reads.
const MAX_EARLIER: usize = 1000;

impl Engine {
    pub fn back_up(&self, tree: &Path, content: &Content) -> Result<SavedBackup, Error> {
        let saved = self.initialize().and_then(|()| {
            let backups = self.backups()?.0;
            let ancestors = self.ancestors(&backups, &content.lineage);
            let description = self.describe(content, &ancestors);
            let archive = |parent| self.archive(tree, content, &description, parent);
            match archive(ancestors.first().map(|parent| parent.id.clone())) {
                // rustic reuses a parent's directory that the index has lost. It also stores only one of a
                // file and a directory with the same bytes in a run. A second run adds what is missing.
                Err(Error::Incomplete) => archive(None),
                saved => saved,
            }
        });
        saved.map_err(|error| self.backend.abort(error))
    }

    fn describe(&self, content: &Content, ancestors: &[&Backup]) -> String {
        let lineages = ancestors.iter().map(|backup| backup.history());
        let mut earlier: Vec<Generation> = lineages
            .filter(|other| !content.lineage.covers(other))
            .map(|other| other.head())
            .collect();
        earlier.dedup_by_key(|generation| generation.0);
        earlier.truncate(MAX_EARLIER);
        let description = Description {
            lineage: content.lineage.clone(),
            earlier,
            shape: self.grant.shape.clone(),
            succession: self.status.succession,
        };
        serde_json::json!(description).to_string()
    }

    /// Checks that a backup could begin now.
    pub fn prepare_backup(&self) -> Result<(), Error> {
        self.backend.store.create_layout(&self.backend.dir)?;
        Ok(self.locks().check()?)
    }

    pub(super) fn initialize(&self) -> Result<(), Error> {
        let store = &self.backend.store;
        let keys = format!("{}/keys", self.backend.dir);
        let (name, content) = self.grant.key.file();
        if !store
            .list(&keys, Depth::Shallow)?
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

    pub(super) fn archive(
        &self,
        tree: &Path,
        content: &Content,
        description: &str,
        parent: Option<String>,
    ) -> Result<SavedBackup, Error> {
        self.locks().check()?;
        let source = Source {
            root: tree.into(),
            backend: self.backend.clone(),
            failure: Default::default(),
        };
        let (entries, bytes) = source.measure()?;
        // The volume is recorded as the host: `restic forget` groups by host, and so keeps claims of the same
        // name apart.
        let mut snapshot = SnapshotFile {
            time: content.time.to_zoned(TimeZone::UTC),
            description: Some(description.into()),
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
        if let Some(owner) = &self.grant.owner {
            snapshot.tags.add(format!("{NAMESPACE_TAG}{}", owner.uid));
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
        // A running `restic prune` would remove the new packs. One that has already ended makes the
        // verification fail.
        self.locks().check()?;
        if self.verify(&self.repository()?.to_indexed()?, snapshot.tree)? != entries {
            return Err(Error::Incomplete);
        }
        self.locks().check()?;
        let (path, content) = self.backend.withheld.lock().take().ok_or(Error::Incomplete)?;
        self.backend.store.write(&path, content)?;
        Ok(SavedBackup {
            snapshot: snapshot.id.to_hex().to_string(),
            added_bytes: snapshot.summary.map_or(0, |summary| summary.data_added_packed),
        })
    }
}
