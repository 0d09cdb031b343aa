//! Extended attributes as the caller's user namespace sees them, in which the kernel translates the IDs of ACLs and file capabilities.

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
    let (mut xattrs, mut total) = (Xattrs::new(), 0);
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
