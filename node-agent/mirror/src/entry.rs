//! The description of a file, and the paths, limits and hashes that both ends share.

use std::cmp::Ordering;

use twox_hash::XxHash3_128;

use crate::{record::Field, xattr::Xattrs};

pub const MAX_PATH_BYTES: usize = 4095;
/// The most inodes of which a walk has seen some names but not all.
pub const MAX_OPEN_LINKS: usize = 1_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Dir,
    File,
    Fifo,
    /// The character device 0:0 of overlayfs, which needs no privilege.
    Whiteout,
    Symlink(Vec<u8>),
    /// Another name for the inode at this earlier path. It has no attributes of its own.
    Link(Vec<u8>),
    // The remaining kinds never occur in a listing.
    Socket,
    Device,
    Mount,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    pub owner: (u32, u32),
    pub mode: u32,
    /// The modification time in seconds and nanoseconds.
    pub mtime: (i64, u32),
    /// The size of a regular file; 0 for other kinds.
    pub size: u64,
    pub xattrs: Xattrs,
}

#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// The path relative to the root, whose own path is empty.
    pub path: Vec<u8>,
    pub kind: Kind,
    pub attributes: Attributes,
    /// The size without holes.
    pub bytes: u64,
    /// The inode's number of names; 1 for a directory.
    pub links: u32,
    /// A hash of the inode's identity, size and change time.
    pub stamp: u128,
}

impl Entry {
    /// Hashes everything that a copy preserves, except the content.
    pub fn digest(&self, seed: Seed) -> u128 {
        let mut bytes = Vec::with_capacity(256);
        self.path.put(&mut bytes);
        self.kind.put(&mut bytes);
        self.attributes.put(&mut bytes);
        seed.hash(&bytes)
    }

    pub fn is_sparse(&self) -> bool {
        self.bytes < self.attributes.size
    }
}

/// A replica's random key for all hashes, which tenants do not know.
#[derive(Clone, Copy)]
pub struct Seed(pub u64);

impl Seed {
    pub fn hash(self, bytes: &[u8]) -> u128 {
        XxHash3_128::oneshot_with_seed(self.0, bytes)
    }

    /// Appends `values` to the sequence whose hash is `digest`. The hash of the empty sequence is 0.
    pub fn extend(self, digest: &mut u128, values: &[u128]) {
        for value in values {
            *digest = self.hash([digest.to_le_bytes(), value.to_le_bytes()].as_flattened());
        }
    }
}

/// Compares paths in the order of a walk: by name, each directory followed by its contents.
pub fn order(a: &[u8], b: &[u8]) -> Ordering {
    let rank = |byte: &u8| if *byte == b'/' { 0 } else { *byte };
    a.iter().map(rank).cmp(b.iter().map(rank))
}

/// Returns a path's parent and name.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

pub fn is_within(path: &[u8], dir: &[u8]) -> bool {
    dir.is_empty() || matches!(path.strip_prefix(dir), Some([] | [b'/', ..]))
}
