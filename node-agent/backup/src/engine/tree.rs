//! Walks and verifies the tree of a snapshot, which a node that is no longer trusted may have written.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustic_core::{
    FileType, Id, PackedId, ReadBackend as _, TreeId,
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

/// Returns the length of a blob's data, after checking that its pack has it. `packs` has the size of each
/// pack.
fn stored_length(repository: &Indexed, packs: &HashMap<Id, u32>, id: &impl PackedId) -> Result<u64, Error> {
    let blob = repository.get_index_entry(id).map_err(|_| Error::Incomplete)?;
    let end = blob.location.offset.saturating_add(blob.location.length);
    match packs.get(&*blob.pack) {
        Some(&size) if size >= end => Ok(u64::from(blob.data_length())),
        _ => Err(Error::Damaged(blob.pack.to_string())),
    }
}

pub(super) enum Step {
    /// A directory, before its entries are read.
    Enter,
    /// A directory after its entries, or any other file.
    Complete,
}

impl Engine {
    /// Visits the volume's directory as `root`, and everything below it. Each path is its parent's with one
    /// plain name added.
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
            let is_entering = matches!(step, Step::Enter);
            visit(step, &dir, &node)?;
            if is_entering {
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
        }
        Ok(())
    }

    /// Checks that each directory and each file's content is indexed and in packs that exist, and that the
    /// content adds up to the file's size. Returns the number of entries.
    pub(super) fn verify(&self, repository: &Indexed, snapshot: TreeId) -> Result<u64, Error> {
        let packs: HashMap<_, _> = self.backend.list_with_size(FileType::Pack)?.into_iter().collect();
        stored_length(repository, &packs, &snapshot)?;
        let mut entries = 0;
        self.walk(repository, snapshot, Path::new("."), &mut |step, _, node| {
            entries += u64::from(matches!(step, Step::Complete));
            if let (Step::Enter, Some(tree)) = (step, &node.subtree) {
                stored_length(repository, &packs, tree)?;
            }
            let mut size = 0;
            for id in node.content.iter().flatten() {
                size += stored_length(repository, &packs, id)?;
            }
            if node.is_file() && size != node.meta.size {
                return Err(Error::Incomplete);
            }
            Ok(())
        })?;
        Ok(entries)
    }
}
