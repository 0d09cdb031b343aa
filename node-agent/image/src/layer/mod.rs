//! Unpacking one layer (image-spec, layer.md) into a directory that an overlay mount uses as a lower layer.
//!
//! A layer is untrusted: nothing in it may reach outside of its directory. Every path is resolved with
//! `openat2(RESOLVE_IN_ROOT)`, so that a symbolic link made by an earlier entry stays within the layer.

mod stream;
mod times;

use std::{
    ffi::OsStr,
    io::{self, BufRead, Read},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{
        AtFlags, CWD, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
        chmodat, chownat, fsetxattr, fstatvfs, linkat, mkdirat, mknodat, openat, openat2, statat, symlinkat,
        unlinkat, utimensat,
    },
    io::Errno,
};
use tar::EntryType;

pub use self::stream::{GZIP_MAGIC, ZSTD_MAGIC, decompress, digest, is_compressed};
use self::times::DirectoryTimes;
use crate::tar_reader::{Dialect, Entry, Reader, invalid};

/// The id that the kernel shows for owners that a user namespace does not map.
const NOBODY: u32 = 65534;

/// Unpacking options.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Overlay marks are written as `user.overlay.*`.
    pub user_xattr: bool,
    /// Owners that don't exist in our user namespace become ours (a namespace with a single id).
    pub squash_owners: bool,
}

/// Unpacks a layer, compressed or not (gzip and zstd are detected by their magic numbers), into `dir`, which
/// exists and is empty. Returns the digest of the uncompressed tar, `sha256:…` (the layer's diff id).
/// `observe` gets the bytes of that tar.
///
/// # Errors
/// I/O errors with the entry's path; `InvalidData` for what is not a layer.
pub fn unpack(
    compressed: impl Read + Send,
    dir: &Path,
    options: Options,
    observe: impl FnMut(&[u8]) + Send,
) -> io::Result<String> {
    let root = openat(
        CWD,
        dir,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let mut unpacker = Unpacker {
        root: root.as_fd(),
        options,
        directory_times: DirectoryTimes::create(dir)?,
        replaced_owners: 0,
    };
    stream::read_ahead(compressed, observe, |tar| {
        let mut archive = Reader::new(tar, Dialect::Layer);
        while let Some(entry) = archive.next_entry()? {
            let path = relative(&entry.path);
            unpacker
                .entry(&mut archive, &entry, &path)
                .map_err(|e| io::Error::new(e.kind(), format!("layer entry {}: {e}", path.display())))?;
        }
        unpacker.finish()
    })
}

/// Whether an unpacked directory had no entry in its layer, and exists only as the parent of other entries.
///
/// Directories with an entry get an mtime of whole seconds; the others keep the time of unpacking. The mark
/// is invisible to containers, needs no extended attribute, and is also in layers that 0.1.0 unpacked.
pub fn is_implied(directory: &std::fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::mtime_nsec(directory) != 0
}

/// Whether an extended attribute would be obeyed by an overlay mount, or is for the host's root only.
pub fn is_reserved_xattr(name: &[u8]) -> bool {
    name.starts_with(b"trusted.") || name.starts_with(b"user.overlay.")
}

struct Unpacker<'a> {
    root: BorrowedFd<'a>,
    options: Options,
    /// The mtime in seconds of each directory that is not implied.
    directory_times: DirectoryTimes,
    replaced_owners: u64,
}

