//! Restores a backup into a private directory, which is empty or has the files of an earlier attempt at the
//! same backup.
//!
//! Each entry is created exclusively, in a directory that this restore has made or checked. So no path leads
//! through a symlink, whatever the repository says. The root gets its owner and mode last, so that nobody
//! else can enter before.

use std::{
    collections::HashMap,
    fs::{self, File},
    os::unix::fs::{DirBuilderExt as _, FileExt as _, symlink},
    path::Path,
};

use jiff::Timestamp;
use rustic_core::repofile::{BlobType, Node, NodeType, SnapshotFile};
use rustix::fs::{CWD, FileType, Mode};
use sha2::{Digest as _, Sha256};
use skiff_backup_repository::catalog::{self, Backup};
use skiff_mirror::Floor;
use skiff_volume_plan::inventory::{Backups, Inventory, NoLatest, Scope, Sight};

use super::{
    At as _, Engine, Error, Indexed, attributes,
    tree::{Step, blob},
};
use crate::{RestoredBackup, Selection};

const BLOCK_BYTES: usize = 4096;
const PARALLEL_BLOBS: usize = 6;

/// Prepares `tree` for a restore of the backup `id`. Returns whether it has files of that backup already.
pub fn prepare_restore(tree: &Path, id: &str) -> Result<bool, Error> {
    let marker = tree.with_file_name("restoring");
    // If the marker cannot be read, the restore starts over. That loses only files that the repository has.
    if fs::read_link(&marker).is_ok_and(|begun| begun == Path::new(id)) && tree.is_dir() {
        return Ok(true);
    }
    // The marker is removed first, and durably, so that it never stands beside the files of another backup.
    let parent = File::open(tree.with_file_name("")).at("open", tree)?;
    for path in [&*marker, tree] {
        skiff_sys::tree::remove(path)
            .and_then(|()| parent.sync_all())
            .at("remove", path)?;
    }
    fs::DirBuilder::new()
        .mode(0o700)
        .create(tree)
        .at("create", tree)?;
    symlink(id, &marker).at("create", &marker)?;
    Ok(false)
}

impl Engine {
    pub fn restore(&self, backup: &Backup, into: &Path, is_resumed: bool) -> Result<RestoredBackup, Error> {
        self.extract(backup, into, is_resumed)
            .map_err(|error| self.backend.abort(error))?;
        let lineage = if backup.volume == self.volume {
            Some(backup.history())
        } else {
            backup.history().in_other_volume()
        };
        Ok(RestoredBackup {
            snapshot: backup.id.clone(),
            time: backup.time,
            lineage,
        })
    }

    pub fn choose(&self, selection: &Selection) -> Result<Backup, Error> {
        let (backups, corrupt) = self.backups()?;
        let id = match (selection, corrupt) {
            (Selection::Id(id), _) => id.clone(),
            // The corrupt backup may be the latest.
            (_, Some(error)) => return Err(error.into()),
            (_, None) => {
                let listing = Backups {
                    found: backups.iter().map(|backup| backup.held(&self.volume)).collect(),
                    unknown: Vec::new(),
                };
                let inventory = Inventory::new(&self.status, Sight::Listing(&listing));
                let is_new_claim = !self.grant.is_recovery && matches!(selection, Selection::Latest);
                let latest = match inventory.latest_backup(Scope::Volume, Timestamp::now()) {
                    Err(NoLatest::Empty) if is_new_claim => {
                        inventory.latest_backup(Scope::Name, Timestamp::now())
                    }
                    Err(NoLatest::Empty) => return Err(Error::NoOwnBackup),
                    latest => latest,
                };
                latest?.id.to_string()
            }
        };
        Ok(catalog::named(&backups, &id)?.clone())
    }

