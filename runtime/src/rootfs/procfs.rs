//! Ensures that a container's `/proc` and `/sys` are genuine, at their own paths, and not partly mounted
//! over.
//!
//! Later writes below `/proc` (labels, `oom_score_adj`) and the masks there must reach the kernel's files. An
//! image or a volume that could substitute its own would defeat both.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Component, Path, PathBuf},
};

use rustix::fs::OFlags;
use skiff_sys::path::{Kind, make_in_root, make_without_symlinks, open_without_symlinks};

use super::{Root, fd_path};
use crate::error::invalid;

/// Files below `/proc` that may be mounted over, as file systems do that show a container its own share of
/// the host.
const MOUNTABLE_PROC_FILES: &[&str] = &[
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "slabinfo",
    "stat",
    "swaps",
    "sys/kernel/ns_last_pid",
    "uptime",
];

pub(crate) fn is_procfs(fd: impl AsFd) -> io::Result<bool> {
    Ok(rustix::fs::fstatfs(fd)?.f_type == libc::PROC_SUPER_MAGIC)
}

/// An open mount point.
#[derive(Debug)]
pub(super) struct Target {
    pub fd: OwnedFd,
    /// The mount point's path, if that is known because it contains no symlink.
    place: Option<PathBuf>,
}

impl Root<'_> {
    /// Opens the mount point for procfs or sysfs, which must be a directory that is reached without symlinks.
    pub(super) fn plain_directory(&self, destination: &Path) -> io::Result<Target> {
        let refused = || invalid(format!("{destination:?} must be mounted on ordinary directory"));
        let found = match self.target_without_symlinks(destination, Kind::Directory) {
            Err(e) if e.raw_os_error() == Some(libc::ELOOP) => return Err(refused()),
            done => done?.ok_or_else(refused)?,
        };
        if super::is_directory(&found.fd)? {
            Ok(found)
        } else {
            Err(refused())
        }
    }

    /// Opens a mount point, creating it if it is missing.
    pub(super) fn target(&self, destination: &Path, kind: Kind) -> io::Result<Target> {
        // If the quick way fails, the general one reports the error.
        if let Ok(Some(found)) = self.target_without_symlinks(destination, kind) {
            return Ok(found);
        }
        let fd = make_in_root(self.fd.as_fd(), destination, kind)?;
        Ok(Target { fd, place: None })
    }

    /// The fast path of [`Root::target`] for the usual path without symlinks; `None` for a path with `..`.
    fn target_without_symlinks(&self, destination: &Path, kind: Kind) -> io::Result<Option<Target>> {
        if destination.components().any(|c| c == Component::ParentDir) {
            return Ok(None);
        }
        let open = || open_without_symlinks(self.fd.as_fd(), destination, OFlags::PATH);
        let fd = match open() {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let made = match kind {
                    Kind::Directory => make_without_symlinks(self.fd.as_fd(), destination),
                    Kind::File => None,
                };
                match made {
                    Some(made) => made,
                    None => {
                        make_in_root(self.fd.as_fd(), destination, kind)?;
                        open()?
                    }
                }
            }
            done => done?,
        };
        let place = Path::new("/").join(destination).components().collect();
        Ok(Some(Target {
            fd,
            place: Some(place),
        }))
    }

    /// Rejects a mount that would cover the root or a part of `/proc`, or all of `/proc` with anything but
    /// procfs. `is_procfs` is called only if needed, and returns whether the mount is a procfs.
    pub(super) fn check_target(
        &self,
        target: &Target,
        is_procfs: impl FnOnce() -> io::Result<bool>,
    ) -> io::Result<()> {
        let place = match &target.place {
            Some(place) => place.clone(),
            None => self.inside(&target.fd)?,
        };
        let refused = |why: &str| Err(invalid(format!("{place:?} cannot be mounted because it {why}")));
        if place == Path::new("/") {
            return refused("is on the top of rootfs");
        }
        match place.strip_prefix("/proc") {
            Err(_) => Ok(()),
            Ok(all) if all.as_os_str().is_empty() => {
                if is_procfs()? {
                    Ok(())
                } else {
                    refused("is not of type proc")
                }
            }
            Ok(below) if MOUNTABLE_PROC_FILES.iter().any(|file| below == Path::new(file)) => Ok(()),
            Ok(_) => refused("is inside /proc"),
        }
    }

    /// The path of an open file as the container will see it.
    fn inside(&self, fd: &OwnedFd) -> io::Result<PathBuf> {
        let root = std::fs::read_link(fd_path(&self.fd))?;
        let path = std::fs::read_link(fd_path(fd))?;
        let below = path
            .strip_prefix(root)
            .map_err(|_| invalid(format!("{path:?} lies outside the root file system")))?;
        Ok(Path::new("/").join(below))
    }
}
