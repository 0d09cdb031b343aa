//! Restores a backup into an empty, private directory.
//!
//! Each entry is created exclusively, in a directory that this restore has made. So no path leads through a symlink, whatever the
//! repository says. The root gets its owner and mode last, so that nobody else can enter before.

use std::{
    collections::HashMap,
    fs::{self, File},
    os::unix::fs::{FileExt as _, symlink},
    path::Path,
};

use jiff::Timestamp;
use rustic_core::repofile::{BlobType, Node, NodeType, SnapshotFile};
use rustix::fs::{CWD, FileType, Mode};
use skiff_backup_repository::catalog::{self, Backup};
use skiff_mirror::Floor;

use super::{
    At as _, Engine, Error, Indexed, attributes,
    tree::{Step, blob},
};

const BLOCK_BYTES: usize = 4096;
const PARALLEL_BLOBS: usize = 6;

impl Engine {
    pub fn restore(&self, id: Option<&str>, into: &Path) -> Result<Timestamp, Error> {
        let backup = self.choose(id)?;
        self.extract(&backup, into)
            .map_err(|error| self.backend.abort(error))?;
        Ok(backup.time)
    }

    fn choose(&self, id: Option<&str>) -> Result<Backup, Error> {
        let (mut backups, corrupt) = self.backups()?;
        let is_own = |backup: &Backup| backup.volume == self.volume;
        match (id, corrupt) {
            // It may be the latest.
            (None, Some(error)) => return Err(error.into()),
            (None, _) if backups.iter().any(is_own) => backups.retain(is_own),
            (None, _) if self.grant.is_recovery => return Err(Error::NoOwnBackup),
            _ => {}
        }
        Ok(catalog::choose(&backups, id)?.clone())
    }

    fn extract(&self, backup: &Backup, into: &Path) -> Result<(), Error> {
        let repository = self.repository()?.to_indexed()?;
        let snapshot: SnapshotFile = repository.get_file(&backup.id.parse()?)?;
        let disk = File::open(into).at("open", into)?;
        Floor::default().check_space(&disk, backup.bytes, self.verify(&repository, snapshot.tree)?)?;
        let mut linked = HashMap::new();
        self.walk(&repository, snapshot.tree, into, &mut |step, path, node| {
            // Others write too, and the recorded size may be false.
            Floor::default().check_space(&disk, 1, 1)?;
            if node.meta.links > 1 && !node.is_dir() {
                let first = linked
                    .entry((node.meta.device_id, node.meta.inode))
                    .or_insert_with(|| path.to_owned());
                if first != path {
                    return fs::hard_link(first, path).at("link", path);
                }
            }
            match (step, &node.node_type) {
                (Step::Enter, _) if path == into => return attributes::clear_acls(path),
                (Step::Enter, _) => return fs::create_dir(path).at("create", path),
                (_, NodeType::Dir) => {}
                (_, NodeType::File) => self.write_file(&repository, path, node)?,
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

    fn write_file(&self, repository: &Indexed, path: &Path, node: &Node) -> Result<(), Error> {
        let file = File::create_new(path).at("create", path)?;
        file.set_len(node.meta.size).at("write", path)?;
        let mut offset = 0;
        for ids in node.content.as_deref().unwrap_or_default().chunks(PARALLEL_BLOBS) {
            (self.backend.progress)();
            for bytes in catalog::in_parallel(ids, |id| blob(repository, BlobType::Data, **id)) {
                let bytes = bytes?;
                write_sparse(&file, offset, &bytes).at("write", path)?;
                offset += bytes.len() as u64;
            }
            Floor::default().check_space(&file, 1, 0)?;
        }
        Ok(())
    }
}

/// Writes all but the blocks of zeros. restic's format does not record holes.
fn write_sparse(file: &File, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
    let (mut unwritten, mut at) = (0, 0);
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