    fn extract(&self, backup: &Backup, into: &Path, is_resumed: bool) -> Result<(), Error> {
        let repository = self.repository()?.to_indexed()?;
        let snapshot: SnapshotFile = repository.get_file(&backup.id.parse()?)?;
        let disk = File::open(into).at("open", into)?;
        let entries = self.verify(&repository, snapshot.tree)?;
        if !is_resumed {
            Floor::default().check_space(&disk, backup.bytes, entries)?;
        }
        *self.backend.restored.lock() = (0, backup.bytes);
        let mut linked = HashMap::new();
        self.walk(&repository, snapshot.tree, into, &mut |step, path, node| {
            // Space is checked for each entry, because other programs write too, and the recorded size may be
            // false.
            Floor::default().check_space(&disk, 1, 1)?;
            let mut first = None;
            if node.meta.links > 1 && !node.is_dir() {
                let inode = linked.entry((node.meta.device_id, node.meta.inode));
                first = Some(inode.or_insert_with(|| path.to_owned())).filter(|first| *first != path);
            }
            // A resumed restore keeps directories and the content of files, and recreates everything else. An
            // entry that cannot be inspected is not removed, and so its creation fails.
            let earlier = if is_resumed {
                fs::symlink_metadata(path).ok()
            } else {
                None
            };
            let is_kept = earlier.as_ref().is_some_and(|found| {
                first.is_none() && (found.is_dir() && node.is_dir() || found.is_file() && node.is_file())
            });
            if earlier.is_some() && !is_kept {
                fs::remove_file(path).at("replace", path)?;
            }
            if let Some(first) = first {
                return fs::hard_link(first, path).at("link", path);
            }
            match (step, &node.node_type) {
                (Step::Enter, _) if path == into || is_kept => return attributes::clear_acls(path),
                (Step::Enter, _) => return fs::create_dir(path).at("create", path),
                (_, NodeType::Dir) => {}
                (_, NodeType::File) => self.write_file(&repository, path, node, is_kept)?,
                (_, NodeType::Symlink { .. }) => {
                    symlink(node.node_type.to_link(), path).at("create", path)?
                }
                (_, NodeType::Fifo) => rustix::fs::mkfifoat(CWD, path, Mode::RWXU).at("create", path)?,
                (_, NodeType::Chardev { device: 0 }) => {
                    rustix::fs::mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0)
                        .at("create", path)?
                }
                _ => return Err(Error::InvalidEntry(path.into())),
            }
            attributes::apply(path, node)
        })
    }

    fn write_file(&self, repository: &Indexed, path: &Path, node: &Node, exists: bool) -> Result<(), Error> {
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(!exists)
            .open(path)
            .at("create", path)?;
        let mut content = node.content.as_deref().unwrap_or_default();
        let mut offset = 0;
        // A power cut can lose any part of what an earlier attempt wrote, so only its hash shows that a piece
        // is there.
        while exists && let Some((id, rest)) = content.split_first() {
            let mut piece = vec![0; repository.get_index_entry(id)?.data_length() as usize];
            if file.read_exact_at(&mut piece, offset).is_err()
                || rustic_core::Id::new(Sha256::digest(&piece).into()) != **id
            {
                break;
            }
            content = rest;
            offset += piece.len() as u64;
            self.count_restored(&piece);
        }
        file.set_len(offset)
            .and_then(|()| file.set_len(node.meta.size))
            .at("write", path)?;
        for ids in content.chunks(PARALLEL_BLOBS) {
            for bytes in catalog::in_parallel(ids, |id| blob(repository, BlobType::Data, **id)) {
                let bytes = bytes?;
                write_sparse(&file, offset, &bytes).at("write", path)?;
                offset += bytes.len() as u64;
                self.count_restored(&bytes);
            }
            Floor::default().check_space(&file, 1, 0)?;
        }
        Ok(())
    }

    fn count_restored(&self, piece: &[u8]) {
        // Blocks of zeros are not counted, because the total excludes holes.
        let data = piece
            .chunks(BLOCK_BYTES)
            .filter(|block| ![0; BLOCK_BYTES].starts_with(block));
        self.backend.restored.lock().0 += data.map(|block| block.len() as u64).sum::<u64>();
        self.backend.report_progress();
    }
}

/// Writes all but the blocks of zeros. restic's format does not record holes.
fn write_sparse(file: &File, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
    let mut unwritten = 0;
    let mut at = 0;
    while at < bytes.len() {
        let end = bytes
            .len()
            .min(at + BLOCK_BYTES - ((offset + at as u64) % BLOCK_BYTES as u64) as usize);
        if [0; BLOCK_BYTES].starts_with(&bytes[at..end]) {
            file.write_all_at(&bytes[unwritten..at], offset + unwritten as u64)?;
            unwritten = end;
        }
        at = end;
    }
    file.write_all_at(&bytes[unwritten..], offset + unwritten as u64)
}
