//! File and mount operations that the plugins share. All block, except [`unblock`].

use std::{
    fs, io,
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
};
use rustix::{
    fs::{AtFlags, CWD, FileType, StatxFlags, statx},
    mount::{MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, move_mount, open_tree},
};
use skiff_support::absence::{self, is_absent};
use skiff_sys::{
    mount::{MountAttr, mount_setattr},
    mount_point::is_mount_point,
};
use skiff_tasks::offload::Lane;
use tracing::debug;

use crate::walk;

/// The extension of a directory that holds peers of other mounts; see `propagation.rs`.
pub(crate) const HOLDER: &str = "peers";

/// Returns the paths in a directory. A missing path and a file have none. An error names the directory.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    absence::list(dir).map_err(|error| walk::at(dir, &error))
}

/// Returns the paths in a directory, for a caller that may miss some. A directory that cannot be read is
/// logged and has none, so an empty result does not show that anything is unused.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    list(dir).unwrap_or_else(|error| {
        debug!(%error, "failed to list a directory");
        Vec::new()
    })
}

/// Removes a directory if it is empty. A failure is only logged, because an empty directory does no harm.
pub(crate) fn remove_if_empty(dir: &Path) {
    if let Err(error) = fs::remove_dir(dir)
        && !is_absent(&error)
        && error.kind() != io::ErrorKind::DirectoryNotEmpty
    {
        debug!(%error, ?dir, "failed to remove a directory");
    }
}

/// Detaches everything mounted at `path`, stacked mounts included. A missing path or a plain file or
/// directory is not an error.
pub fn unmount(path: &Path) -> io::Result<()> {
    loop {
        if path.extension().is_some_and(|extension| extension == HOLDER) {
            match mount_change(path, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC) {
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => return Ok(()),
                changed => changed?,
            }
        }
        match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            // EINVAL is also the answer for a mount that is locked in our user namespace; deletion stops
            // there and reports it.
            Err(Errno::EINVAL | Errno::ENOENT | Errno::ENOTDIR) => return Ok(()),
            Err(errno) => {
                let error = io::Error::from(errno);
                return Err(io::Error::new(error.kind(), format!("unmount {path:?}: {error}")));
            }
        }
    }
}

/// Runs file operations on a blocking thread, in the caller's span.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let span = tracing::Span::current();
    Lane::default().run(move || span.in_scope(work)).await
}

/// Mounts a tmpfs unless there is one already.
pub(crate) fn tmpfs(path: &Path, size: Option<i64>, mode: u32) -> io::Result<()> {
    mount_in_memory("tmpfs", path, size, format!("mode={mode:o}"))
}

/// Mounts a [`tmpfs`] that is kept out of swap where the kernel allows that: since Linux 6.4, and not in a
/// user namespace.
pub(crate) fn resident_tmpfs(path: &Path, size: Option<i64>, mode: u32) -> io::Result<()> {
    /// The option is not tried again, because the kernel logs each refusal.
    static IS_REFUSED: AtomicBool = AtomicBool::new(false);
    if !IS_REFUSED.load(Ordering::Relaxed) {
        match mount_in_memory("tmpfs", path, size, format!("mode={mode:o},noswap")) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            done => return done,
        }
    }
    tmpfs(path, size, mode)?;
    IS_REFUSED.store(true, Ordering::Relaxed);
    Ok(())
}

/// Mounts a file system that has no device and holds `size` bytes, unless one is mounted already.
pub(crate) fn mount_in_memory(
    kind: &str,
    path: &Path,
    size: Option<i64>,
    mut options: String,
) -> io::Result<()> {
    if is_mount_point(path)? {
        return Ok(());
    }
    if let Some(size) = size {
        options.push_str(&format!(",size={size}"));
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some(kind), path, Some(kind), flags, Some(options.as_str())).map_err(io::Error::from)
}

/// Returns a detached copy of the mounts at and below `path`. Without a `propagation` they are peers of the
/// originals.
pub(crate) fn clone_tree(path: &Path, propagation: Option<MountPropagationFlags>) -> io::Result<OwnedFd> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(CWD, path, flags)?;
    if let Some(propagation) = propagation {
        let change = MountAttr {
            propagation: propagation.bits().into(),
            recursive: true,
            ..Default::default()
        };
        mount_setattr(tree.as_fd(), &change)?;
    }
    Ok(tree)
}

/// Mounts a detached tree at `at`, which is created with its parents.
pub(crate) fn attach(tree: &OwnedFd, at: &Path) -> io::Result<()> {
    let found = statx(
        tree,
        "",
        AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC,
        StatxFlags::TYPE,
    )?;
    if FileType::from_raw_mode(found.stx_mode.into()).is_dir() {
        fs::create_dir_all(at)?;
    } else {
        fs::create_dir_all(at.parent().unwrap_or(at))?;
        fs::File::create_new(at)?;
    }
    Ok(move_mount(
        tree,
        "",
        CWD,
        at,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?)
}
