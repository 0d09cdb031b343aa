//! Changing mounts.

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
};

pub use libc::{
    MOUNT_ATTR__ATIME, MOUNT_ATTR_IDMAP, MOUNT_ATTR_NOATIME, MOUNT_ATTR_NODEV, MOUNT_ATTR_NODIRATIME,
    MOUNT_ATTR_NOEXEC, MOUNT_ATTR_NOSUID, MOUNT_ATTR_NOSYMFOLLOW, MOUNT_ATTR_RDONLY, MOUNT_ATTR_RELATIME,
    MOUNT_ATTR_STRICTATIME,
};

use crate::check;

/// The changes that [`mount_setattr`] applies.
#[derive(Clone, Copy, Debug, Default)]
pub struct MountAttr<'fd> {
    /// `MOUNT_ATTR_*` to set.
    pub set: u64,
    /// `MOUNT_ATTR_*` to clear.
    pub clear: u64,
    /// `MS_PRIVATE`, `MS_SLAVE`, `MS_SHARED`, `MS_UNBINDABLE`, or 0 to leave it.
    pub propagation: u64,
    /// User namespace for `MOUNT_ATTR_IDMAP`.
    pub user_namespace: Option<BorrowedFd<'fd>>,
    /// All mounts below too.
    pub recursive: bool,
}

/// Changes the attributes of the mount that `mount` is on. Source: mount_setattr(2), Linux 5.12.
///
/// # Errors
/// `EPERM` when a user namespace may not change a locked attribute; `EINVAL` when `mount` is not the root of
/// a mount.
pub fn mount_setattr(mount: BorrowedFd<'_>, change: &MountAttr<'_>) -> io::Result<()> {
    with_old_kernels(change, |change| setattr(mount, change))
}

/// Linux before 5.14 rejects `MOUNT_ATTR_NOSYMFOLLOW` even where it is only to be cleared, as for every
/// read-only bind mount. There a mount keeps that restriction if its source has it.
fn with_old_kernels(
    change: &MountAttr<'_>,
    apply: impl Fn(&MountAttr<'_>) -> io::Result<()>,
) -> io::Result<()> {
    match apply(change) {
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) && change.clear & MOUNT_ATTR_NOSYMFOLLOW != 0 => {
            let clear = change.clear & !MOUNT_ATTR_NOSYMFOLLOW;
            apply(&MountAttr { clear, ..*change })
        }
        done => done,
    }
}

fn setattr(mount: BorrowedFd<'_>, change: &MountAttr<'_>) -> io::Result<()> {
    let attr = libc::mount_attr {
        attr_set: change.set,
        attr_clr: change.clear,
        propagation: change.propagation,
        userns_fd: change.user_namespace.map_or(0, |fd| fd.as_raw_fd() as u64),
    };
    let flags = libc::AT_EMPTY_PATH | if change.recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the empty path is a live C string, `attr` a live mount_attr of the size given; both descriptors
    // are open for as long as they are borrowed.
    let done = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const attr,
            size_of::<libc::mount_attr>(),
        )
    };
    check(done).map(drop)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_kernel_without_nosymfollow_fails_only_mounts_that_ask_for_it() {
        let applied = Cell::new(None);
        let linux_5_13 = |change: &MountAttr<'_>| {
            if (change.set | change.clear) & MOUNT_ATTR_NOSYMFOLLOW != 0 {
                return Err(io::Error::from_raw_os_error(libc::EINVAL));
            }
            applied.set(Some((change.set, change.clear)));
            Ok(())
        };
        let mut change = MountAttr {
            set: MOUNT_ATTR_RDONLY,
            clear: MOUNT_ATTR_NODEV | MOUNT_ATTR_NOSYMFOLLOW,
            ..MountAttr::default()
        };
        with_old_kernels(&change, linux_5_13).unwrap();
        assert_eq!(applied.get(), Some((MOUNT_ATTR_RDONLY, MOUNT_ATTR_NODEV)));
        change.set |= MOUNT_ATTR_NOSYMFOLLOW;
        assert!(with_old_kernels(&change, linux_5_13).is_err());
    }
}