impl Unpacker<'_> {
    fn entry(&mut self, archive: &mut Reader<impl BufRead>, entry: &Entry, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() {
            return self.owner_and_mode(self.root, OsStr::new("."), entry);
        }
        let (parent, name) = self.make_parent(path)?;
        if let Some(hidden) = name.as_bytes().strip_prefix(b".wh.") {
            return self.whiteout(&parent, path, OsStr::from_bytes(hidden));
        }
        // GNU tar writes a file that it is given twice as a hard link to itself.
        if entry.kind == EntryType::Link && relative(&entry.link) == path {
            return Ok(());
        }
        if entry.kind != EntryType::Directory {
            remove(&parent, name)?;
        }
        let mode = Mode::from_raw_mode(entry.mode & 0o777);
        match entry.kind {
            EntryType::Directory => {
                self.make_directory(&parent, name, path)?;
                self.directory_times.note(path, Some(entry.mtime.tv_sec))?;
            }
            EntryType::Symlink => symlinkat(OsStr::from_bytes(&entry.link), &parent, name)?,
            // A hard link shares its target's owner and mode.
            EntryType::Link => return self.hard_link(&relative(&entry.link), &parent, name),
            EntryType::Fifo => mknodat(&parent, name, FileType::Fifo, mode, 0)?,
            EntryType::Char | EntryType::Block => {
                let file_type = if entry.kind == EntryType::Char {
                    FileType::CharacterDevice
                } else {
                    FileType::BlockDevice
                };
                let device = rustix::fs::makedev(entry.device.0, entry.device.1);
                match mknodat(&parent, name, file_type, mode, device) {
                    Ok(()) => {}
                    // No real devices in a user namespace; a container gets its devices from the runtime
                    // anyway.
                    Err(Errno::PERM) => return Ok(()),
                    Err(e) => return Err(e.into()),
                }
            }
            _ => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                archive.copy_content(&mut openat(&parent, name, flags, mode)?.into())?;
            }
        }
        self.owner_and_mode(parent.as_fd(), name, entry)?;
        // Attributes are set on an open file, and opening a device may have side effects.
        let is_special = matches!(
            entry.kind,
            EntryType::Symlink | EntryType::Fifo | EntryType::Char | EntryType::Block
        );
        if !is_special {
            set_xattrs(entry, &parent, name)?;
        }
        Ok(set_time(&parent, name, entry.mtime)?)
    }

    fn finish(self) -> io::Result<()> {
        self.directory_times.replay(|path, tv_sec| {
            // A later entry may have replaced the directory.
            if let Ok((parent, name)) = self.open_parent(path)
                && matches!(existing(&parent, name), Ok(Some(stat)) if is_directory(&stat))
            {
                // A directory that keeps the time of its unpacking is no reason to refuse the layer.
                let _ = set_time(&parent, name, Timespec { tv_sec, tv_nsec: 0 });
            }
        })?;
        if self.replaced_owners > 0 {
            tracing::warn!(
                files = self.replaced_owners,
                "a layer has owners beyond this user's range in /etc/subuid or /etc/subgid; their files belong to nobody instead"
            );
        }
        Ok(())
    }

    fn hard_link(&self, target: &Path, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let link = || -> io::Result<()> {
            let (target_parent, target_name) = self.open_parent(target)?;
            Ok(linkat(
                &target_parent,
                target_name,
                parent,
                name,
                AtFlags::empty(),
            )?)
        };
        link().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => invalid(&format!(
                "a hard link to {target:?}, which is not in the same layer"
            )),
            _ => error,
        })
    }

    /// `.wh..wh..opq` hides all of the directory's lower content, `.wh.<name>` one name (image-spec,
    /// "Whiteouts"); an overlay mount knows them as an attribute and as a character device 0:0.
    fn whiteout(&mut self, parent: &OwnedFd, path: &Path, hidden: &OsStr) -> io::Result<()> {
        if hidden == ".wh..opq" {
            return self.make_opaque(parent, OsStr::new("."));
        }
        if hidden.is_empty() || hidden == "." || hidden == ".." {
            return Err(invalid("a whiteout without a file name"));
        }
        // A whiteout applies to lower layers only: this layer's own entry of that name stays.
        match existing(parent, hidden)? {
            None => Ok(mknodat(
                parent,
                hidden,
                FileType::CharacterDevice,
                Mode::empty(),
                0,
            )?),
            Some(stat) if is_directory(&stat) => {
                self.replace_lower(parent, hidden, &path.with_file_name(hidden))
            }
            Some(_) => Ok(()),
        }
    }

    /// Makes a directory, or keeps the one that is there.
    fn make_directory(&mut self, parent: &OwnedFd, name: &OsStr, path: &Path) -> io::Result<()> {
        let replaces = match existing(parent, name)? {
            Some(stat) if is_directory(&stat) => return Ok(()),
            other => other.is_some(),
        };
        if replaces {
            unlinkat(parent, name, AtFlags::empty())?;
        }
        mkdirat(parent, name, Mode::from_raw_mode(0o755))?;
        if replaces {
            self.replace_lower(parent, name, path)?;
        }
        Ok(())
    }

    /// Marks a directory as new: it takes neither content nor attributes from lower layers.
    fn replace_lower(&mut self, parent: &OwnedFd, name: &OsStr, path: &Path) -> io::Result<()> {
        self.directory_times.note(path, None)?;
        self.make_opaque(parent, name)
    }

    fn make_opaque(&self, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = openat(parent, name, flags, Mode::empty())?;
        let mark = if self.options.user_xattr {
            "user.overlay.opaque"
        } else {
            "trusted.overlay.opaque"
        };
        Ok(fsetxattr(directory, mark, b"y", XattrFlags::empty())?)
    }

    fn owner_and_mode(&mut self, parent: BorrowedFd<'_>, name: &OsStr, entry: &Entry) -> io::Result<()> {
        let chown = |uid, gid| chownat(parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW);
        let uid = set_existing_id(entry.uid, |id| chown(Some(Uid::from_raw(id)), None));
        let gid = set_existing_id(entry.gid, |id| chown(None, Some(Gid::from_raw(id))));
        let mut mode = entry.mode;
        for (given, wanted, bit) in [(uid, entry.uid, 0o4000), (gid, entry.gid, 0o2000)] {
            match given {
                Ok(id) if u64::from(id) == wanted => {}
                // The program must not run as an id that the image did not choose.
                Ok(_) if entry.kind != EntryType::Directory => mode &= !bit,
                Ok(_) => {}
                Err(Errno::INVAL | Errno::PERM) if self.options.squash_owners => {}
                Err(e) => return Err(e.into()),
            }
        }
        let is_kept = (uid.map(u64::from), gid.map(u64::from)) == (Ok(entry.uid), Ok(entry.gid));
        self.replaced_owners += u64::from(!is_kept && !self.options.squash_owners);
        // After the owner: a change of owner clears set-user-id.
        if entry.kind != EntryType::Symlink {
            chmodat(parent, name, Mode::from_raw_mode(mode), AtFlags::empty())?;
        }
        Ok(())
    }

    fn open_directory(&self, path: &Path) -> Result<OwnedFd, Errno> {
        openat2(
            self.root,
            Path::new(".").join(path),
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
        )
    }

    /// Opens the directory that holds the last component of `path`.
    fn open_parent<'p>(&self, path: &'p Path) -> io::Result<(OwnedFd, &'p OsStr)> {
        let (parent, name) =
            (path.parent().zip(path.file_name())).ok_or_else(|| invalid("an entry without a name"))?;
        Ok((self.open_directory(parent)?, name))
    }

    /// Like [`Self::open_parent`], but makes the directories that are missing or whited out.
    fn make_parent<'p>(&mut self, path: &'p Path) -> io::Result<(OwnedFd, &'p OsStr)> {
        if let Ok(found) = self.open_parent(path) {
            return Ok(found);
        }
        let mut made = PathBuf::new();
        for name in path.parent().into_iter().flatten() {
            let above = self.open_directory(&made)?;
            made.push(name);
            let is_whiteout =
                |stat: Stat| FileType::from_raw_mode(stat.st_mode).is_char_device() && stat.st_rdev == 0;
            if existing(&above, name)?.is_none_or(is_whiteout) {
                self.make_directory(&above, name, &made)?;
            }
        }
        self.open_parent(path)
    }
}

