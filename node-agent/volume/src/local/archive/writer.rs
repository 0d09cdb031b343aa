//! Writes a tree as a GNU tar archive, with the owners that the calling process sees. Nanoseconds and
//! extended attributes are in pax headers. Long names and holes are in GNU's own headers.
//!
//! Nothing that a pod can put into the tree fails the archive, or makes it far larger than the tree. No
//! system call takes a path of more than 4095 bytes, and whole paths would also grow with the square of the
//! depth. So a directory near that limit is stored at the top under a new name, and its [`pax::PLACE`] tells
//! an import where it belongs.

use std::{
    collections::{HashMap, hash_map},
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write},
    ops::Range,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    rc::Rc,
    time::Duration,
};

use rustix::{
    fs::{FileType, Mode, OFlags, Timespec, readlinkat},
    io::Errno,
};
use skiff_mirror::{
    has_unmapped_owner, next_extent,
    xattr::{self, Xattrs},
};
use skiff_protocol::volume::Id;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{ArchiveSummary, BLOCK, MAX_EXTENTS, Warnings, pax};
use crate::walk::{Entry, at, walk};

/// The longest path of a directory in an archive, which leaves room for a slash and any name.
const MAX_DIRECTORY_BYTES: usize = 4095 - 256;
/// The room for a path in a header.
const HEADER_NAME_BYTES: usize = 100;
/// The most holes that are stored as zeros, in a file with more than [`MAX_EXTENTS`].
const MAX_FILLED_BYTES: u64 = 64 << 30;
const LEASE_POLL: Duration = Duration::from_millis(50);
/// How often all files together may wait for a pod to give up a lease. The kernel ends one after 45 s.
const LEASE_POLLS: u32 = 1200;

/// A path in the archive. Paths share their starts, so those of hard links take no more memory than the
/// names.
struct Name {
    parent: Option<Rc<Name>>,
    last: Vec<u8>,
    length: usize,
}

impl Name {
    fn new(parent: Option<Rc<Self>>, last: Vec<u8>) -> Rc<Self> {
        let length = parent.as_ref().map_or(0, |parent| parent.length + 1) + last.len();
        Rc::new(Self { parent, last, length })
    }

    fn bytes(&self) -> Vec<u8> {
        let names = std::iter::successors(Some(self), |name| name.parent.as_deref());
        let mut names = Vec::from_iter(names.map(|name| &name.last[..]));
        names.reverse();
        names.join(&b'/')
    }
}

struct Writer<W> {
    out: W,
    /// The first path of each inode with several.
    linked: HashMap<(u64, u64), Rc<Name>>,
    lease_polls: u32,
    warnings: Warnings,
    /// The warnings about data that the archive lacks.
    losses: Warnings,
}

/// Writes the entries of `dir` without the end marker. The first entry gets `comment`.
pub fn write(dir: &Path, comment: Option<&[u8]>, out: impl Write) -> io::Result<ArchiveSummary> {
    let root = Entry::root(dir)?;
    let mut writer = Writer {
        out,
        linked: HashMap::new(),
        lease_polls: 0,
        warnings: Warnings::default(),
        losses: Warnings::default(),
    };
    let root_name = Name::new(None, b".".into());
    writer.append(&root, &root_name, comment)?;
    // The directories above the current entry, without the root.
    let mut parents = Vec::new();
    for entry in walk(&root)? {
        let entry = entry?;
        parents.truncate(entry.depth - 1);
        let mut name = Name::new(parents.last().cloned(), entry.name().as_bytes().into());
        let mut place = None;
        if entry.kind() == FileType::Directory {
            if name.length > MAX_DIRECTORY_BYTES {
                place = Some([pax::PLACE, &name.bytes()].concat());
                name = Name::new(None, format!(".skiff-deep-{}", Id(rand::random())).into());
            }
            parents.push(Rc::clone(&name));
        }
        let appended = writer.append(&entry, &name, place.as_deref());
        appended.map_err(|error| at(&entry.path, &error))?;
    }
    let is_complete = writer.losses.is_empty();
    if !is_complete {
        writer.append(&root, &root_name, Some(pax::INCOMPLETE))?;
    }
    writer.out.flush()?;
    Ok(ArchiveSummary {
        warnings: [writer.losses.into_lines(), writer.warnings.into_lines()].concat(),
        is_complete,
    })
}

