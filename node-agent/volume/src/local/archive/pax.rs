//! The pax records of a volume's archive: skiff's comments, and GNU tar's keys for attributes and ACLs.

use std::{ffi::OsStr, io, os::unix::ffi::OsStrExt as _, path::PathBuf};

use rustix::fs::Timespec;
use skiff_image::tar_reader::Records;
use skiff_mirror::xattr::{Xattrs, is_portable};
use skiff_protocol::volume::Lineage;

use super::invalid;

const XATTR: &str = "SCHILY.xattr.";
/// The namespaces of extended attributes that are read. Attributes of other systems, such as
/// `com.apple.provenance`, are ignored.
const NAMESPACES: [&[u8]; 4] = [b"user.", b"security.", b"system.", b"trusted."];
/// The `comment` on a whiteout that was exported from a volume. GNU tar would warn about a key of our own.
pub const WHITEOUT: &[u8] = b"skiff.dev/whiteout";
/// Starts the `comment` on the first entry of an export. The volume's name and its lineage follow, each after
/// a space.
pub const LINEAGE: &str = "skiff.dev/lineage";
/// Starts the `comment` on a directory that is stored at the top of an export, because its path is too long.
/// Its path in the archive follows, which may lead through an earlier such directory.
pub const PLACE: &[u8] = b"skiff.dev/place ";
/// The `comment` on the last entry of an export that lacks data of its volume. That entry repeats the root.
pub const INCOMPLETE: &[u8] = b"skiff.dev/incomplete";
const NANOS: i128 = 1_000_000_000;

/// Returns the pax records for the metadata that a plain header cannot hold.
pub fn encode(mtime: Timespec, xattrs: &Xattrs, comment: Option<&[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut add = |key: &[u8], value: &[u8]| {
        // The length counts its own digits.
        let digits = |length: usize| length.to_string().len();
        let rest = key.len() + value.len() + 3;
        let length = rest + digits(rest + digits(rest));
        out.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
    };
    if let Some(comment) = comment {
        add(b"comment", comment);
    }
    if mtime.tv_sec < 0 || mtime.tv_nsec != 0 {
        let nanos = (i128::from(mtime.tv_sec) * NANOS + i128::from(mtime.tv_nsec)).abs();
        let sign = if mtime.tv_sec < 0 { "-" } else { "" };
        let seconds = format!("{sign}{}.{:09}", nanos / NANOS, nanos % NANOS);
        add(b"mtime", seconds.as_bytes());
    }
    for (name, value) in xattrs {
        let mut key = Vec::from(XATTR);
        for byte in name {
            match byte {
                b'%' | b'=' => key.extend(format!("%{byte:X}").bytes()),
                _ => key.push(*byte),
            }
        }
        add(&key, value);
    }
    out
}

/// Returns the volume and the lineage that an export has named. With any other comment, the files continue no
/// other copy, and so replace none.
pub fn origin(records: &Records) -> Option<(String, Lineage)> {
    let text = str::from_utf8(records.get("comment")?)
        .ok()?
        .strip_prefix(LINEAGE)?;
    let (name, lineage) = text.strip_prefix(' ')?.split_once(' ')?;
    Some((name.into(), lineage.parse().ok()?))
}

/// Returns the path in a [`PLACE`].
pub fn place(records: &Records) -> Option<PathBuf> {
    Some(OsStr::from_bytes(records.get("comment")?.strip_prefix(PLACE)?).into())
}

/// Returns the portable extended attributes and the ACLs.
pub fn xattrs(records: &Records) -> io::Result<Xattrs> {
    let mut xattrs: Xattrs = records
        .below(XATTR)
        .map(|(key, value)| (unescape(key), value.into()))
        .collect();
    xattrs.retain(|name, _| is_portable(name) && NAMESPACES.iter().any(|prefix| name.starts_with(prefix)));
    for kind in ["access", "default"] {
        let name = format!("system.posix_acl_{kind}").into_bytes();
        if !xattrs.contains_key(&name)
            && let Some(text) = records.get(&format!("SCHILY.acl.{kind}"))
        {
            let refusal = || {
                invalid(
                    "its ACL has names instead of IDs; create the archive with `tar --xattrs` and without `--acls`, or pass --no-xattrs",
                )
            };
            xattrs.insert(name, parse_acl(text).ok_or_else(refusal)?);
        }
    }
    Ok(xattrs)
}

fn unescape(mut key: &[u8]) -> Vec<u8> {
    let next = || {
        let byte;
        (byte, key) = match key {
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return None,
        };
        Some(byte)
    };
    std::iter::from_fn(next).collect()
}

/// Converts the text of acl(5) to the kernel's form. bsdtar puts the ID of a name in a fourth field.
fn parse_acl(text: &[u8]) -> Option<Vec<u8>> {
    let mut entries = Vec::new();
    for line in str::from_utf8(text).ok()?.split_terminator(['\n', ',']) {
        let mut fields = line.split('#').next()?.trim().split(':');
        let kind = fields.next()?;
        let name = fields.next()?;
        let rights = fields.next()?;
        let tag = match (kind, name) {
            ("user", "") => 1,
            ("user", _) => 2,
            ("group", "") => 4,
            ("group", _) => 8,
            ("mask", "") => 16,
            ("other", "") => 32,
            _ => return None,
        };
        let id = if name.is_empty() {
            u32::MAX
        } else {
            fields.next().unwrap_or(name).parse().ok()?
        };
        let bit = |right| u32::from(rights.contains(right));
        entries.push((tag, id, bit('r') << 2 | bit('w') << 1 | bit('x')));
    }
    entries.sort_unstable();
    let words = entries
        .into_iter()
        .flat_map(|(tag, id, rights)| [rights << 16 | tag, id]);
    Some([2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect())
}
