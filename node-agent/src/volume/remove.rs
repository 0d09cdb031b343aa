//! Unmounts and deletes the directories of a pod.

use std::{io, path::Path};

use nix::{
    errno::Errno,
    mount::{MntFlags, umount2},
};
use skiff_sys::tree;

use super::plugin::PLUGINS;
use crate::{container::SHM, pod::cleanup::entries};

/// Detaches everything mounted at `path`, stacked mounts included. A missing path or a plain file or directory is not an error.
pub(crate) fn unmount(path: &Path) -> io::Result<()> {
    loop {
        match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            // EINVAL is also the answer for a mount that is locked in our user namespace; deletion stops there and reports it.
            Err(Errno::EINVAL | Errno::ENOENT | Errno::ENOTDIR) => return Ok(()),
            Err(errno) => {
                let error = io::Error::from(errno);
                return Err(io::Error::new(error.kind(), format!("unmount {path:?}: {error}")));
            }
        }
    }
}

/// Tears down the volumes in a pod's data or run directory. Returns the first error after trying all.
pub(crate) fn unmount_all(dir: &Path) -> io::Result<()> {
    let mut results = vec![unmount_entries(&dir.join("subpaths")), unmount(&dir.join(SHM))];
    results.extend(PLUGINS.map(|plugin| plugin.tear_down(dir)));
    results.into_iter().collect()
}

/// Unmounts each entry of a directory. Returns the first error after trying all.
pub(super) fn unmount_entries(dir: &Path) -> io::Result<()> {
    let results: Vec<_> = entries(dir).iter().map(|path| unmount(path)).collect();
    results.into_iter().collect()
}

/// Unmounts the volumes in these data, run or log directories of pods and deletes the directories. Idempotent. Mounts that the
/// agent did not make stay, with their contents.
///
/// # Errors
/// The first one, after trying all directories. `ResourceBusy` names a mount point.
pub(crate) fn remove(dirs: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
    let remove = |dir: &Path| unmount_all(dir).and_then(|()| tree::remove(dir));
    let results: Vec<_> = dirs.into_iter().map(|dir| remove(dir.as_ref())).collect();
    results.into_iter().collect()
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use nix::mount::{MsFlags, mount};
    use rustix::{
        mount::mount_bind,
        thread::{CapabilitySet, CapabilitySets},
    };

    use super::*;

    /// Gives the calling thread a private mount namespace, or reports the test as skipped.
    pub fn enter_mount_namespace() -> bool {
        if !nix::unistd::geteuid().is_root() {
            skiff_test_skip::unmet("mounting needs root");
            return false;
        }
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        true
    }

    /// Runs `work` without `CAP_SYS_ADMIN`, so that every unmount fails.
    pub fn unable_to_unmount<T>(work: impl FnOnce() -> T) -> T {
        let before = rustix::thread::capabilities(None).unwrap();
        let effective = before.effective - CapabilitySet::SYS_ADMIN;
        rustix::thread::set_capabilities(None, CapabilitySets { effective, ..before }).unwrap();
        let result = work();
        rustix::thread::set_capabilities(None, before).unwrap();
        result
    }

    /// A directory with `host/file`, where `host` is bound at `target`.
    fn bound_at(target: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let (host, target) = (dir.path().join("host"), dir.path().join(target));
        fs::create_dir(&host).unwrap();
        fs::write(host.join("file"), "data").unwrap();
        fs::create_dir_all(&target).unwrap();
        mount_bind(host, target).unwrap();
        dir
    }

    #[test]
    fn stacked_mounts_are_all_detached_before_the_delete() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = bound_at("pod/subpaths/main-0");
        let at = |name: &str| dir.path().join(name);
        mount_bind(at("host"), at("pod/subpaths/main-0")).unwrap();
        remove([at("pod")]).unwrap();
        assert!(!at("pod").exists() && at("host/file").exists());
    }

    #[test]
    fn a_failed_unmount_is_reported_and_loses_no_data() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = bound_at("pod/subpaths/main-0");
        let at = |name: &str| dir.path().join(name);
        let error = unable_to_unmount(|| remove([at("pod")])).unwrap_err();
        let expected = format!("unmount {:?}", at("pod/subpaths/main-0"));
        assert!(error.to_string().contains(&expected), "{error}");
        assert!(at("host/file").exists());
        remove([at("pod")]).unwrap();
        assert!(!at("pod").exists() && at("host/file").exists());
    }

    #[test]
    fn a_foreign_mount_stays_and_does_not_hold_up_other_pods() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = bound_at("pod/volumes/scratch/below");
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("other")).unwrap();
        let error = remove([at("pod"), at("other")]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy, "{error}");
        assert!(at("pod/volumes/scratch/below/file").exists() && !at("other").exists());
        unmount(&at("pod/volumes/scratch/below")).unwrap();
    }
}
