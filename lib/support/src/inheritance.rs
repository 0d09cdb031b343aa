//! Keeps the attributes of the host's directories from the files that pods see.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use rustix::{fs::Mode, io::Errno};

const DEFAULT_ACL: &str = "system.posix_acl_default";

/// Removes what a directory would pass on to new files: its default ACL, which overrides their modes and the
/// umask, and its setgid bit, which gives them its group. Writes nothing if the directory has neither.
///
/// # Errors
/// As removexattr(2) and chmod(2).
pub fn clear(dir: &Path) -> io::Result<()> {
    match rustix::fs::getxattr(dir, DEFAULT_ACL, &mut [0_u8; 0]) {
        Ok(_) => match rustix::fs::removexattr(dir, DEFAULT_ACL) {
            // Another process may have been first.
            Ok(()) | Err(Errno::NODATA) => {}
            Err(error) => return Err(error.into()),
        },
        Err(Errno::NODATA | Errno::NOTSUP) => {}
        Err(error) => return Err(error.into()),
    }
    let mode = fs::metadata(dir)?.permissions().mode();
    let setgid = Mode::SGID.bits();
    if mode & setgid != 0 {
        fs::set_permissions(dir, Permissions::from_mode(mode & !setgid))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_inherits_neither_an_acl_nor_a_group() {
        let home = tempfile::tempdir().unwrap();
        let entry = |tag: u8, id: u32| [[tag, 0, 7, 0], id.to_le_bytes()].concat();
        let user = rustix::process::getuid().as_raw();
        let entries = [(1, !0), (2, user), (4, !0), (16, !0), (32, !0)].map(|(tag, id)| entry(tag, id));
        let acl = [vec![2, 0, 0, 0], entries.concat()].concat();
        let set = rustix::fs::setxattr(home.path(), DEFAULT_ACL, &acl, rustix::fs::XattrFlags::empty());
        assert!(matches!(set, Ok(()) | Err(Errno::NOTSUP)), "{set:?}");
        fs::set_permissions(home.path(), Permissions::from_mode(0o2700)).unwrap();
        let inherited = |dir: &Path| {
            fs::create_dir(dir).unwrap();
            let has_acl = rustix::fs::getxattr(dir, DEFAULT_ACL, &mut [0_u8; 0]).is_ok();
            (
                has_acl,
                dir.metadata().unwrap().permissions().mode() & 0o2000 != 0,
            )
        };

        let data = home.path().join("data");
        assert_eq!(inherited(&data), (set.is_ok(), true));
        clear(&data).unwrap();
        assert_eq!(inherited(&data.join("layer")), (false, false));
        clear(&data).unwrap();
    }
}
