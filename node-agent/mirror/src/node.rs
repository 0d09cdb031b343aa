//! Operations on one name in an open directory. The writing ones rely on nobody else changing a replica.

use std::{
    ffi::OsString,
    fs::File,
    os::{
        fd::{AsRawFd as _, BorrowedFd},
        unix::ffi::OsStringExt as _,
    },
    path::PathBuf,
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Statx, StatxFlags, Timespec, Timestamps, Uid},
    io::Errno,
};

use crate::{
    Error, crash_point,
    entry::{Attributes, Entry, Kind},
    error::{Context as _, Result, shown},
    xattr::{self, Xattrs},
};

const NOFOLLOW: AtFlags = AtFlags::SYMLINK_NOFOLLOW;

#[derive(Clone, Copy)]
pub struct Node<'a> {
    pub dir: BorrowedFd<'a>,
    pub name: &'a [u8],
    /// The whole path, for messages.
    pub path: &'a [u8],
}

/// Describes a name in a directory, or `fd` itself if the name is empty.
pub fn stat(fd: BorrowedFd<'_>, name: &[u8]) -> Result<Statx, Errno> {
    let flags = NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT;
    // Since Linux 6.8, this flag gives a mount ID that is never reused.
    let unique_mount = StatxFlags::from_bits_retain(0x4000);
    fs::statx(
        fd,
        name,
        flags,
        StatxFlags::BASIC_STATS | StatxFlags::MNT_ID | unique_mount,
    )
}

pub fn file_type(stat: &Statx) -> FileType {
    FileType::from_raw_mode(stat.stx_mode.into())
}

/// Returns the attributes except the extended ones.
pub fn attributes(stat: &Statx) -> Attributes {
    let kind = file_type(stat);
    Attributes {
        owner: (stat.stx_uid, stat.stx_gid),
        mode: if kind.is_symlink() {
            0
        } else {
            u32::from(stat.stx_mode) & 0o7777
        },
        mtime: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
        size: if kind.is_file() { stat.stx_size } else { 0 },
        xattrs: Xattrs::new(),
    }
}

impl Node<'_> {
    /// Returns a path through the open directory, for the calls that take no directory descriptor.
    pub fn pinned(self) -> PathBuf {
        let dir = format!("/proc/self/fd/{}/", self.dir.as_raw_fd());
        OsString::from_vec([dir.as_bytes(), self.name].concat()).into()
    }

    pub fn stat(self) -> Result<Option<Statx>> {
        match stat(self.dir, self.name) {
            Err(Errno::NOENT) => Ok(None),
            stat => stat.map(Some).at("inspect", self.path),
        }
    }

    fn existing(self) -> Result<Statx> {
        self.stat()?.ok_or_else(|| Error::Mismatch(shown(self.path)))
    }

    pub fn open(self, flags: OFlags) -> Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        fs::openat(self.dir, self.name, flags, Mode::RUSR | Mode::WUSR)
            .map(File::from)
            .at("open", self.path)
    }

    pub fn remove(self) -> Result<()> {
        crash_point();
        match fs::unlinkat(self.dir, self.name, AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            Err(Errno::ISDIR) => skiff_sys::tree::remove(self.pinned()).at("remove", self.path),
            removed => removed.at("remove", self.path),
        }
    }

    /// Replaces whatever has the name by a new regular file.
    pub fn create_file(self) -> Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        self.replace(|| fs::openat(self.dir, self.name, flags, Mode::RUSR | Mode::WUSR).map(File::from))
    }

    /// Like [`Self::create_file`], for the other kinds.
    pub fn create(self, kind: &Kind) -> Result<()> {
        let make = |kind| fs::mknodat(self.dir, self.name, kind, Mode::RUSR | Mode::WUSR, 0);
        self.replace(|| match kind {
            Kind::Dir => fs::mkdirat(self.dir, self.name, Mode::RWXU),

            Kind::Fifo => make(FileType::Fifo),
            Kind::Whiteout => make(FileType::CharacterDevice),
            Kind::Symlink(target) => fs::symlinkat(&target[..], self.dir, self.name),
            _ => Err(Errno::INVAL),
        })
    }

    /// Makes this name a hard link to the inode of `first`.
    pub fn link_to(self, first: Node<'_>) -> Result<()> {
        if self.stat()?.map(|stat| stat.stx_ino) == Some(first.existing()?.stx_ino) {
            return Ok(());
        }
        self.replace(|| fs::linkat(first.dir, first.name, self.dir, self.name, AtFlags::empty()))
    }

    fn replace<T>(self, create: impl Fn() -> Result<T, Errno>) -> Result<T> {
        match create() {
            Err(Errno::EXIST) => self.remove()?,
            created => return created.at("create", self.path),
        }
        crash_point();
        create().at("create", self.path)
    }

    /// Sets the attributes that differ, so that an inode which has them all keeps its change time.
    pub fn set_attributes(self, entry: &Entry) -> Result<()> {
        let Self { dir, name, path } = self;
        let wanted = &entry.attributes;
        let stat = self.existing()?;
        let present = attributes(&stat);
        // A new owner clears setuid bits and capabilities, and an ACL changes the mode.
        let mut is_changed = present.owner != wanted.owner;
        if is_changed {
            let (uid, gid) = wanted.owner;
            match fs::chownat(
                dir,
                name,
                Some(Uid::from_raw(uid)),
                Some(Gid::from_raw(gid)),
                NOFOLLOW,
            ) {
                Err(Errno::INVAL) => {
                    let reason = format!(
                        "its owner {uid}:{gid} is outside this node's ranges in /etc/subuid and /etc/subgid"
                    );
                    return Err(Error::unsupported(path, reason));
                }
                changed => changed.at("set the owner of", path)?,
            }
        }
        is_changed |= xattr::replace(&self.pinned(), &wanted.xattrs).at("set the attributes of", path)?;
        crash_point();
        if (is_changed || present.mode != wanted.mode) && !file_type(&stat).is_symlink() {
            fs::chmodat(dir, name, Mode::from_raw_mode(wanted.mode), AtFlags::empty())
                .at("set the mode of", path)?;
        }
        if present.mtime != wanted.mtime {
            let times = Timestamps {
                last_access: Timespec {
                    tv_sec: 0,
                    tv_nsec: fs::UTIME_OMIT,
                },
                last_modification: Timespec {
                    tv_sec: wanted.mtime.0,
                    tv_nsec: wanted.mtime.1.into(),
                },
            };
            fs::utimensat(dir, name, &times, NOFOLLOW).at("set the time of", path)?;
        }
        // The attributes are read back, because filesystems round times and drop bits without an error.
        let mut stored = attributes(&self.existing()?);
        if !wanted.xattrs.is_empty() {
            stored.xattrs = xattr::read(&self.pinned(), xattr::Symlink::Itself).at("inspect", path)?;
        }
        if stored != *wanted {
            let what = if stored.mtime == wanted.mtime {
                "attributes"
            } else {
                "modification time"
            };
            return Err(Error::unsupported(
                path,
                format!("the filesystem cannot store its {what} exactly"),
            ));
        }
        Ok(())
    }
}