/// Calls `set` with `wanted`, or with `nobody` or root if the user namespace does not map it. Returns the id
/// that was set.
fn set_existing_id(wanted: u64, set: impl Fn(u32) -> Result<(), Errno>) -> Result<u32, Errno> {
    // To the kernel -1 means "no change".
    let wanted = u32::try_from(wanted).ok().filter(|id| *id != u32::MAX);
    for id in wanted.into_iter().chain([NOBODY, 0]) {
        match set(id) {
            Err(Errno::INVAL) => {}
            result => return result.map(|()| id),
        }
    }
    Err(Errno::INVAL)
}

/// The path of an entry below the layer's root. `..` is resolved lexically and stops at the root, as in
/// containerd.
fn relative(bytes: &[u8]) -> PathBuf {
    let mut path = PathBuf::new();
    for component in Path::new(OsStr::from_bytes(bytes)).components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => {
                path.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    path
}

fn existing(parent: &OwnedFd, name: &OsStr) -> Result<Option<Stat>, Errno> {
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        stat => stat.map(Some),
    }
}

fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_dir()
}

/// Removes an earlier entry of the same name.
fn remove(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => {
            let parent = PathBuf::from(format!("/proc/self/fd/{}", parent.as_raw_fd()));
            skiff_sys::tree::remove(parent.join(name))
        }
        Err(e) => Err(e.into()),
    }
}

/// Sets extended attributes, file capabilities among them.
fn set_xattrs(entry: &Entry, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    for (xattr, value) in entry
        .records
        .below("SCHILY.xattr.")
        .filter(|(xattr, _)| !is_reserved_xattr(xattr))
    {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let xattr = OsStr::from_bytes(xattr);
        // ext4 also says ENOSPC when the attributes of one file exceed a block.
        let has_room = || fstatvfs(parent).is_ok_and(|disk| disk.f_bavail > 0);
        match openat(parent, name, flags, Mode::empty())
            .and_then(|file| fsetxattr(file, xattr, value, XattrFlags::empty()))
        {
            // Not every file system and not every namespace has every kind.
            Ok(()) | Err(Errno::PERM | Errno::OPNOTSUPP | Errno::INVAL | Errno::ACCESS) => {}
            Err(Errno::TOOBIG | Errno::RANGE | Errno::NOSPC) if has_room() => {
                tracing::warn!(
                    ?name,
                    ?xattr,
                    "skipped an extended attribute that is too large for the filesystem"
                );
            }
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// Sets atime and mtime, without following a symlink.
pub fn set_time(parent: impl AsFd, name: &OsStr, time: Timespec) -> Result<(), Errno> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)
}

#[cfg(test)]
mod tests;
