//! Writes and deletes scheduled backups at their destination.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use skiff_support::AtomicFile;

use super::s3::Remote;

/// The disk space that the store may use beyond a multiple of its data: see `docs/internals/store.md`,
/// Checkpoints.
const LOG_ALLOWANCE_BYTES: u64 = 64 << 20;

pub(super) enum Destination {
    Directory(PathBuf),
    S3 {
        remote: Box<Remote>,
        /// The directory that holds a backup during its upload, in a file without a name.
        staging: PathBuf,
    },
}

impl Destination {
    pub fn name(&self) -> String {
        match self {
            Self::Directory(dir) => dir.display().to_string(),
            Self::S3 { remote, .. } => remote.url(),
        }
    }

    /// Stores the output of `fill`, about `bytes` long, completely or not at all.
    pub fn put(&self, name: &str, bytes: u64, fill: impl FnOnce(&mut File) -> io::Result<()>) -> Result<()> {
        match self {
            Self::Directory(dir) => require_space(dir, bytes)
                .and_then(|()| AtomicFile::new(&dir.join(name)).private().write_with(fill))
                .with_context(|| format!("write to {dir:?}")),
            Self::S3 { remote, staging } => {
                let stage = |dir: &Path| require_space(dir, bytes).and_then(|()| tempfile::tempfile_in(dir));
                // The backup is encrypted, so it may be staged in the temporary directory if the data disk is
                // full.
                let file = stage(staging)
                    .or_else(|error| stage(&std::env::temp_dir()).map_err(|_| error))
                    .and_then(|mut file| fill(&mut file).map(|()| file))
                    .with_context(|| format!("write to {staging:?}"))?;
                Ok(remote.put(name, file)?)
            }
        }
    }

    /// Frees the space of a [`Self::put`] that was killed.
    pub fn discard_unfinished(&self, name: &str) {
        if let Self::Directory(dir) = self {
            // The file is usually missing. One that cannot be removed only costs space.
            let _ = fs::remove_file(dir.join(format!("{name}.tmp")));
        }
    }

    /// Deletes a backup, if it exists.
    pub fn delete(&self, name: &str) -> Result<()> {
        match self {
            Self::Directory(dir) => match fs::remove_file(dir.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => Ok(removed?),
            },
            Self::S3 { remote, .. } => Ok(remote.delete(name)?),
        }
    }
}

/// Fails unless the disk has room for a backup of `bytes`, a checkpoint and as much log, because the store
/// may share the disk.
fn require_space(dir: &Path, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let needed = 3 * bytes + LOG_ALLOWANCE_BYTES;
    // Some network filesystems report no size.
    if free >= needed || disk.f_blocks == 0 {
        return Ok(());
    }
    let [free, needed] = [free, needed].map(crate::output::amount);
    Err(io::Error::new(
        ErrorKind::StorageFull,
        format!("{free} are free, and a backup starts only with {needed}"),
    ))
}
