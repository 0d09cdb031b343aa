//! Recursive deletion that never crosses a mount point.
//!
//! `std::fs::remove_dir_all` descends into mounts, so a volume that failed to unmount loses its data.
//! Comparing device numbers, as `rm --one-file-system` does, misses bind mounts of the same filesystem.
//! `RESOLVE_NO_XDEV` catches both, atomically with the open. Source: openat2(2).

use std::{
    ffi::{OsStr, OsString},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, Dir, Mode, OFlags, ResolveFlags, fstat, openat, openat2, unlinkat},
    io::Errno,
};

/// Removes a file, a symlink or a directory tree of any depth. A missing `path` is not an error. Blocks.
///
/// A mount point, `path` itself included, is left in place with its contents and its parent directories.
/// Directories that their owner may not read, write or search are given those permissions first.
///
/// # Errors
/// The first failure, with its path, after everything else has been removed. `ResourceBusy` for a mount
/// point.
pub fn remove(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(describe(path, Errno::INVAL));
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let current = match rustix::fs::open(Path::new(".").join(parent), flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened.map_err(|errno| describe(path, errno))?,
    };
    let mut walk = Walk {
        current,
        path: parent.to_owned(),
        pending: vec![name.to_owned()],
        ancestors: Vec::new(),
        first_error: None,
    };
    loop {
        if let Some(name) = walk.pending.pop() {
            let result = walk.unlink_or_descend(&name);
            walk.record(&name, result);
        } else if let Some(ancestor) = walk.ancestors.pop() {
            walk.ascend(ancestor).map_err(|errno| describe(path, errno))?;
        } else {
            return walk.first_error.map_or(Ok(()), Err);
        }
    }
}

/// A depth-first walk without recursion and with one open directory: a container chooses how deep its trees
/// are.
struct Walk {
    current: OwnedFd,
    /// Path of `current`, for messages only.
    path: PathBuf,
    /// Entries of `current` that have not been visited.
    pending: Vec<OsString>,
    ancestors: Vec<Ancestor>,
    first_error: Option<io::Error>,
}

struct Ancestor {
    identity: (u64, u64),
    pending: Vec<OsString>,
    /// The entry through which the walk descended.
    child: OsString,
}

impl Walk {
    fn unlink_or_descend(&mut self, name: &OsStr) -> Result<(), Errno> {
        match unlinkat(&self.current, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => (),
            done => return done,
        }
        // An empty directory need not be readable; overlayfs leaves one of mode 0.
        if unlinkat(&self.current, name, AtFlags::REMOVEDIR).is_ok() {
            return Ok(());
        }
        let child = self.open(name)?;
        if !Mode::from_raw_mode(fstat(&child)?.st_mode).contains(Mode::RWXU) {
            // By descriptor, because the name may be a symlink by now. If this fails and matters, the next
            // steps fail too.
            let _ = rustix::fs::chmod(format!("/proc/self/fd/{}", child.as_raw_fd()), Mode::RWXU);
        }
        let readable = openat(&child, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        let mut entries = Vec::new();
        for entry in Dir::new(readable)? {
            match entry?.file_name().to_bytes() {
                b"." | b".." => (),
                entry => entries.push(OsStr::from_bytes(entry).to_owned()),
            }
        }
        self.ancestors.push(Ancestor {
            identity: identity(&self.current)?,
            pending: std::mem::replace(&mut self.pending, entries),
            child: name.to_owned(),
        });
        self.current = child;
        self.path.push(name);
        Ok(())
    }

    /// Returns to the parent and removes the directory just left.
    fn ascend(&mut self, ancestor: Ancestor) -> Result<(), Errno> {
        let parent = self.open(OsStr::new(".."))?;
        // If the directory was moved meanwhile, `..` may be outside the tree.
        if identity(&parent)? != ancestor.identity {
            return Err(Errno::STALE);
        }
        self.current = parent;
        self.pending = ancestor.pending;
        self.path.pop();
        let result = unlinkat(&self.current, &ancestor.child, AtFlags::REMOVEDIR);
        self.record(&ancestor.child, result);
        Ok(())
    }

    fn open(&self, name: &OsStr) -> Result<OwnedFd, Errno> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS;
        openat2(&self.current, name, flags, Mode::empty(), resolve)
    }

    fn record(&mut self, name: &OsStr, result: Result<(), Errno>) {
        if let Err(errno) = result
            && errno != Errno::NOENT
            && self.first_error.is_none()
        {
            self.first_error = Some(describe(&self.path.join(name), errno));
        }
    }
}

fn identity(directory: &OwnedFd) -> Result<(u64, u64), Errno> {
    fstat(directory).map(|stat| (stat.st_dev, stat.st_ino))
}

fn describe(path: &Path, errno: Errno) -> io::Error {
    match errno {
        Errno::XDEV | Errno::BUSY => io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("{path:?} is a mount point and was not removed; unmount it first"),
        ),
        _ => io::Error::new(errno.kind(), format!("remove {path:?}: {errno}")),
    }
}

#[cfg(test)]
mod tests;