impl<W: Write> Writer<W> {
    fn warn(&mut self, entry: &Entry, text: &str) {
        self.warnings.add(format!("{:?} {text}", entry.path));
    }

    fn lose(&mut self, entry: &Entry, text: &str) {
        self.losses.add(format!("{:?} {text}", entry.path));
    }

    fn append(&mut self, entry: &Entry, name: &Rc<Name>, comment: Option<&[u8]>) -> io::Result<()> {
        let stat = &entry.stat;
        let kind = match entry.kind() {
            FileType::Directory => EntryType::Directory,
            FileType::RegularFile => EntryType::Regular,
            FileType::Symlink => EntryType::Symlink,
            FileType::Fifo => EntryType::Fifo,
            // The character device 0:0 is a whiteout of overlayfs.
            FileType::CharacterDevice if stat.st_rdev == 0 => EntryType::Char,
            _ => {
                self.warn(entry, "is a socket or device and was left out");
                return Ok(());
            }
        };
        let mut header = new_header(kind)?;
        header.set_mode(stat.st_mode & 0o7777);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(stat.st_mtime.try_into().unwrap_or(0));
        let inode = (stat.st_dev, stat.st_ino);
        let has_links = stat.st_nlink > 1 && kind != EntryType::Directory;
        if has_links && let Some(first) = self.linked.get(&inode) {
            header.set_entry_type(EntryType::Link);
            let target = first.bytes();
            return self.write_header(header, &name.bytes(), &target);
        }
        let mut content = None;
        if kind == EntryType::Regular {
            content = self.open(entry)?;
            if content.is_none() {
                return Ok(());
            }
        }
        if has_links && let hash_map::Entry::Vacant(slot) = self.linked.entry(inode) {
            slot.insert(Rc::clone(name));
        }
        let whiteout = (kind == EntryType::Char).then_some(pax::WHITEOUT);
        self.append_pax(entry, comment.or(whiteout))?;
        let path = name.bytes();
        match content {
            Some((file, extents)) => self.append_file(header, &path, &file, &extents),
            None if kind == EntryType::Symlink => {
                let target = readlinkat(&entry.fd, "", Vec::new())?;
                self.write_header(header, &path, target.as_bytes())
            }
            None => self.write_header(header, &path, b""),
        }
    }

    /// Opens a regular file and finds its extents. Records a loss and returns `None` if a pod has made the
    /// file unreadable or too costly.
    fn open(&mut self, entry: &Entry) -> io::Result<Option<(File, Vec<Range<u64>>)>> {
        let reason = loop {
            // Without `NONBLOCK`, each lease of a pod would block the thread.
            match rustix::fs::open(entry.pinned(), OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
                Ok(fd) => {
                    let file = File::from(fd);
                    match extents(&file, entry.stat.st_size.unsigned_abs())? {
                        Some(extents) => return Ok(Some((file, extents))),
                        None => break "has too many holes",
                    }
                }
                Err(Errno::WOULDBLOCK) if self.lease_polls < LEASE_POLLS => {
                    self.lease_polls += 1;
                    std::thread::sleep(LEASE_POLL);
                }
                Err(Errno::WOULDBLOCK) => break "is locked with a lease",
                Err(Errno::NOKEY) => break "is encrypted with a key that is gone",
                Err(errno) => return Err(errno.into()),
            }
        };
        self.lose(entry, &format!("{reason} and was left out"));
        Ok(None)
    }

