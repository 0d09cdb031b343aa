//! Recognizes mount points.

use std::{io, path::Path};

use rustix::{
    fs::{Mode, OFlags, ResolveFlags, open, openat2},
    io::Errno,
};

/// Returns whether `path` is a mount point, also of a bind mount. A missing path and a symlink are none.
///
/// Makes no call to the mounted filesystem, which may hang. Comparing device numbers would do that, and would
/// miss a bind mount within one filesystem. Source: openat2(2).
///
/// # Errors
/// As open(2), if the parent directory cannot be searched.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(false);
    };
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    // The parent of a bare name is empty.
    let opened = open(Path::new(".").join(parent), flags, Mode::empty()).and_then(|parent| {
        openat2(
            parent,
            name,
            flags | OFlags::NOFOLLOW,
            Mode::empty(),
            ResolveFlags::NO_XDEV,
        )
    });
    match opened {
        Err(Errno::XDEV) => Ok(true),
        Ok(_) | Err(Errno::NOENT) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_symlink_is_followed_only_above_the_last_name() {
        let dir = tempfile::tempdir().unwrap();
        symlink("/", dir.path().join("root")).unwrap();
        symlink("/proc", dir.path().join("link")).unwrap();
        for (name, expected) in [
            ("root/proc", true),
            ("root/proc/sysvipc", false),
            ("link", false),
            ("no/ne", false),
        ] {
            assert_eq!(
                is_mount_point(&dir.path().join(name)).unwrap(),
                expected,
                "{name}"
            );
        }
    }
}
