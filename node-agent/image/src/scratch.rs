//! Temporary directories in the store.

use std::{
    io,
    path::{Path, PathBuf},
};

/// A temporary directory that is removed on drop. Unlike `tempfile::TempDir`, it never deletes across a mount
/// point.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory with a random name that starts with `prefix`.
    pub fn create(parent: &Path, prefix: &str) -> io::Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix(prefix)
            .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .tempdir_in(parent)?;
        Ok(Self(dir.keep()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Renames the directory to `target`, where it stays. On failure it is removed.
    pub fn persist(mut self, target: &Path) -> io::Result<()> {
        std::fs::rename(&self.0, target)?;
        self.0.clear();
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !self.0.as_os_str().is_empty() {
            discard(&self.0);
        }
    }
}

/// Removes a temporary tree. A failure is only logged: the next sweep of the store tries again.
pub fn discard(path: &Path) {
    if let Err(error) = skiff_sys::tree::remove(path) {
        tracing::warn!(%error, "failed to remove temporary files of the image store");
    }
}
