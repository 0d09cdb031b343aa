//! Tests whether a directory can hold the writable layers of containers, by mounting an overlay there.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::{
        signal::SigSet,
        wait::{WaitStatus, waitpid},
    },
    unistd::Pid,
};
use skiff_support::Temporary;
use skiff_sys::process::{Forked, exit, fork};

use crate::enter;

/// Why containers cannot run with a data directory.
#[derive(Debug, thiserror::Error)]
pub enum OverlayError {
    /// The kernel does not know the file system type.
    #[error("the kernel has no overlayfs, which containers need")]
    Unsupported,
    /// overlayfs refuses the directory as an upper layer.
    #[error(
        "the file system of {0:?} cannot hold the writable layers of containers (overlayfs, NFS and eCryptfs cannot): choose a \
         --data-dir on ext4, XFS, Btrfs or tmpfs; inside a container, mount a volume there"
    )]
    FileSystem(PathBuf),
}

/// Tests `dir`, or its nearest existing ancestor, in a child process with a mount namespace of its own.
/// Returns false if the test could not be made, for example without write access. Must be called before any
/// thread is started.
///
/// # Errors
/// When the kernel refuses the overlay.
pub fn check_overlay(dir: &Path) -> Result<bool, OverlayError> {
    let errno = match fork() {
        Ok(Forked::Child) => {
            // Ctrl-C must not keep the child from removing its directory. A valid set cannot fail.
            let _ = SigSet::all().thread_block();
            let entered = enter::scratch_namespace().map_err(|_| Errno::EPERM);
            let mounted = entered.and_then(|()| try_mount(dir, enter::entered(None).rootless));
            exit(mounted.map_or_else(|errno| errno as i32, |()| 0))
        }
        Ok(Forked::Parent(child)) => match waitpid(Pid::from_raw(child.pid.cast_signed()), None) {
            Ok(WaitStatus::Exited(_, 0)) => return Ok(true),
            Ok(WaitStatus::Exited(_, code)) => Errno::from_raw(code),
            _ => return Ok(false),
        },
        Err(_) => return Ok(false),
    };
    explain(errno, dir).map_or(Ok(false), Err)
}

/// Makes the test of [`check_overlay`] inside the agent's user namespace. Blocks. A test that cannot be set
/// up finds no fault, and a pod then reports its own failure to mount.
pub(super) fn refusal(dir: &Path, rootless: bool) -> Option<OverlayError> {
    // The agent's mount namespace outlives it, and would keep the overlay of an agent that is killed here. A
    // thread's own does not.
    let test = || {
        unshare(CloneFlags::CLONE_NEWNS).ok()?;
        enter::detach_mounts().ok()?;
        try_mount(dir, rootless).err()
    };
    let errno = std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, test)
            .ok()?
            .join()
            .ok()?
    })?;
    explain(errno, dir)
}

/// Other errors, such as a full disk, say nothing about the file system.
fn explain(errno: Errno, dir: &Path) -> Option<OverlayError> {
    match errno {
        Errno::ENODEV => Some(OverlayError::Unsupported),
        Errno::EINVAL => Some(OverlayError::FileSystem(dir.to_owned())),
        _ => None,
    }
}

fn try_mount(dir: &Path, rootless: bool) -> Result<(), Errno> {
    let prepare = || -> io::Result<_> {
        let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
        let scratch = Temporary::dir(existing)?;
        for name in ["lower", "upper", "work", "merged"] {
            fs::create_dir(scratch.path().join(name))?;
        }
        Ok((File::open(scratch.path())?, scratch))
    };
    let (opened, scratch) = prepare().map_err(|_| Errno::EIO)?;
    // By descriptor, so that no character of the path needs escaping. Without `volatile`, unmounting syncs
    // the whole file system.
    let at = format!("/proc/self/fd/{}", opened.as_raw_fd());
    let xattrs = if rootless { ",userxattr" } else { "" };
    let options = format!("lowerdir={at}/lower,upperdir={at}/upper,workdir={at}/work,volatile{xattrs}");
    let merged = scratch.path().join("merged");
    mount(
        Some("overlay"),
        &merged,
        Some("overlay"),
        MsFlags::empty(),
        Some(&*options),
    )?;
    umount2(&merged, MntFlags::MNT_DETACH)
}
