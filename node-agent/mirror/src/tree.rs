//! Access to a tree that a tenant may be changing. The kernel resolves each path below the root, through no
//! symlink or mount.

use std::{
    collections::BTreeMap,
    ffi::CStr,
    io::ErrorKind,
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
};

use rustix::{
    fs::{self, Dir, FileType, Mode, OFlags, ResolveFlags, Statx},
    io::Errno,
};

use crate::{
    Error,
    entry::{Entry, Kind, MAX_OPEN_LINKS, MAX_PATH_BYTES, Seed, split},
    error::{Context as _, Result, shown},
    limits::Limits,
    memory::Share,
    node::{self, Node},
    xattr,
};

const LINK_OVERHEAD_BYTES: usize = 96;
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

pub struct Tree {
    pub root: OwnedFd,
    pub seed: Seed,
    /// Identifies the boot and the mount. After a power cut, an inode's times say nothing about its content.
    pub epoch: u128,
    mount: u64,
}

impl Tree {
    pub fn open(path: &Path, seed: Seed) -> Result<Self> {
        let root = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).on("open", path)?;
        let mount = node::stat(root.as_fd(), b"").on("inspect", path)?.stx_mnt_id;
        let mut epoch = seed.hash(&std::fs::read(BOOT_ID).on("read", BOOT_ID)?);
        seed.extend(&mut epoch, &[mount.into()]);
        Ok(Self {
            root,
            seed,
            epoch,
            mount,
        })
    }

    /// Opens a path below the root. Returns `None` if it is gone, or leads through a symlink or mount point.
    pub fn below(&self, path: &[u8], flags: OFlags) -> Result<Option<OwnedFd>> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        match fs::openat2(
            &self.root,
            or_dot(path),
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            resolve,
        ) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(None),
            opened => opened.map(Some).at("open", path),
        }
    }

    pub fn stamp(&self, stat: &Statx) -> u128 {
        let pair = |high: u64, low: u64| u128::from(high) << 64 | u128::from(low);
        let [ctime, mtime] =
            [stat.stx_ctime, stat.stx_mtime].map(|time| pair(time.tv_sec as u64, time.tv_nsec.into()));
        let (device, inode) = identity(stat);
        let parts = [
            self.epoch,
            pair(device, inode),
            stat.stx_size.into(),
            ctime,
            mtime,
        ];
        self.seed.hash(parts.map(u128::to_le_bytes).as_flattened())
    }

    pub fn cursor(&self) -> Cursor<'_> {
        Cursor {
            tree: self,
            path: Vec::new(),
            dir: None,
        }
    }

    pub fn walk(&self, limits: &Limits) -> Walk<'_> {
        let root = Level {
            path_length: 0,
            names: vec![0],
            pending: vec![0],
            cost: 0,
        };
        Walk {
            cursor: self.cursor(),
            path: Vec::new(),
            levels: vec![root],
            links: BTreeMap::new(),
            memory: 0,
            max_memory: limits.walk_bytes,
            share: Share::default(),
        }
    }
}

/// The numbers of a device and an inode.
type Identity = (u64, u64);

fn identity(stat: &Statx) -> Identity {
    (fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino)
}

fn or_dot(path: &[u8]) -> &[u8] {
    if path.is_empty() { b"." } else { path }
}

/// Resolves paths, and keeps the latest parent directory open.
pub struct Cursor<'a> {
    tree: &'a Tree,
    path: Vec<u8>,
    dir: Option<OwnedFd>,
}

impl Cursor<'_> {
    /// Resolves a path. Returns `None` if its parent is gone.
    pub fn find<'a>(&'a mut self, path: &'a [u8]) -> Result<Option<Node<'a>>> {
        let (parent, name) = split(path);
        if self.dir.is_none() || self.path != parent {
            self.dir = self.tree.below(parent, OFlags::PATH | OFlags::DIRECTORY)?;
            parent.clone_into(&mut self.path);
        }
        Ok(self.dir.as_ref().map(|dir| Node {
            dir: dir.as_fd(),
            name: or_dot(name),
            path,
        }))
    }

    pub fn node<'a>(&'a mut self, path: &'a [u8]) -> Result<Node<'a>> {
        self.find(path)?.ok_or_else(|| Error::Mismatch(shown(path)))
    }

    /// Adds the extended attributes to an entry of a walk, unless the file is gone.
    pub fn read_xattrs(&mut self, entry: &mut Entry) -> Result<()> {
        if !matches!(entry.kind, Kind::Link(_))
            && let Some(node) = self.find(&entry.path)?
        {
            match xattr::read(&node.pinned(), xattr::Symlink::Itself) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                read => entry.attributes.xattrs = read.at("inspect", &entry.path)?,
            }
            // The mode was read earlier. If the file has changed in between, no copy could have both that
            // mode and this ACL.
            if let Some(permissions) = xattr::acl_permissions(&entry.attributes.xattrs) {
                entry.attributes.mode = entry.attributes.mode & !0o777 | permissions;
            }
        }
        Ok(())
    }
}