    fn append_pax(&mut self, entry: &Entry, comment: Option<&[u8]>) -> io::Result<()> {
        // The check fails on a read-only filesystem, which must still be exported.
        let owner = (entry.stat.st_uid, entry.stat.st_gid);
        if has_unmapped_owner(&entry.pinned(), owner, xattr::Symlink::Target).unwrap_or(false) {
            self.warn(
                entry,
                "has an owner or group outside your ranges, which is stored as nobody",
            );
        }
        let mtime = Timespec {
            tv_sec: entry.stat.st_mtime,
            tv_nsec: entry.stat.st_mtime_nsec as _,
        };
        // Following the link in /proc ends at the inode, also if that is a symlink.
        let xattrs = match xattr::read(&entry.pinned(), xattr::Symlink::Target) {
            Err(error) if is_too_large(&error) => {
                self.lose(entry, "has too many extended attributes, which were left out");
                Xattrs::new()
            }
            read => read?,
        };
        let records = pax::encode(mtime, &xattrs, comment);
        if records.is_empty() {
            return Ok(());
        }
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::XHeader);
        self.write_extension(header, b"PaxHeader", &records)
    }

    /// Writes a header with the exact bytes of its path and link target. The `tar` crate would normalize
    /// them, and refuses some.
    fn write_header(&mut self, mut header: Header, path: &[u8], target: &[u8]) -> io::Result<()> {
        for (kind, text) in [(EntryType::GNULongLink, target), (EntryType::GNULongName, path)] {
            if text.len() > HEADER_NAME_BYTES {
                self.write_extension(new_header(kind)?, b"././@LongLink", &[text, b"\0"].concat())?;
            }
        }
        let fields = header.as_old_mut();
        for (field, text) in [(&mut fields.name, path), (&mut fields.linkname, target)] {
            let length = text.len().min(HEADER_NAME_BYTES);
            field[..length].copy_from_slice(&text[..length]);
        }
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    fn write_extension(&mut self, mut header: Header, name: &[u8], content: &[u8]) -> io::Result<()> {
        header.set_size(content.len() as u64);
        self.write_header(header, name, b"")?;
        self.out.write_all(content)?;
        self.pad(content.len() as u64)
    }

    fn pad(&mut self, length: u64) -> io::Result<()> {
        let padding = length.wrapping_neg() % BLOCK;
        self.out.write_all(&[0; BLOCK as usize][..padding as usize])
    }

    fn append_file(
        &mut self,
        mut header: Header,
        path: &[u8],
        mut file: &File,
        extents: &[Range<u64>],
    ) -> io::Result<()> {
        let size = extents.last().map_or(0, |last| last.end);
        let stored = extents.iter().map(|extent| extent.end - extent.start).sum();
        header.set_size(stored);
        let mut unlisted = &[][..];
        if stored < size
            && let Some(gnu) = header.as_gnu_mut()
        {
            unlisted = list_extents(&mut gnu.sparse, extents);
            gnu.set_is_extended(!unlisted.is_empty());
            gnu.set_real_size(size);
            header.set_entry_type(EntryType::GNUSparse);
        }
        self.write_header(header, path, b"")?;
        while !unlisted.is_empty() {
            let mut more = GnuExtSparseHeader::new();
            unlisted = list_extents(&mut more.sparse, unlisted);
            more.set_is_extended(!unlisted.is_empty());
            self.out.write_all(more.as_bytes())?;
        }
        for extent in extents.iter().filter(|extent| !extent.is_empty()) {
            file.seek(SeekFrom::Start(extent.start))?;
            // The content must have the header's size even if the file shrinks or grows.
            let mut content = file.chain(io::repeat(0)).take(extent.end - extent.start);
            io::copy(&mut content, &mut self.out)?;
        }
        self.pad(stored)
    }
}

fn new_header(kind: EntryType) -> io::Result<Header> {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_device_major(0)?;
    header.set_device_minor(0)?;
    Ok(header)
}

/// Whether the extended attributes of a file exceed a limit of skiff or of the kernel.
fn is_too_large(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Unsupported | io::ErrorKind::ArgumentListTooLong
    )
}

/// Returns the stretches of data in whole blocks, and an empty one that marks the end of the file. Returns
/// `None` if an archive could hold them only with more than [`MAX_FILLED_BYTES`] of holes.
fn extents(file: &File, size: u64) -> io::Result<Option<Vec<Range<u64>>>> {
    let mut extents = Vec::<Range<u64>>::new();
    let mut end = 0;
    let mut filled = 0;
    while let Some(data) = next_extent(file, end..size)? {
        let start = data.start / BLOCK * BLOCK;
        end = data.end.next_multiple_of(BLOCK).min(size);
        let is_full = extents.len() + 2 >= MAX_EXTENTS;
        match extents.last_mut() {
            Some(last) if is_full => {
                filled += start - last.end;
                last.end = end;
            }
            _ => extents.push(start..end),
        }
        if filled > MAX_FILLED_BYTES {
            return Ok(None);
        }
    }
    extents.push(size..size);
    Ok(Some(extents))
}

/// Fills the slots of a header, and returns the extents that did not fit.
fn list_extents<'a>(slots: &mut [GnuSparseHeader], extents: &'a [Range<u64>]) -> &'a [Range<u64>] {
    for (slot, extent) in slots.iter_mut().zip(extents) {
        slot.set_offset(extent.start);
        slot.set_length(extent.end - extent.start);
    }
    extents.get(slots.len()..).unwrap_or_default()
}
