//! `Bidirectional` mount propagation. Source: mount_namespaces(7), "Shared subtrees".
//!
//! The agent's mounts are slaves of the host's and shared among themselves, so a container's mounts reach the
//! agent and other pods. To reach the host too, a container binds a peer of the host's own mount, which the
//! agent fetches from the host's namespace.
//!
//! Unmounting a peer would unmount the host's submounts. So each lies in a *holder*, a private tmpfs that
//! [`unmount`] knows by its extension and makes private with all its content first. Holders are in
//! `<data>/peers/<pod UID>`. The synchronous functions block.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::{
    fs::{AtFlags, CWD, StatxFlags, statx},
    mount::{MountPropagationFlags as Flags, mount_change},
};
use skiff_sys::mount_point::is_mount_point;

use crate::{
    error::Error,
    fs::{HOLDER, attach, clone_tree, list, remove_if_empty, tmpfs, unmount},
    plugin::Request,
};

/// The name of a scratch directory in its holder.
pub(crate) const SCRATCH_DIR: &str = "scratch";

/// The mount namespace that a root agent was started in.
#[derive(Debug)]
pub struct HostMounts(File);

impl HostMounts {
    /// Opens the caller's mount namespace.
    pub fn open() -> io::Result<Self> {
        File::open("/proc/self/ns/mnt").map(Self)
    }

    /// Returns a detached peer of the host's mounts at and below `path`; `None` if its mount is not shared.
    pub(crate) fn peer(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        let fetch = || {
            unshare(CloneFlags::CLONE_FS)?;
            setns(self.0.as_fd(), CloneFlags::CLONE_NEWNS)?;
            let id = match statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID) {
                // The path is on a mount that only the agent has.
                Err(rustix::io::Errno::NOENT) => return Ok(None),
                found => found?.stx_mnt_id,
            };
            let mounts = skiff_sys::mount_table::own()?;
            if !mounts.iter().any(|mount| mount.id == id && mount.is_shared) {
                return Ok(None);
            }
            clone_tree(path, None).map(Some)
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, fetch)?;
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

/// Returns the directory of the holders of the pod with the data directory `<data>/pods/<uid>`.
pub(crate) fn holders(pod_dir: &Path) -> PathBuf {
    let pods = pod_dir.parent().unwrap_or(pod_dir);
    pods.with_file_name("peers")
        .join(pod_dir.file_name().unwrap_or_default())
}

/// Removes the holders in `dir` whose names have this prefix, and `dir` if it is then empty.
pub(crate) fn release(dir: &Path, prefix: &str) -> io::Result<()> {
    for path in list(dir)? {
        if path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .starts_with(prefix)
        {
            unmount(&path)?;
            // This detaches the copies in containers that mount the data directory.
            fs::remove_dir(&path)?;
        }
    }
    remove_if_empty(dir);
    Ok(())
}

/// Makes an empty holder, in place of one that an interrupted start has left.
pub(crate) fn holder(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let name = format!("{name}.{HOLDER}");
    release(dir, &name)?;
    let path = dir.join(name);
    fs::create_dir_all(&path)?;
    tmpfs(&path, None, 0o755)?;
    mount_change(&path, Flags::PRIVATE)?;
    Ok(path)
}

/// For a `Bidirectional` volume that skiff stores, returns a mount that is shared only within its pod. Mounts
/// that containers leave in it then end with the pod, instead of preventing its removal. Idempotent.
pub(crate) async fn confine(request: &Request<'_>, path: PathBuf) -> Result<PathBuf, Error> {
    if !request.is_bidirectional() {
        return Ok(path);
    }
    let dir = holders(&request.dirs.data);
    let name = format!("_{}", request.volume.name);
    let leaf = if path == request.scratch_dir() {
        SCRATCH_DIR
    } else {
        "claim"
    };
    request
        .on_pod_dir(move || share(&dir, &name, leaf, &path).map_err(Error::io("share", path)))
        .await
}

fn share(dir: &Path, name: &str, leaf: &str, volume: &Path) -> io::Result<PathBuf> {
    let at = dir.join(format!("{name}.{HOLDER}")).join(leaf);
    if !is_mount_point(&at)? {
        holder(dir, name)?;
        attach(&clone_tree(volume, Some(Flags::PRIVATE))?, &at)?;
    }
    mount_change(&at, Flags::SHARED)?;
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_that_cannot_be_listed_do_not_count_as_released() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("holders");
        release(&dir, "").unwrap();
        std::os::unix::fs::symlink(&dir, &dir).unwrap();
        release(&dir, "").unwrap_err();
    }
}
