//! A repository in a directory. Other machines write to it too, so no symlink below the base is followed.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _},
    ops::Range,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustix::{
    fs::{AtFlags, Mode, OFlags},
    io::Errno,
};
use skiff_support::AtomicFile;
use skiff_support::absence::if_present;

use super::Depth;
use crate::Error;

pub(super) struct Directory {
    path: PathBuf,
    /// The base, held open so that an unmount cannot divert writes to the disk below.
    base: File,
}

impl Directory {
    pub fn open(path: &Path) -> Result<Self, Error> {
        let base = File::open(path.join(".")).map_err(|source| Error::File {
            action: "open the directory",
            path: path.into(),
            source,
        })?;
        Ok(Self {
            path: path.into(),
            base,
        })
    }

    fn failed(&self, action: &'static str, path: &str, source: io::Error) -> Error {
        Error::File {
            action,
            path: self.path.join(path),
            source,
        }
    }

    fn resolve(&self, path: &str) -> io::Result<File> {
        let mut names = path.split_terminator('/');
        names.try_fold(self.base.try_clone()?, |parent, name| open(&parent, name))
    }

    /// Opens a directory, and durably creates it and its parents if they are missing.
    fn create_path(&self, path: &str) -> io::Result<File> {
        let mut at = self.base.try_clone()?;
        for name in path.split_terminator('/') {
            let parent = at;
            at = self.create_dir(&parent, name)?;
            parent.sync_all()?;
        }
        Ok(at)
    }

    fn create_dir(&self, parent: &File, name: &str) -> io::Result<File> {
        match rustix::fs::mkdirat(parent, name, Mode::from(0o777)) {
            Err(Errno::EXIST) => return open(parent, name),
            created => created?,
        }
        let dir = open(parent, name)?;
        // The directory gets the base's mode, because the volume's next owner may run as another user. A
        // failure is ignored, because some shares have no modes.
        rustix::fs::fchmod(
            &dir,
            (rustix::fs::fstat(&self.base)?.st_mode & 0o2777 | 0o700).into(),
        )
        .ok();
        Ok(dir)
    }

    /// Creates the directories that are missing, and replaces an empty one that another user has left.
    pub fn create_dirs(&self, parent: &str, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        let create = |at: &File, name: &str| match self.create_dir(at, name) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                rustix::fs::unlinkat(at, name, AtFlags::REMOVEDIR).map_err(|_| error)?;
                self.create_dir(at, name)
            }
            dir => dir,
        };
        let at = self
            .create_path(parent)
            .map_err(|error| self.failed("write to", parent, error))?;
        for name in names {
            create(&at, &name).map_err(|error| self.failed("create", &format!("{parent}/{name}"), error))?;
        }
        Ok(())
    }

    pub fn read(&self, path: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let read = self.resolve(path).and_then(|mut file| {
            let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
            let mut bytes = Vec::with_capacity(length as usize);
            file.seek(io::SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        });
        if_present(read).map_err(|error| self.failed("read", path, error))
    }

    pub fn write(&self, path: &str, bytes: &[u8]) -> Result<(), Error> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let written = self
            .create_path(dir)
            .and_then(|dir| AtomicFile::new(&path_of(&dir).join(name)).write(bytes));
        written.map_err(|error| self.failed("write to", dir, error))
    }

    pub fn delete(&self, path: &str) -> Result<(), Error> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let deleted = self
            .resolve(dir)
            .and_then(|dir| fs::remove_file(path_of(&dir).join(name)).and_then(|()| dir.sync_all()));
        if_present(deleted)
            .map(drop)
            .map_err(|error| self.failed("delete", path, error))
    }

    pub fn list(&self, path: &str, depth: Depth) -> Result<Vec<(String, u64)>, Error> {
        let failed = |error| self.failed("list", path, error);
        let mut found = Vec::new();
        let Some(dir) = if_present(self.resolve(path)).map_err(failed)? else {
            return Ok(found);
        };
        for entry in if_present(fs::read_dir(path_of(&dir)))
            .map_err(failed)?
            .into_iter()
            .flatten()
        {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            match if_present(entry.metadata()).map_err(failed)? {
                Some(metadata) if depth == Depth::Deep && metadata.is_dir() => {
                    found.extend(self.list(&format!("{path}/{name}"), Depth::Shallow)?)
                }
                metadata => found.extend(metadata.map(|metadata| (name, metadata.len()))),
            }
            if found.len() > depth.max_entries() {
                return Err(Error::TooLarge(path.into()));
            }
        }
        Ok(found)
    }
}

fn open(parent: &File, name: &str) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?.into())
}

fn path_of(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}
