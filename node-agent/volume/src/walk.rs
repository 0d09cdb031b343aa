//! Visits the files of a volume while containers may be changing them. The kernel resolves every path below
//! the volume's root, so a directory that is swapped for a symlink leads nowhere.

use std::{
    ffi::OsStr,
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, open, openat, openat2},
    io::Errno,
};

/// A file, directory or symlink.
pub(super) struct Entry {
    /// Relative to the root, which is `.`.
    pub path: PathBuf,
    /// Opened with `O_PATH`.
    pub fd: OwnedFd,
    pub stat: Stat,
}

impl Entry {
    /// Opens the root of a volume.
    pub fn root(path: &Path) -> io::Result<Self> {
        let fd = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        Self::new(".".into(), fd)
    }

    fn new(path: PathBuf, fd: OwnedFd) -> io::Result<Self> {
        let stat = fstat(&fd)?;
        Ok(Self { path, fd, stat })
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Returns a path that names this very inode, for the calls that refuse an `O_PATH` descriptor. Not for
    /// symlinks.
    pub fn pinned(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd()).into()
    }

    /// Opens a path below this root. `None`: it is gone, is a mount point, or leads through a symlink.
    pub fn below(&self, path: &Path) -> io::Result<Option<Self>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        match openat2(&self.fd, path, flags, Mode::empty(), resolve) {
            Ok(fd) => Self::new(path.to_owned(), fd).map(Some),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Returns the paths in a directory, in descending order; none for other kinds.
    fn children(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        if self.kind() == FileType::Directory {
            let readable = openat(&self.fd, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
            for entry in Dir::new(readable)? {
                match entry?.file_name().to_bytes() {
                    b"." | b".." => {}
                    name => paths.push(self.path.join(OsStr::from_bytes(name))),
                }
            }
        }
        paths.sort_unstable_by(|a, b| b.cmp(a));
        Ok(paths)
    }
}

/// Yields everything below `root` in sorted order, a directory before its contents. Skips mount points and
/// files that disappear. An error names its path, and the walk can go on after it.
pub(super) fn walk(root: &Entry) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
    let mut pending = root.children()?;
    Ok(std::iter::from_fn(move || {
        loop {
            let path = pending.pop()?;
            let mut visit = || {
                let entry = root.below(&path)?;
                pending.extend(entry.as_ref().map_or(Ok(Vec::new()), Entry::children)?);
                Ok(entry)
            };
            match visit() {
                Ok(Some(entry)) => return Some(Ok(entry)),
                Ok(None) => {}
                Err::<_, io::Error>(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Some(Err(at(&path, &error))),
            }
        }
    }))
}

/// Adds a path to an error's text.
pub(super) fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path:?}: {error}"))
}
