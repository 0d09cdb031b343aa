//! Files of control groups, looked for from the directory of all hierarchies, which stays open.
//!
//! On a path that begins at `/` the kernel takes a lock of sysfs for `fs` and for `cgroup`, the one that making a network namespace
//! and its loopback device needs too. With a hundred containers at once all wait for each other there (`docs/internals/profiling.md`).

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

/// That directory, if it is open: a process that closes what it has inherited goes on using it.
pub(crate) fn top() -> Option<BorrowedFd<'static>> {
    OPEN.get()?.as_ref().map(AsFd::as_fd)
}

/// Where to look for a path, and under which name.
fn begin(path: &Path) -> (BorrowedFd<'static>, &Path) {
    // Of bytes: this is asked some sixty times for each container, and taking components apart takes ten times as long.
    let below = match path.as_os_str().as_bytes().strip_prefix(TOP.as_bytes()) {
        Some([] | [b'/']) => Path::new("."),
        Some([b'/', below @ ..]) if !below.starts_with(b"/") => Path::new(OsStr::from_bytes(below)),
        _ => return (CWD, path),
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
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
    // The kernel takes what is written at once or not at all.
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

/// Whether a hierarchy is mounted here, and all of it; not a part, as in a container.
pub(super) fn is_whole_hierarchy(mount: &Path, is_v2: bool) -> bool {
    if !is_v2 {
        // Only the top of one has this file. Source: Linux, kernel/cgroup/cgroup-v1.c, cgroup1_base_files.
        return may(&mount.join("release_agent"), Access::EXISTS);
    }
    let (top, path) = begin(mount);
    rustix::fs::statat(top, path, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|found| found.st_ino == ROOT)
        && may(&mount.join("cgroup.procs"), Access::EXISTS)
}

/// Whether the directory itself is cgroup v2, and all of it.
pub(super) fn is_whole_v2() -> bool {
    begin(Path::new(TOP));
    top().is_some_and(|top| {
        rustix::fs::fstatfs(top).is_ok_and(|found| found.f_type == libc::CGROUP2_SUPER_MAGIC)
            && rustix::fs::fstat(top).is_ok_and(|found| found.st_ino == ROOT)
    })
}
