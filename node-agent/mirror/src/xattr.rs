//! Extended attributes as the caller's user namespace sees them, in which the kernel translates the IDs of
//! ACLs and file capabilities.

use std::{collections::BTreeMap, io, path::Path};

use rustix::{
    buffer::spare_capacity,
    fs::{self, XattrFlags},
    io::Errno,
};

/// Values by name.
pub type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The limit for the names and values of one file.
const MAX_BYTES: usize = 256 << 10;
/// The kernel's limit for a value, and for a list of names.
const KERNEL_MAX_BYTES: usize = 64 << 10;

/// Selects the file that is meant by the path of a symlink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symlink {
    /// The symlink itself.
    Itself,
    /// The file that the symlink leads to.
    Target,
}

/// Whether an attribute belongs to the file, and not to the host's security module or filesystem.
pub fn is_portable(name: &[u8]) -> bool {
    !matches!(name, b"security.selinux" | b"security.ima" | b"security.evm")
        && !name.starts_with(b"security.SMACK64")
        && !name.starts_with(b"btrfs.")
// XFS shows ACLs to root under a second name.
        && !name.starts_with(b"trusted.SGI_ACL_")
}

/// Reads the portable attributes of a file.
pub fn read(path: &Path, symlink: Symlink) -> io::Result<Xattrs> {
    let follow = symlink == Symlink::Target;
    let length = if follow {
        fs::listxattr_query(path)
    } else {
        fs::llistxattr_query(path)
    };
    let mut xattrs = Xattrs::new();
    let mut total = 0;
    if matches!(length, Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(xattrs);
    }
    let [mut names, mut value] = [KERNEL_MAX_BYTES; 2].map(Vec::<u8>::with_capacity);
    let list = if follow { fs::listxattr } else { fs::llistxattr };
    list(path, spare_capacity(&mut names))?;
    for name in names
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty() && is_portable(name))
    {
        value.clear();
        let get = if follow { fs::getxattr } else { fs::lgetxattr };
        match get(path, name, spare_capacity(&mut value)) {
            Err(Errno::NODATA) => continue,
            length => total += name.len() + length.map_err(|errno| describe(name, errno))?,
        }
        if total > MAX_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "its extended attributes exceed 256 KiB",
            ));
        }
        xattrs.insert(name.to_vec(), value.clone());
    }
    Ok(xattrs)
}

/// Returns the permission bits of the mode that go with a file's access ACL, if it has one. Source: acl(5).
pub(crate) fn acl_permissions(xattrs: &Xattrs) -> Option<u32> {
    const OWNER: u8 = 0x01;
    const GROUP: u8 = 0x04;
    const MASK: u8 = 0x10;
    const OTHER: u8 = 0x20;
    // After the version, each entry has a tag, permissions and an ID, in little-endian order.
    let (entries, _) = xattrs
        .get(&b"system.posix_acl_access"[..])?
        .get(4..)?
        .as_chunks::<8>();
    let permissions = |tag| Some(u32::from(entries.iter().find(|entry| entry[0] == tag)?[2] & 0o7));
    Some(
        permissions(OWNER)? << 6
            | permissions(MASK).or_else(|| permissions(GROUP))? << 3
            | permissions(OTHER)?,
    )
}

/// Makes `wanted` the portable attributes of a file or of a symlink itself. Returns whether that changed any.
pub fn replace(path: &Path, wanted: &Xattrs) -> io::Result<bool> {
    let present = read(path, Symlink::Itself)?;
    // Removals come first, because an inode has little room.
    for (name, _) in present
        .iter()
        .filter(|(name, value)| wanted.get(*name) != Some(value))
    {
        fs::lremovexattr(path, &name[..]).map_err(|errno| describe(name, errno))?;
    }
    for (name, value) in wanted
        .iter()
        .filter(|(name, value)| present.get(*name) != Some(value))
    {
        fs::lsetxattr(path, &name[..], value, XattrFlags::empty()).map_err(|errno| describe(name, errno))?;
    }
    Ok(present != *wanted)
}

fn describe(name: &[u8], errno: Errno) -> io::Error {
    let (kind, hint) = match errno {
        Errno::INVAL | Errno::OVERFLOW => (
            io::ErrorKind::InvalidInput,
            "; it may name an ID outside this node's ranges",
        ),
        _ => (errno.kind(), ""),
    };
    io::Error::new(
        kind,
        format!(
            "extended attribute {:?}: {errno}{hint}",
            crate::error::shown(name)
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_group_bits_of_the_mode_are_the_mask_of_the_acl() {
        let words = [
            2, 0x6_0001, !0, 0x4_0002, 999, 0x7_0004, !0, 0x5_0010, !0, 0x1_0020, !0,
        ];
        let acl = (
            b"system.posix_acl_access".to_vec(),
            words.map(u32::to_le_bytes).concat(),
        );
        assert_eq!(acl_permissions(&[acl].into()), Some(0o651));
        assert_eq!(acl_permissions(&Xattrs::new()), None);
    }
}