/// Visits a tree in [`crate::entry::order`] with two descriptors. It omits only entries that vanish
/// meanwhile.
pub struct Walk<'a> {
    pub cursor: Cursor<'a>,
    path: Vec<u8>,
    levels: Vec<Level>,
    /// The first path of each inode, and the number of its names that are yet to come.
    links: BTreeMap<Identity, (Box<[u8]>, u32)>,
    memory: usize,
    max_memory: usize,
    share: Share,
}

struct Level {
    path_length: usize,
    /// The names in the directory, each ending with a NUL.
    names: Vec<u8>,
    /// The offsets in `names` that are yet to be visited, the next one last.
    pending: Vec<u32>,
    cost: usize,
}

impl Walk<'_> {
    /// Returns the next entry, without extended attributes.
    pub fn next(&mut self) -> Result<Option<Entry>> {
        while let Some(level) = self.levels.last_mut() {
            let Some(offset) = level.pending.pop() else {
                self.memory -= level.cost;
                self.levels.pop();
                continue;
            };
            let name = CStr::from_bytes_until_nul(&level.names[offset as usize..]).unwrap_or_default();
            self.path.truncate(level.path_length);
            if level.path_length > 0 {
                self.path.push(b'/');
            }
            self.path.extend(name.to_bytes());
            if self.path.len() > MAX_PATH_BYTES {
                return Err(Error::unsupported(
                    &self.path,
                    "its path is longer than 4095 bytes",
                ));
            }
            if let Some(entry) = self.visit()? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    fn visit(&mut self) -> Result<Option<Entry>> {
        let tree = self.cursor.tree;
        let path = self.path.clone();
        let Some(node) = self.cursor.find(&path)? else {
            return Ok(None);
        };
        let Some(stat) = node.stat()? else { return Ok(None) };
        let kind = match node::file_type(&stat) {
            _ if stat.stx_mnt_id != tree.mount => Kind::Mount,
            FileType::Directory => Kind::Dir,
            FileType::RegularFile => Kind::File,
            FileType::Fifo => Kind::Fifo,
            FileType::Socket => Kind::Socket,
            FileType::Symlink => match fs::readlinkat(node.dir, node.name, Vec::new()) {
                Err(Errno::NOENT | Errno::INVAL) => return Ok(None),
                target => Kind::Symlink(target.at("read", &path)?.into_bytes()),
            },
            FileType::CharacterDevice if (stat.stx_rdev_major, stat.stx_rdev_minor) == (0, 0) => {
                Kind::Whiteout
            }
            _ => Kind::Device,
        };
        let stamp = tree.stamp(&stat);
        let mut links = 1;
        match kind {
            Kind::Mount | Kind::Socket | Kind::Device => {
                return Ok(Some(Entry {
                    path,
                    kind,
                    ..Entry::default()
                }));
            }
            Kind::Dir => self.descend()?,
            _ => links = stat.stx_nlink,
        }
        if links > 1
            && let Some(first) = self.first_name(&stat)?
        {
            return Ok(Some(Entry {
                path,
                kind: Kind::Link(first),
                stamp,
                ..Entry::default()
            }));
        }
        let attributes = node::attributes(&stat);
        let bytes = attributes.size.min(stat.stx_blocks.saturating_mul(512));
        Ok(Some(Entry {
            path,
            kind,
            attributes,
            bytes,
            links,
            stamp,
        }))
    }

    /// Returns the earlier path of an inode, or remembers the current one.
    fn first_name(&mut self, stat: &Statx) -> Result<Option<Vec<u8>>> {
        let Some((first, left)) = self.links.remove(&identity(stat)) else {
            self.links
                .insert(identity(stat), (self.path[..].into(), stat.stx_nlink - 1));
            self.charge(self.path.len() + LINK_OVERHEAD_BYTES)?;
            return Ok(None);
        };
        if left > 1 {
            self.links.insert(identity(stat), (first.clone(), left - 1));
        } else {
            self.memory -= first.len() + LINK_OVERHEAD_BYTES;
        }
        Ok(Some(first.into()))
    }

    fn descend(&mut self) -> Result<()> {
        let Some(dir) = self.cursor.tree.below(&self.path, OFlags::DIRECTORY)? else {
            return Ok(());
        };
        let mut names = Vec::new();
        let mut pending = Vec::new();
        let before = self.memory;
        for entry in Dir::new(dir).at("list", &self.path)? {
            let entry = entry.at("list", &self.path)?;
            let name = entry.file_name().to_bytes_with_nul();
            if name != b".\0" && name != b"..\0" {
                self.charge(name.len() + size_of::<u32>())?;
                pending.push(names.len() as u32);
                names.extend_from_slice(name);
            }
        }
        let name = |offset: &u32| CStr::from_bytes_until_nul(&names[*offset as usize..]).ok();
        pending.sort_unstable_by(|a, b| name(b).cmp(&name(a)));
        // A directory that changes can list a name twice.
        pending.dedup_by(|a, b| name(a) == name(b));
        self.levels.push(Level {
            path_length: self.path.len(),
            names,
            pending,
            cost: self.memory - before,
        });
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        self.memory += bytes;
        if self.memory > self.max_memory || self.links.len() > MAX_OPEN_LINKS {
            return Err(Error::unsupported(
                &self.path,
                "there are too many names in one directory, or too many hard links",
            ));
        }
        self.share.grow_to(self.memory)
    }
}
