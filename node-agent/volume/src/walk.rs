//! Visits the files of a volume while containers may be changing them. Each name is resolved in its open
//! directory, through no symlink, so a directory that is swapped for one leads nowhere.
//!
//! A container chooses how deep its trees are. So the walk keeps one directory open, and builds no whole
//! paths.

use std::{
    ffi::{OsStr, OsString},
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

/// The longest path that a message shows whole.
const MAX_SHOWN_BYTES: usize = 300;

/// A file, directory or symlink.
pub(super) struct Entry {
    /// The path for messages. It starts with `.` for the root, or with `...` if its start is left out.
    pub path: PathBuf,
    /// The number of directories above the entry, including the root.
    pub depth: usize,
    /// Opened with `O_PATH`.
    pub fd: OwnedFd,
    pub stat: Stat,
}

impl Entry {
    /// Opens the root of a volume.
    pub fn root(path: &Path) -> io::Result<Self> {
        let fd = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self {
            path: ".".into(),
            depth: 0,
            stat: fstat(&fd)?,
            fd,
        })
    }

    /// Returns the name in its directory, which is empty for the root.
    pub fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Returns a path that names this very inode, for the calls that refuse an `O_PATH` descriptor. Not for
    /// symlinks.
    pub fn pinned(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd()).into()
    }

    /// Returns the names in a directory, in descending order; none for other kinds.
    fn children(&self) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        if self.kind() == FileType::Directory {
            let readable = openat(&self.fd, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
            for entry in Dir::new(readable)? {
                match entry?.file_name().to_bytes() {
                    b"." | b".." => {}
                    name => names.push(OsStr::from_bytes(name).to_owned()),
                }
            }
        }
        names.sort_unstable_by(|a, b| b.cmp(a));
        // A directory that changes can list a name twice.
        names.dedup();
        Ok(names)
    }
}

/// Yields everything below `root` in sorted order, a directory before its contents. Skips mount points and
/// files that disappear. An error names its path, and the walk can go on after it.
pub(super) fn walk(root: &Entry) -> io::Result<Walk<'_>> {
    Ok(Walk {
        levels: vec![Level::new(root, root.children()?)],
        current: root.fd.try_clone()?,
        root,
    })
}

pub(super) struct Walk<'a> {
    root: &'a Entry,
    /// The directories that the walk is in, the root first.
    levels: Vec<Level>,
    /// The last of those directories.
    current: OwnedFd,
}

struct Level {
    /// See [`Entry::path`].
    path: PathBuf,
    identity: (u64, u64),
    /// The names that are yet to be visited, the next one last.
    pending: Vec<OsString>,
}

impl Level {
    fn new(dir: &Entry, pending: Vec<OsString>) -> Self {
        Self {
            path: dir.path.clone(),
            identity: (dir.stat.st_dev, dir.stat.st_ino),
            pending,
        }
    }

    /// Opens a name in `dir`, if it still leads to this directory.
    fn reopen(&self, dir: &OwnedFd, name: &OsStr) -> io::Result<Option<OwnedFd>> {
        Ok(match open_in(dir, name)? {
            Some((fd, stat)) if (stat.st_dev, stat.st_ino) == self.identity => Some(fd),
            _ => None,
        })
    }
}

impl Walk<'_> {
    fn visit(&mut self, name: &OsStr, path: PathBuf) -> io::Result<Option<Entry>> {
        let Some((fd, stat)) = open_in(&self.current, name)? else {
            return Ok(None);
        };
        let depth = self.levels.len();
        let entry = Entry {
            path,
            depth,
            fd,
            stat,
        };
        let children = entry.children()?;
        if !children.is_empty() {
            self.current = entry.fd.try_clone()?;
            self.levels.push(Level::new(&entry, children));
        }
        Ok(Some(entry))
    }

    /// Opens the last level again, after the walk has left its child.
    fn ascend(&mut self) -> io::Result<()> {
        let Some(level) = self.levels.last() else {
            return Ok(());
        };
        if let Some(parent) = level.reopen(&self.current, OsStr::new(".."))? {
            self.current = parent;
            return Ok(());
        }
        // The child was moved or removed, so the way is found again from the root, as far as it exists.
        self.current = self.root.fd.try_clone()?;
        for depth in 1..self.levels.len() {
            let level = &self.levels[depth];
            let Some(dir) = level.reopen(&self.current, level.path.file_name().unwrap_or_default())? else {
                self.levels.truncate(depth);
                break;
            };
            self.current = dir;
        }
        Ok(())
    }
}

impl Iterator for Walk<'_> {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let level = self.levels.last_mut()?;
            let Some(name) = level.pending.pop() else {
                let left = self.levels.pop()?;
                if let Err(error) = self.ascend() {
                    self.levels.clear();
                    return Some(Err(at(&left.path, &error)));
                }
                continue;
            };
            let is_short = level.path.as_os_str().len() + name.len() < MAX_SHOWN_BYTES;
            let parent = if is_short { &level.path } else { Path::new("...") };
            let path = parent.join(&name);
            match self.visit(&name, path.clone()) {
                Ok(Some(entry)) => return Some(Ok(entry)),
                Ok(None) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Some(Err(at(&path, &error))),
            }
        }
    }
}

/// Opens one name of a directory with `O_PATH`. `None`: it is gone, or is a mount point.
fn open_in(dir: &OwnedFd, name: &OsStr) -> io::Result<Option<(OwnedFd, Stat)>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    match openat2(dir, name, flags, Mode::empty(), resolve) {
        Ok(fd) => {
            let stat = fstat(&fd)?;
            Ok(Some((fd, stat)))
        }
        Err(Errno::NOENT | Errno::XDEV) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Adds a path to an error's text.
pub(super) fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_directory_that_is_moved_out_during_the_walk_leads_to_nothing_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in [
            "root/a/b/c",
            "root/a/gone",
            "root/a/z",
            "root/z",
            "outside/z/secret",
        ] {
            fs::create_dir_all(path(name)).unwrap();
        }
        let root = Entry::root(&path("root")).unwrap();
        let mut seen = Vec::new();
        for entry in walk(&root).unwrap() {
            let entry = entry.unwrap();
            if entry.name() == "c" {
                fs::rename(path("root/a/b"), path("outside/b")).unwrap();
                fs::remove_dir(path("root/a/gone")).unwrap();
            }
            seen.push(format!("{} {}", entry.depth, entry.path.display()));
        }
        assert_eq!(seen, ["1 ./a", "2 ./a/b", "3 ./a/b/c", "2 ./a/z", "1 ./z"]);
    }
}
