//! Recognizes mount points.

use std::{io, path::Path};

use rustix::{
    fs::{Mode, OFlags, ResolveFlags, open, openat2},
    io::Errno,
};

/// Returns whether `path` is a mount point, also of a bind mount. Makes no call to the mounted filesystem, which may hang.
/// Source: openat2(2).
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(false);
    };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = open(parent, flags, Mode::empty())
        .and_then(|parent| openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV));
    match opened {
        Err(Errno::XDEV) => Ok(true),
        Ok(_) | Err(Errno::NOENT) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}
