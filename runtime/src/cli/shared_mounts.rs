//! The mounts of a container without its own mount namespace. These mounts are visible throughout the
//! creator's namespace and are removed with the container. All lie below one mount: the rootfs, bound onto
//! itself. The prior state is recorded before anything is mounted, so that `delete --force` finds the mounts
//! of an interrupted creation.

use std::{
    io,
    path::{Path, PathBuf},
};

use oci_spec::runtime::{LinuxNamespaceType, Spec};
use rustix::{
    fs::{AtFlags, CWD, StatxFlags},
    mount::UnmountFlags,
};

use serde::{Deserialize, Serialize};

use crate::error::Context;

/// The mount state before the container was created.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SharedMounts {
    rootfs: PathBuf,
    /// The id of the mount that the root file system lay on.
    before: u64,
}

impl SharedMounts {
    /// `None` for a container with a mount namespace.
    pub fn from_spec(spec: &Spec, rootfs: &Path) -> io::Result<Option<Self>> {
        if crate::container::listed_namespace(spec, LinuxNamespaceType::Mount).is_some() {
            return Ok(None);
        }
        Ok(Some(SharedMounts {
            rootfs: rootfs.to_owned(),
            before: mount_at(rootfs)?,
        }))
    }

    /// The id of the mount that the container has made.
    pub fn made(&self) -> io::Result<Option<u64>> {
        let now = mount_at(&self.rootfs)?;
        Ok((now != self.before).then_some(now))
    }

    /// Unmounts whatever the container has mounted so far.
    pub fn undo(&self) -> io::Result<()> {
        unmount(&self.rootfs, self.made()?)
    }
}

/// Unmounts `mount` recursively, if it is still the topmost mount at `rootfs`.
pub(super) fn unmount(rootfs: &Path, mount: Option<u64>) -> io::Result<()> {
    match mount {
        // A mount that cannot be identified may be somebody else's, so it stays.
        Some(mount) if mount_at(rootfs).is_ok_and(|now| now == mount) => {
            rustix::mount::unmount(rootfs, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
                .context(|| format!("unmount {rootfs:?}"))
        }
        _ => Ok(()),
    }
}

/// Returns the id of the topmost mount at a path. Source: statx(2), Linux 5.8.
fn mount_at(path: &Path) -> io::Result<u64> {
    let found = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::MNT_ID)
        .context(|| format!("inspect the mount of {path:?}"))?;
    Ok(found.stx_mnt_id)
}
