//! Random changes to a tree, and a description of one that shares no code with the crate.

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsStr,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink},
    },
    time::{Duration, UNIX_EPOCH},
};

use rustix::fs::{
    CWD, FallocateFlags, Mode, fallocate, lgetxattr, llistxattr, lremovexattr, lsetxattr, mkfifoat,
};
use twox_hash::XxHash3_128;

use super::*;

pub type Snapshot = BTreeMap<PathBuf, String>;

pub fn paths(root: &Path) -> Vec<PathBuf> {
    let mut all = vec![root.to_owned()];
    if root.symlink_metadata().unwrap().is_dir() {
        all.extend(
            root.read_dir()
                .unwrap()
                .flat_map(|entry| paths(&entry.unwrap().path())),
        );
    }
    all.sort();
    all
}

pub fn snapshot(root: &Path) -> Snapshot {
    let mut inodes = HashMap::new();
    let describe = |path: PathBuf| {
        let stat = path.symlink_metadata().unwrap();
        let name = path.strip_prefix(root).unwrap().to_owned();
        let first = inodes.entry(stat.ino()).or_insert(name.clone());
        let content = stat
            .is_file()
            .then(|| (stat.len(), XxHash3_128::oneshot(&fs::read(&path).unwrap())));
        let mut keys = [0; 4096];
        let mut value = [0; 4096];
        let mut xattrs = BTreeMap::new();
        llistxattr(&path, &mut keys).unwrap();
        for key in str::from_utf8(&keys).unwrap().split('\0') {
            if !["", "security.selinux"].contains(&key) && !key.starts_with("trusted.SGI") {
                let length = lgetxattr(&path, key, &mut value).unwrap();
                xattrs.insert(key, value[..length].to_vec());
            }
        }
        let inode = (
            stat.mode(),
            stat.uid(),
            stat.gid(),
            stat.mtime(),
            stat.mtime_nsec(),
        );
        (
            name,
            format!("{:?}", (inode, first, content, path.read_link().ok(), xattrs)),
        )
    };
    paths(root).into_iter().map(describe).collect()
}

/// An ACL that lets `user` read.
pub fn acl(user: u32) -> Vec<u8> {
    let words = [
        2, 0x7_0001, !0, 0x4_0002, user, 0x5_0004, !0, 0x5_0010, !0, 0x20, !0,
    ];
    words.map(u32::to_le_bytes).concat()
}

/// The file capability `cap_net_bind_service=ep`.
pub fn capability() -> Vec<u8> {
    [0x0200_0001, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat()
}

pub struct Mutator(u128);

impl Mutator {
    pub fn new(seed: u64) -> Self {
        Self(seed.into())
    }

    fn next(&mut self) -> u128 {
        self.0 = XxHash3_128::oneshot(&self.0.to_le_bytes());
        self.0
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.next() as u64 % end
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    pub fn bytes(&mut self, length: u64) -> Vec<u8> {
        std::iter::repeat_with(|| self.next().to_le_bytes())
            .flatten()
            .take(length as usize)
            .collect()
    }

    /// Returns a random size, which favours the edges of blocks.
    fn size(&mut self) -> u64 {
        let any = self.below(BLOCK);
        self.pick(&[0, 0, 0, 1, 1, 2, 3, 17, 70]) * BLOCK + self.pick(&[0, 0, 1, 4096, BLOCK - 1, any])
    }

    /// Makes `count` changes that succeed.
    pub fn mutate(&mut self, root: &Path, count: u64) {
        for _ in 0..count {
            while self.attempt(root).is_err() {}
        }
    }

    fn attempt(&mut self, root: &Path) -> io::Result<()> {
        let all = paths(root);
        let dirs: Vec<_> = all.iter().filter(|path| path.is_dir()).collect();
        // The order of these names differs from their order as paths.
        let name = self.pick(&[&b"a"[..], b"a.b", b"a\x01", b"a0", b"b", b"\xff\n"]);
        let old = self.pick(&all);
        let new = self.pick(&dirs).join(OsStr::from_bytes(name));
        let file = || {
            if old.is_file() {
                File::options().write(true).open(&old)
            } else {
                Err(io::ErrorKind::InvalidInput.into())
            }
        };
        let offset = self.size();
        let length = self.size();
        let id = self.pick(&[0, 10, 999, 65534]);
        let set = |name: &str, value: &[u8]| Ok(lsetxattr(&old, name, value, XattrFlags::empty())?);
        match self.below(26) {
            0..4 => File::create_new(new)?.write_all_at(&self.bytes(length), 0),
            4..6 => fs::create_dir(new),
            6 => symlink(format!("missing/{id}"), new),
            7 => Ok(mkfifoat(CWD, new, Mode::RWXU)?),
            8..10 => fs::hard_link(old, new),
            10..12 => fs::rename(old, new),
            12 => skiff_sys::tree::remove(new),
            13 => file()?.set_len(length),
            14 => Ok(fallocate(
                file()?,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                length,
            )?),
            15 => file()?.write_all_at(&vec![0; length as usize], offset),
            16 => file()?.set_modified(UNIX_EPOCH - Duration::new(offset, length as u32)),
            17 => fs::set_permissions(
                old,
                fs::Permissions::from_mode(self.below(0o10000) as u32 | 0o700),
            ),
            18 => lchown(old, Some(id), Some(id / 2)),
            19 => set("user.a", &self.bytes(length % 50)),
            20 => set(
                self.pick(&["system.posix_acl_access", "system.posix_acl_default"]),
                &acl(id),
            ),
            21 => file().and_then(|_| set("security.capability", &capability())),
            22 => Ok(lremovexattr(
                old,
                self.pick(&["user.a", "system.posix_acl_access"]),
            )?),
            _ => {
                let file = file()?;
                let time = old.metadata()?.modified()?;
                file.write_all_at(&self.bytes(length), offset)?;
                file.set_modified(time)
            }
        }
    }
}
