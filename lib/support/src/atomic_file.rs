//! Replaces a file so that a reader, or a crash, finds either the old content or the new.
//!
//! [`AtomicFile::write_with`] is the main path: write `NAME.tmp`, fsync it, rename it, fsync the directory.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! skiff_support::AtomicFile::new(&dir.path().join("key")).private().write(b"secret")?;
//! # std::io::Result::Ok(())
//! ```

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::Temporary;

/// A pending replacement of one file. By default the file is durable, has the mode that the umask allows, and
/// has one writer at a time.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    mode: u32,
    is_synced: bool,
    is_volatile: bool,
    is_shared: bool,
}

impl<'a> AtomicFile<'a> {
    /// Prepares to replace or create `path`. Its directory must exist.
    pub fn new(path: &'a Path) -> Self {
        Self {
            path,
            mode: 0o666,
            is_synced: true,
            is_volatile: false,
            is_shared: false,
        }
    }

    /// Gives the file mode 0600 from its creation on.
    pub fn private(self) -> Self {
        Self { mode: 0o600, ..self }
    }

    /// Skips both fsyncs, for state that means nothing after a reboot.
    pub fn unsynced(self) -> Self {
        Self {
            is_synced: false,
            ..self
        }
    }

    /// Skips both fsyncs like [`Self::unsynced`], for a file that changes often. The write swaps the two
    /// files and removes the old one, because ext4 and btrfs write a file to disk when it is renamed over
    /// another. A power loss is likely to leave the file empty.
    pub fn volatile(self) -> Self {
        Self {
            is_volatile: true,
            ..self.unsynced()
        }
    }

    /// Allows several writers at once, by giving each a [`Temporary`] of its own instead of `NAME.tmp`. Each
    /// write lists the directory, to remove the files of killed writers.
    pub fn shared(self) -> Self {
        Self {
            is_shared: true,
            ..self
        }
    }

    /// Replaces the file's content with `bytes`. Blocks.
    ///
    /// # Errors
    /// As [`Self::write_with`].
    pub fn write(self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.write_with(|file| file.write_all(bytes.as_ref()))
    }

    /// Replaces the file's content with the output of `fill`. Blocks.
    ///
    /// # Errors
    /// Fails if `fill` or the file system does. The old content stays, unless only the fsync of the directory
    /// failed.
    pub fn write_with(self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        if self.is_shared {
            let mut temporary = Temporary::file(directory_of(self.path), self.mode)?;
            let path = temporary.path().to_owned();
            fill(temporary.as_file_mut())?;
            return self.publish(temporary.as_file_mut(), &path);
        }
        let temporary = self.path.with_added_extension("tmp");
        // A leftover temporary file may have another mode, or be a link. If its removal fails, so does the
        // exclusive creation.
        let _ = fs::remove_file(&temporary);
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(self.mode)
            .open(&temporary)?;
        let replaced = fill(&mut file).and_then(|()| self.publish(&file, &temporary));
        if replaced.is_err() {
            // The temporary file is removed because its space matters on a full disk.
            let _ = fs::remove_file(&temporary);
        }
        replaced
    }

    /// Puts the complete file, whose path is `temporary`, in the place of the old one.
    fn publish(&self, file: &File, temporary: &Path) -> io::Result<()> {
        if self.is_synced {
            file.sync_all()?;
            rename_synced(temporary, self.path)
        } else if self.is_volatile && self.swap(temporary) {
            // The temporary name holds the old content. If this removal fails, the next write removes it.
            let _ = fs::remove_file(temporary);
            Ok(())
        } else {
            fs::rename(temporary, self.path)
        }
    }

    /// Exchanges the temporary file with the old one. Returns false if there is no old file, or the file
    /// system cannot swap.
    fn swap(&self, temporary: &Path) -> bool {
        self.path.is_file() && renameat_with(CWD, temporary, CWD, self.path, RenameFlags::EXCHANGE).is_ok()
    }
}

/// Renames a file or directory that is on disk already, and fsyncs the directory of `to`. Blocks.
///
/// # Errors
/// Those of the file system.
pub fn rename_synced(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(directory_of(to))?.sync_all()
}

/// Returns the directory that holds a file, also if its path is a bare name.
pub fn directory_of(file: &Path) -> &Path {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn names(dir: &Path) -> Vec<std::ffi::OsString> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn a_failed_write_keeps_the_old_content_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        for file in [AtomicFile::new(&path), AtomicFile::new(&path).unsynced().shared()] {
            file.write("old").unwrap();
            let failed = file.write_with(|file| {
                file.write_all(b"ne")?;
                Err(io::ErrorKind::StorageFull.into())
            });
            assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
            assert_eq!(fs::read(&path).unwrap(), b"old");
            assert_eq!(names(dir.path()), ["state.json"]);
        }
    }

    #[test]
    fn a_volatile_file_is_replaced_like_any_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        let file = AtomicFile::new(&path).volatile();
        file.write("old").unwrap();
        let reader = File::open(&path).unwrap();
        file.write("new").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(names(dir.path()), ["state.json"]);
    }

    #[test]
    fn a_leftover_is_neither_followed_nor_lends_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let target = other.path().join("target");
        fs::write(&target, "untouched").unwrap();
        symlink(&target, dir.path().join("key.tmp")).unwrap();

        AtomicFile::new(&path).private().write("secret").unwrap();

        assert_eq!(fs::read(&path).unwrap(), b"secret");
        assert_eq!(
            path.symlink_metadata().unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(fs::read(&target).unwrap(), b"untouched");
        assert_eq!(names(dir.path()), ["key"]);
    }
}
