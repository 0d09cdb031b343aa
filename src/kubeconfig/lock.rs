//! The lock file that kubectl creates while it changes a kubeconfig.
//!
//! The file's existence is the lock, so one that a killed process leaves blocks every later writer. skiff
//! therefore marks its own with the sticky bit, which the file has from its creation on, and holds a flock(2)
//! on it. A marked file without that is abandoned, and the next writer takes it over.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use crate::paths::if_present;

/// How long another program may hold the lock. Scripts create several clusters at once.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MARK: u32 = 0o1000;

/// The held lock of a kubeconfig.
pub(super) struct Lock {
    path: PathBuf,
    _file: File,
}

impl Lock {
    pub fn take(target: &Path) -> Result<Self> {
        let path = target.with_added_extension("lock");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut options = File::options();
            let taken = match options
                .write(true)
                .create_new(true)
                .mode(MARK | 0o600)
                .open(&path)
            {
                Ok(file) => match file.try_lock() {
                    // Without flock(2), nobody takes the file over either.
                    Err(fs::TryLockError::Error(_)) => Ok(Some(Self::new(&path, file))),
                    _ => Self::hold(&path, file),
                },
                // A file that cannot be opened is another user's.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    Ok(Self::adopt(&path).unwrap_or(None))
                }
                Err(error) => Err(error),
            };
            if let Some(lock) = taken.with_context(|| format!("create {path:?}"))? {
                return Ok(lock);
            }
            ensure!(
                Instant::now() < deadline,
                "another program is changing {target:?}; if none is, remove {path:?}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Removes the lock file of `target` if a killed skiff has left it.
    pub fn remove_abandoned(target: &Path) {
        // If the file stays, the next writer's error names it.
        drop(Self::adopt(&target.with_added_extension("lock")));
    }

    /// Takes over the lock file if it is abandoned.
    fn adopt(path: &Path) -> io::Result<Option<Self>> {
        if !path.symlink_metadata()?.is_file() {
            return Ok(None);
        }
        let file = File::options().write(true).open(path)?;
        if file.metadata()?.mode() & MARK == 0 {
            return Ok(None);
        }
        Self::hold(path, file)
    }

    /// Locks an open lock file. Returns `None` if another process holds it, or has removed it meanwhile.
    fn hold(path: &Path, file: File) -> io::Result<Option<Self>> {
        if file.try_lock().is_err() {
            return Ok(None);
        }
        let inode = file.metadata()?.ino();
        match if_present(path.symlink_metadata())? {
            Some(found) if found.ino() == inode => Ok(Some(Self::new(path, file))),
            _ => Ok(None),
        }
    }

    fn new(path: &Path, file: File) -> Self {
        Self {
            path: path.to_owned(),
            _file: file,
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // If the lock file stays, the next writer takes it over.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_abandoned_lock_of_skiff_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("config");
        let path = dir.path().join("config.lock");
        let held = Lock::take(&target).unwrap();
        Lock::remove_abandoned(&target);
        assert!(path.exists());
        drop(held);
        for (mode, stays) in [(MARK | 0o600, false), (0o600, true)] {
            let mut options = File::options();
            options
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&path)
                .unwrap();
            Lock::remove_abandoned(&target);
            assert_eq!(path.exists(), stays);
        }
    }
}
