//! Temporary files and directories that the next process removes if their owner is killed.
//!
//! One rule covers them all: a temporary entry is named `.skiff-tmp-` and 16 hexadecimal digits, and its
//! owner holds a lock on it. [`sweep`] removes such entries whose lock is free, and creating one sweeps its
//! directory first. The kernel releases the lock when the owner ends, so no clock or PID is involved.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! let scratch = skiff_support::Temporary::dir(dir.path())?;
//! std::fs::write(scratch.path().join("part"), "text")?;
//! # std::io::Result::Ok(())
//! ```

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd as _,
        unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, CWD, Mode, OFlags};

const PREFIX: &str = ".skiff-tmp-";
const DIGITS: usize = 16;

/// A locked temporary file or directory. Dropping it removes it, unless it has been renamed.
#[derive(Debug)]
pub struct Temporary {
    path: PathBuf,
    file: File,
}

impl Temporary {
    /// Creates an empty file in `dir`, with this mode less the umask. Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn file(dir: &Path, mode: u32) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(mode);
        Self::create(dir, |path| options.open(path).map(Some))
    }

    /// Creates an empty directory in `parent`, with access for its owner only. Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn dir(parent: &Path) -> io::Result<Self> {
        Self::create(parent, |path| {
            DirBuilder::new().mode(0o700).create(path)?;
            crate::absence::if_present(open(path))
        })
    }

    /// Gives a temporary name in `dir` to a file that was opened with `O_TMPFILE`. Blocks.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn name(dir: &Path, file: &File) -> io::Result<Self> {
        // The file is locked before it has a name, so no sweep removes it: it could not be linked again.
        let _ = file.lock();
        Self::create(dir, |path| {
            link(file, path).and_then(|()| file.try_clone()).map(Some)
        })
    }

    /// `make` creates and opens the entry. It returns `None` if the entry was gone before it was open.
    fn create(dir: &Path, make: impl Fn(&Path) -> io::Result<Option<File>>) -> io::Result<Self> {
        sweep(dir);
        // Another process may sweep the entry between its creation and its lock.
        loop {
            let path = dir.join(format!("{PREFIX}{:0DIGITS$x}", rand::random::<u64>()));
            let Some(file) = make(&path)? else { continue };
            let temporary = Self { path, file };
            // On a file system without locks, a sweep cannot lock the entry either, and leaves it.
            while temporary
                .file
                .lock()
                .is_err_and(|error| error.kind() == ErrorKind::Interrupted)
            {}
            if temporary.path.try_exists()? {
                return Ok(temporary);
            }
        }
    }

    /// Returns the entry's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the open file or directory.
    pub fn as_file_mut(&mut self) -> &mut File {
        &mut self.file
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // If the removal fails, the next sweep tries again.
        let _ = skiff_sys::tree::remove(&self.path);
    }
}

/// Gives a name to a file that was opened with `O_TMPFILE`. Source: open(2).
///
/// # Errors
/// `AlreadyExists` if `path` does, and those of the file system.
pub fn link(file: &File, path: &Path) -> io::Result<()> {
    let source = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(rustix::fs::linkat(
        CWD,
        source,
        CWD,
        path,
        AtFlags::SYMLINK_FOLLOW,
    )?)
}

/// Whether this is the name of a [`Temporary`].
pub fn is_temporary(name: &OsStr) -> bool {
    let digits = name.as_encoded_bytes().strip_prefix(PREFIX.as_bytes());
    digits.is_some_and(|digits| digits.len() == DIGITS && digits.iter().all(u8::is_ascii_hexdigit))
}

/// Removes the temporary entries of `dir` whose owners have ended. An entry that cannot be inspected, locked
/// or removed stays for the next sweep. Blocks.
pub fn sweep(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if is_temporary(&entry.file_name()) {
            let _ = remove_if_abandoned(dir, &entry.path());
        }
    }
}

fn remove_if_abandoned(dir: &Path, path: &Path) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    // In a shared directory such as /tmp, the entries of other users are left to them.
    let is_own = [rustix::process::geteuid().as_raw(), dir.metadata()?.uid()].contains(&found.uid());
    if !is_own || !(found.is_file() || found.is_dir()) {
        return Ok(());
    }
    let file = open(path)?;
    // The lock is shared, because NFS grants an exclusive one only to a writer.
    file.try_lock_shared()?;
    skiff_sys::tree::remove(path)
}

/// Opens an entry without following a link, or waiting for the writer of a pipe.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn count(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn the_next_temporary_removes_what_a_killed_owner_has_left() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(".skiff-tmp-0123456789abcdef"), "part").unwrap();
        fs::create_dir_all(dir.path().join(".skiff-tmp-fedcba9876543210/pki")).unwrap();
        let next = Temporary::file(dir.path(), 0o600).unwrap();
        assert_eq!(count(dir.path()), 1);
        drop(next);
        assert_eq!(count(dir.path()), 0);
    }

    #[test]
    fn a_sweep_spares_running_owners_and_the_files_of_the_user() {
        let dir = tempfile::tempdir().unwrap();
        let place = |name: &str| dir.path().join(name);
        for name in [".skiff-tmp-notes", ".skiff-tmp-0123456789abcdef.txt", "a.tmp"] {
            fs::write(place(name), "mine").unwrap();
        }
        symlink("a.tmp", place(".skiff-tmp-0123456789abcdef")).unwrap();
        let _file = Temporary::file(dir.path(), 0o600).unwrap();
        let _dir = Temporary::dir(dir.path()).unwrap();
        sweep(dir.path());
        assert_eq!(count(dir.path()), 6);
    }

    #[test]
    fn concurrent_sweeps_never_take_an_entry_from_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let work = || {
            for _ in 0..200 {
                let scratch = Temporary::dir(dir.path()).unwrap();
                let file = Temporary::file(dir.path(), 0o600).unwrap();
                fs::rename(file.path(), scratch.path().join("file")).unwrap();
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(work);
            }
        });
        assert_eq!(count(dir.path()), 0);
    }
}
