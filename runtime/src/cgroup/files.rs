//! Opens cgroup files relative to a cached file descriptor of `/sys/fs/cgroup`.
//!
//! Resolving an absolute path takes a sysfs lock for `fs` and for `cgroup`. Creating a network namespace and
//! its loopback device takes the same lock, so a hundred concurrent starts contend on it
//! (`docs/internals/profiling.md`).

use std::{
    ffi::OsStr,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    sync::OnceLock,
};

use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags};

use super::hierarchy::TOP;

static OPEN: OnceLock<Option<OwnedFd>> = OnceLock::new();

/// Returns the cached directory, if it is open. A process that closes its inherited file descriptors must
/// keep this one.
pub(crate) fn top() -> Option<BorrowedFd<'static>> {
    OPEN.get()?.as_ref().map(AsFd::as_fd)
}

/// Splits a path into a directory file descriptor and a path relative to it.
fn begin(path: &Path) -> (BorrowedFd<'static>, &Path) {
    // Compare bytes: this function runs about sixty times per container, and comparing components takes ten
    // times as long.
    let below = match path.as_os_str().as_bytes().strip_prefix(TOP.as_bytes()) {
        Some([] | [b'/']) => Path::new("."),
        Some([b'/', below @ ..]) if !below.starts_with(b"/") => Path::new(OsStr::from_bytes(below)),
        _ => return (CWD, path),
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    // The open directory only saves time. Without it, the call on the full path reports the error.
    match OPEN.get_or_init(|| rustix::fs::open(TOP, flags, Mode::empty()).ok()) {
        None => (CWD, path),
        Some(top) => (top.as_fd(), below),
    }
}

pub(super) fn open(path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let (top, path) = begin(path);
    Ok(rustix::fs::openat(
        top,
        path,
        flags | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

pub(super) fn read(path: &Path) -> io::Result<String> {
    let (top, path) = begin(path);
    skiff_sys::file::read_at(top, path)
}

pub(super) fn write(path: &Path, text: &str) -> io::Result<()> {
    // The kernel accepts a write entirely or not at all.
    rustix::io::write(open(path, OFlags::WRONLY)?, text.as_bytes())?;
    Ok(())
}

pub(super) fn may(path: &Path, access: Access) -> bool {
    let (top, path) = begin(path);
    rustix::fs::accessat(top, path, access, AtFlags::empty()).is_ok()
}

pub(super) fn make_directory(path: &Path) -> io::Result<()> {
    let (top, path) = begin(path);
    Ok(rustix::fs::mkdirat(top, path, Mode::from_raw_mode(0o777))?)
}

pub(super) fn remove_directory(path: &Path) -> io::Result<()> {
    let (top, path) = begin(path);
    Ok(rustix::fs::unlinkat(top, path, AtFlags::REMOVEDIR)?)
}

/// The root of a hierarchy is its first inode. Source: Linux, fs/kernfs/dir.c, kernfs_create_root.
const ROOT: u64 = 1;

/// Whether the root of a hierarchy is mounted here, rather than a subtree as in a container.
pub(super) fn is_whole_hierarchy(mount: &Path, is_v2: bool) -> bool {
    if !is_v2 {
        // Only the root cgroup has this file. Source: Linux, kernel/cgroup/cgroup-v1.c, cgroup1_base_files.
        return may(&mount.join("release_agent"), Access::EXISTS);
    }
    let (top, path) = begin(mount);
    rustix::fs::statat(top, path, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|found| found.st_ino == ROOT)
        && may(&mount.join("cgroup.procs"), Access::EXISTS)
}

/// Whether `/sys/fs/cgroup` itself is the root of the v2 hierarchy.
pub(super) fn is_whole_v2() -> bool {
    begin(Path::new(TOP));
    top().is_some_and(|top| {
        rustix::fs::fstatfs(top).is_ok_and(|found| found.f_type == libc::CGROUP2_SUPER_MAGIC)
            && rustix::fs::fstat(top).is_ok_and(|found| found.st_ino == ROOT)
    })
}
