//! Masked and read-only paths.

use std::{
    collections::HashSet,
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use rustix::fs::{FileType, Mode, OFlags, Stat};
use skiff_sys::path::open_in_root;

use super::{Depth, Root, attach, copy_of, mounts, open_path, options::Options, set_read_only};
use crate::error::{Context, invalid};

/// Whether the file is the null device, whatever its name.
pub(crate) fn is_null(found: &Stat) -> bool {
    FileType::from_raw_mode(found.st_mode) == FileType::CharacterDevice
        && found.st_rdev == rustix::fs::makedev(1, 3)
}

/// Checks that a file opened as `/dev/null` is that device.
pub(crate) fn check_null(opened: &OwnedFd) -> io::Result<()> {
    if is_null(&rustix::fs::fstat(opened)?) {
        Ok(())
    } else {
        Err(invalid("/dev/null is not the null device"))
    }
}

/// The sources that are mounted over masked paths, created on first use.
#[derive(Debug, Default)]
pub(super) struct MaskSources {
    null: Option<OwnedFd>,
    /// One empty read-only tmpfs, bound everywhere.
    empty: Option<OwnedFd>,
}

impl MaskSources {
    /// The host's null device.
    fn null(&mut self) -> io::Result<&OwnedFd> {
        match &mut self.null {
            Some(null) => Ok(null),
            missing => {
                let null = open_path(Path::new("/dev/null"))?;
                // No container can have replaced the host's /dev/null, but check anyway, in case the runtime
                // itself uses a container's.
                check_null(&null)?;
                Ok(missing.insert(null))
            }
        }
    }

    /// Returns a detached mount of an empty directory.
    fn empty(&mut self) -> io::Result<OwnedFd> {
        if let Some(empty) = &self.empty {
            return copy_of(empty, Depth::Single);
        }
        let options = Options {
            data: vec!["mode=755".into(), "nr_inodes=2".into()],
            ..Default::default()
        };
        let tmpfs = mounts::new_file_system("tmpfs", Some(Path::new("tmpfs")), &options)
            .context(|| "mount an empty tmpfs".into())?;
        set_read_only(&tmpfs, Depth::Single)?;
        // Later masks are clones of the attached mount.
        self.empty = Some(tmpfs.try_clone()?);
        Ok(tmpfs)
    }
}

impl Root<'_> {
    /// Masks `masked` and makes `readonly` read-only. Missing paths are not an error.
    pub fn hide<'a>(
        &mut self,
        masked: impl Iterator<Item = &'a String>,
        readonly: impl Iterator<Item = &'a String>,
    ) -> io::Result<()> {
        for path in readonly {
            self.make_read_only(path)
                .context(|| format!("make {path:?} read-only"))?;
        }
        let mut hidden = HashSet::new();
        for path in masked.filter(|path| hidden.insert(path.as_str())) {
            let Some(target) = self.open_if_there(path)? else {
                continue;
            };
            let cover = if FileType::from_raw_mode(rustix::fs::fstat(&target)?.st_mode).is_dir() {
                self.covers.empty()?
            } else {
                copy_of(self.covers.null()?, Depth::Single)?
            };
            attach(&cover, &target).context(|| format!("mask {path:?}"))?;
        }
        Ok(())
    }

    fn make_read_only(&mut self, path: &str) -> io::Result<()> {
        let Some(target) = self.open_if_there(path)? else {
            return Ok(());
        };
        let copy = copy_of(&target, Depth::Recursive)?;
        set_read_only(&copy, Depth::Recursive)?;
        attach(&copy, &target)
    }

    fn open_if_there(&self, path: &str) -> io::Result<Option<OwnedFd>> {
        match open_in_root(self.fd.as_fd(), Path::new(path), OFlags::PATH, Mode::empty()) {
            Ok(fd) => Ok(Some(fd)),
            Err(e)
                if matches!(
                    e.raw_os_error(),
                    Some(libc::ENOENT | libc::ENOTDIR | libc::EACCES)
                ) =>
            {
                Ok(None)
            }
            Err(e) => Err(e).context(|| format!("open {path:?} in the container")),
        }
    }
}
