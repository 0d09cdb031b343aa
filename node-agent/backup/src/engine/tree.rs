//! Walks and verifies the tree of a snapshot, which a node that is no longer trusted may have written.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustic_core::{
    FileType, Id, ReadBackend as _, TreeId,
    repofile::{BlobType, Node, Tree},
};
use sha2::{Digest as _, Sha256};

use super::{Engine, Error, Indexed, ROOT, StoreError};

const PATH_MAX: usize = 4096;

/// Reads a blob and checks its hash, which rustic does not.
pub(super) fn blob(repository: &Indexed, kind: BlobType, id: Id) -> Result<Bytes, Error> {
    let bytes = repository.get_blob_cached(&id.into(), kind)?;
    if Id::new(Sha256::digest(&bytes).into()) != id {
        return Err(StoreError::Corrupt(format!("blob {id}")).into());
    }
    Ok(bytes)
}

pub(super) enum Step {
    /// A directory, before its entries.
    Enter,
    /// A directory after its entries, or any other file.
    Complete,
}

impl Engine {
    /// Visits the volume's directory as `root`, and everything below it. Each path is its parent's with one plain name added.
    pub(super) fn walk(
        &self,
        repository: &Indexed,
        snapshot: TreeId,
        root: &Path,
        visit: &mut dyn FnMut(Step, &Path, &Node) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let children = |id: Option<TreeId>, path: &Path| {
            let id = id
                .filter(|id| repository.get_index_entry(id).is_ok())
                .ok_or(Error::Incomplete)?;
            let tree = serde_json::from_slice::<Tree>(&blob(repository, BlobType::Tree, *id)?);
            tree.map(|tree| tree.nodes)
                .map_err(|_| Error::InvalidEntry(path.into()))
        };
        let mut pending: Vec<(Step, PathBuf, Node)> = match &children(Some(snapshot), root)?[..] {
            [top] if top.name == ROOT && top.is_dir() => vec![(Step::Enter, root.into(), top.clone())],
            _ => return Err(Error::InvalidEntry(root.into())),
        };
        while let Some((step, dir, node)) = pending.pop() {
            self.backend.report_progress();
            if matches!(step, Step::Enter) {
                pending.push((Step::Complete, dir.clone(), node.clone()));
                for child in children(node.subtree, &dir)?.into_iter().rev() {
                    let path = dir.join(child.name());
                    if path.file_name() != Some(&child.name()) || path.as_os_str().len() > PATH_MAX {
                        return Err(Error::InvalidEntry(path));
                    }
                    let step = if child.is_dir() {
                        Step::Enter
                    } else {
                        Step::Complete
                    };
                    pending.push((step, path, child));
                }
            }
            visit(step, &dir, &node)?;
        }
        Ok(())
    }

    /// Checks that each file's content is indexed, adds up to its size, and is in packs that exist. Returns the number of entries.
    pub(super) fn verify(&self, repository: &Indexed, snapshot: TreeId) -> Result<u64, Error> {
        let packs: HashMap<_, _> = self.backend.list_with_size(FileType::Pack)?.into_iter().collect();
        let mut entries = 0;
        self.walk(repository, snapshot, Path::new("."), &mut |step, _, node| {
            entries += u64::from(matches!(step, Step::Complete));
            let mut size = 0;
            for id in node.content.iter().flatten() {
                let blob = repository.get_index_entry(id).map_err(|_| Error::Incomplete)?;
                if packs
                    .get(&*blob.pack)
                    .is_none_or(|&size| size < blob.location.offset.saturating_add(blob.location.length))
                {
                    return Err(Error::Damaged(blob.pack.to_string()));
                }
                size += u64::from(blob.data_length());
            }
            if node.is_file() && size != node.meta.size {
                return Err(Error::Incomplete);
            }
            Ok(())
        })?;
        Ok(entries)
    }
}
