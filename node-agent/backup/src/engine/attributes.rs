//! Converts between the attributes of files and restic's nodes.

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::Path,
};

use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustix::{
    fs::{AtFlags, CWD, FileType, Timespec, Timestamps, XattrFlags},
    io::Errno,
};

use super::{At as _, Error};

/// setuid, setgid and sticky, with their bits in Go's `FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];
const NANOS: i128 = 1_000_000_000;

/// Whether an extended attribute belongs to the data. Others, such as SELinux labels, belong to the host.
///
/// Unlike [`skiff_mirror::xattr`], backups keep `btrfs.*`, and have no limit on a file's attributes.
fn is_portable(name: &[u8]) -> bool {
    let of_host = [
        "security.selinux",
        "security.ima",
        "security.evm",
        "security.SMACK64",
        "trusted.SGI_ACL_",
    ];
    !name.is_empty() && !of_host.iter().any(|start| name.starts_with(start.as_bytes()))
}

/// Returns the node of a file, without its content; `None` for a socket or device.
pub(super) fn read(path: &Path, name: &OsStr, stat: &fs::Metadata) -> io::Result<Option<Node>> {
    let (kind, type_bit) = match FileType::from_raw_mode(stat.mode()) {
        FileType::RegularFile => (NodeType::File, 0),
        FileType::Directory => (NodeType::Dir, 1 << 31),
        FileType::Symlink => (NodeType::from_link(&fs::read_link(path)?), 1 << 27),
        FileType::Fifo => (NodeType::Fifo, 1 << 25),
        // The character device 0:0 is a whiteout of overlayfs.
        FileType::CharacterDevice if stat.rdev() == 0 => (NodeType::Chardev { device: 0 }, 1 << 26 | 1 << 21),
        _ => return Ok(None),
    };
    let special: u32 = SPECIAL_BITS
        .iter()
        .filter(|(unix, _)| stat.mode() & unix != 0)
        .map(|(_, go)| go)
        .sum();
    let time = |seconds, nanos| {
        Timestamp::new(seconds, nanos as i32)
            .map(Some)
            .map_err(io::Error::other)
    };
    let mtime = time(stat.mtime(), stat.mtime_nsec())?;
    let mut meta = Metadata {
        mode: Some(type_bit | special | stat.mode() & 0o777),
        mtime,
        atime: mtime,
        // A directory's ctime is left out, because it would only make the directory's record change.
        ctime: if stat.is_dir() {
            mtime
        } else {
            time(stat.ctime(), stat.ctime_nsec())?
        },
        uid: Some(stat.uid()),
        gid: Some(stat.gid()),
        inode: stat.ino(),
        size: if stat.is_file() { stat.len() } else { 0 },
        links: if stat.is_dir() { 0 } else { stat.nlink() },
        ..Metadata::default()
    };
    let names = match sized(rustix::fs::llistxattr_query(path), |buffer| {
        rustix::fs::llistxattr(path, buffer)
    }) {
        Err(Errno::NOTSUP) => Vec::new(),
        names => names?,
    };
    for name in names.split(|&byte| byte == 0).filter(|name| is_portable(name)) {
        let name = str::from_utf8(name)
            .map_err(|_| io::Error::other("the name of an extended attribute is not UTF-8"))?;
        // The attribute is built from JSON, because rustic does not export its type.
        let attribute = meta.extended_attributes.push_mut(serde_json::from_value(
            serde_json::json!({"name": name, "value": null}),
        )?);
        attribute.value = Some(sized(rustix::fs::lgetxattr_query(path, name), |buffer| {
            rustix::fs::lgetxattr(path, name, buffer)
        })?);
    }
    meta.extended_attributes.sort();
    Ok(Some(Node::new_node(name, kind, meta)))
}

fn sized(
    size: Result<usize, Errno>,
    get: impl Fn(&mut [u8]) -> Result<usize, Errno>,
) -> Result<Vec<u8>, Errno> {
    let mut buffer = vec![0; size?];
    let length = if buffer.is_empty() { 0 } else { get(&mut buffer)? };
    buffer.truncate(length);
    Ok(buffer)
}

/// Removes the ACLs that a new directory has inherited, and would pass on.
pub(super) fn clear_acls(dir: &Path) -> Result<(), Error> {
    ACLS.into_iter()
        .try_for_each(|name| match rustix::fs::lremovexattr(dir, name) {
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
            removed => removed.at("remove the ACL of", dir),
        })
}

/// Gives a complete file the attributes of its node. The owner is set first, because changing it clears
/// setuid bits and capabilities.
pub(super) fn apply(path: &Path, node: &Node) -> Result<(), Error> {
    let meta = &node.meta;
    let uid = meta.uid.unwrap_or(0);
    let gid = meta.gid.unwrap_or(0);
    let owned = lchown(path, Some(uid), Some(gid)).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => {
            io::Error::other(format!("{uid}:{gid} is outside this node's ID ranges"))
        }
        _ => error,
    });
    owned.at("set the owner of", path)?;
    for attribute in meta
        .extended_attributes
        .iter()
        .filter(|attribute| is_portable(attribute.name.as_bytes()))
    {
        let value = attribute.value.as_deref().unwrap_or_default();
        rustix::fs::lsetxattr(path, &attribute.name, value, XattrFlags::empty())
            .at("set an extended attribute of", path)?;
    }
    if !node.is_symlink() {
        let mode = meta.mode.unwrap_or(0);
        let special: u32 = SPECIAL_BITS
            .iter()
            .filter(|(_, go)| mode & go != 0)
            .map(|(unix, _)| unix)
            .sum();
        rustix::fs::chmod(path, (special | mode & 0o777).into()).at("set the mode of", path)?;
    }
    let nanos = meta.mtime.unwrap_or_default().as_nanosecond();
    let time = Timespec {
        tv_sec: nanos.div_euclid(NANOS) as _,
        tv_nsec: nanos.rem_euclid(NANOS) as _,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).at("set the times of", path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_labels_of_the_host_are_left_out() {
        for name in ["user.a", "btrfs.compression", "security.capability", ACLS[0]] {
            assert!(is_portable(name.as_bytes()), "{name}");
        }
        for name in ["", "security.selinux", "security.SMACK64EXEC"] {
            assert!(!is_portable(name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn a_file_keeps_more_attributes_than_a_copy_of_a_volume_allows() {
        // ext4 holds one block of attributes for each file, and tmpfs has no such limit.
        let [source, target] = [(); 2].map(|()| tempfile::NamedTempFile::new_in("/dev/shm").unwrap());
        let value = vec![7; 60_000];
        for name in (0..5).map(|number| format!("user.{number}")) {
            match rustix::fs::setxattr(source.path(), name, &value, XattrFlags::empty()) {
                Err(Errno::NOTSUP) => return skiff_test_skip::unavailable("tmpfs has no user attributes"),
                set => set.unwrap(),
            }
        }
        let node_of = |path: &Path| {
            let node = read(path, "file".as_ref(), &path.metadata().unwrap());
            node.unwrap().unwrap()
        };
        apply(target.path(), &node_of(source.path())).unwrap();
        let kept = node_of(target.path()).meta.extended_attributes;
        assert_eq!(kept.len(), 5);
        assert!(kept.iter().all(|it| it.value.as_ref() == Some(&value)));
    }
}
