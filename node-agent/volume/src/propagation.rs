//! `Bidirectional` mount propagation. Source: mount_namespaces(7), "Shared subtrees".
//!
//! The agent's mounts are slaves of the host's and shared among themselves, so a container's mounts reach the agent and other pods. To
//! reach the host too, a container binds a peer of the host's own mount, which the agent fetches from the host's namespace.
//!
//! Unmounting a peer would unmount the host's submounts. So each lies in a *holder*, a private tmpfs that [`unmount`] knows by its
//! extension and makes private with all its content first. All functions block.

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

use crate::fs::{HOLDER, attach, clone_tree, is_mount_point, tmpfs, unmount};

/// The value of `mountPropagation`.
pub(crate) const BIDIRECTIONAL: &str = "Bidirectional";

/// The name of an emptyDir in its holder.
pub(crate) const EMPTY_DIR: &str = "emptydir";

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
                // It is on a mount that only the agent has.
                Err(rustix::io::Errno::NOENT) => return Ok(None),
                found => found?.stx_mnt_id,
            };
            let table = fs::read("/proc/thread-self/mountinfo")?;
            is_shared(&String::from_utf8_lossy(&table), id)
                .then(|| clone_tree(path, None))
                .transpose()
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, fetch)?;
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

fn is_shared(mountinfo: &str, id: u64) -> bool {
    let start = format!("{id} ");
    let line = mountinfo
        .lines()
        .find(|line| line.starts_with(&start))
        .unwrap_or_default();
    let mut optional = line.split(' ').skip(6).take_while(|field| *field != "-");
    optional.any(|field| field.starts_with("shared:"))
}

/// Makes an empty holder, in place of that of an earlier container instance.
pub(crate) fn holder(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let path = dir.join(format!("{name}.{HOLDER}"));
    unmount(&path)?;
    // This detaches the copies in containers that mount the data directory.
    skiff_sys::tree::remove(&path)?;
    fs::create_dir_all(&path)?;
    tmpfs(&path, None, 0o755)?;
    mount_change(&path, Flags::PRIVATE)?;
    Ok(path)
}

/// Returns a mount of an emptyDir that is shared only within its pod. Mounts that containers leave in it then end with the pod, instead
/// of preventing its removal. Idempotent.
pub(crate) fn share_within_pod(dir: &Path, name: &str, volume: &Path) -> io::Result<PathBuf> {
    let name = format!("{name}.volume");
    let at = dir.join(format!("{name}.{HOLDER}")).join(EMPTY_DIR);
    if !is_mount_point(&at).unwrap_or_else(|error| error.kind() != io::ErrorKind::NotFound) {
        holder(dir, &name)?;
        attach(&clone_tree(volume, Some(Flags::PRIVATE))?, &at)?;
    }
    mount_change(&at, Flags::SHARED)?;
    Ok(at)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_optional_fields_mark_a_shared_mount() {
        let table = "12 1 8:1 / / rw master:2 shared:1 - ext4 /dev/a rw\n1 12 0:2 / /a rw master:1 - nfs shared:/x rw\n";
        assert_eq!(
            [12, 1, 7].map(|id| super::is_shared(table, id)),
            [true, false, false]
        );
    }
}
