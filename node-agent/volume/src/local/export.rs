//! Writes a volume as a GNU tar archive, with the owners that the calling process sees. Nanoseconds and
//! extended attributes are in pax headers. Names and holes are not, so that release 0.2.0 still reads them.

use std::{
    collections::{HashMap, hash_map},
    ffi::OsStr,
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write},
    mem::ManuallyDrop,
    ops::Range,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{FileType, Timespec, fstat, readlinkat};
use skiff_mirror::{has_unmapped_owner, next_extent, xattr};
use skiff_protocol::volume::Lineage;
use tar::{Builder, EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{
    Role, Store, StoreError, Volume,
    archive::{BLOCK, MAX_EXTENTS, pax},
};
use crate::walk::{Entry, at, walk};

impl Store {
    /// Writes the archive to `out`. Returns one warning for each file that was left out, lost its owner or
    /// changed meanwhile.
    ///
    /// # Errors
    /// If a file cannot be read or `out` fails. The archive then lacks its end marker, so an import refuses
    /// it.
    pub fn export(&self, volume: &Volume, out: impl Write) -> Result<Vec<String>, StoreError> {
        let name = volume.copy_of().map_or(volume.name.as_str(), |(name, ..)| name);
        // A damaged or read-only volume must still be exported. Its archive then continues no lineage.
        let lineage = self.lineage_for_export(volume).ok().flatten();
        let comment = lineage.map(|lineage| format!("{} {name} {lineage}", pax::LINEAGE));
        export(&volume.path(), comment, out).map_err(StoreError::io("export", &volume.path()))
    }

    fn lineage_for_export(&self, volume: &Volume) -> Result<Option<Lineage>, StoreError> {
        let _lock = self.lock()?;
        let is_in_use = self.is_in_use(&volume.name);
        let role = if is_in_use { Role::Owner } else { Role::Other };
        let content = volume.held(role, u64::MAX)?.content;
        // A volume in use begins a new generation, because the pod's later writes are not in the archive.
        if is_in_use {
            self.check_own(volume)?;
            volume.advance()?;
        }
        Ok(content.map(|content| content.lineage))
    }
}

fn export(dir: &Path, mut comment: Option<String>, mut out: impl Write) -> io::Result<Vec<String>> {
    let root = Entry::root(dir)?;
    // Dropping a builder would write the end marker.
    let mut builder = ManuallyDrop::new(Builder::new(&mut out));
    let mut linked = HashMap::new();
    let mut warnings = Vec::new();
    for entry in [Entry::root(dir)].into_iter().chain(walk(&root)?) {
        let entry = entry?;
        // The check fails on a read-only filesystem, which must still be exported.
        let owner = (entry.stat.st_uid, entry.stat.st_gid);
        if has_unmapped_owner(&entry.pinned(), owner, xattr::Symlink::Target).unwrap_or(false) {
            warnings.push(format!(
                "{:?} has an owner or group outside your ranges, which is stored as nobody",
                entry.path
            ));
        }
        let warning = append(&mut builder, &entry, comment.take(), &mut linked)
            .map_err(|error| at(&entry.path, &error))?;
        warnings.extend(warning.map(|text| format!("{:?} {text}", entry.path)));
    }
    builder.finish()?;
    out.flush()?;
    Ok(warnings)
}

/// Appends one entry. `linked` has the first path of each inode with several.
fn append(
    builder: &mut Builder<impl Write>,
    entry: &Entry,
    comment: Option<String>,
    linked: &mut HashMap<u64, PathBuf>,
) -> io::Result<Option<&'static str>> {
    let path = &entry.path;
    let stat = &entry.stat;
    let kind = match entry.kind() {
        FileType::Directory => EntryType::Directory,
        FileType::RegularFile => EntryType::Regular,
        FileType::Symlink => EntryType::Symlink,
        FileType::Fifo => EntryType::Fifo,
        // The character device 0:0 is a whiteout of overlayfs.
        FileType::CharacterDevice if stat.st_rdev == 0 => EntryType::Char,
        _ => return Ok(Some("is a socket or device and was left out")),
    };
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(stat.st_mode & 0o7777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(stat.st_mtime.try_into().unwrap_or(0));
    header.set_size(0);
    header.set_device_major(0)?;
    header.set_device_minor(0)?;
    if stat.st_nlink > 1 && kind != EntryType::Directory {
        match linked.entry(stat.st_ino) {
            hash_map::Entry::Occupied(first) => {
                header.set_entry_type(EntryType::Link);
                builder.append_link(&mut header, path, first.get())?;
                return Ok(None);
            }
            hash_map::Entry::Vacant(slot) => {
                slot.insert(path.clone());
            }
        }
    }
    let whiteout = (kind == EntryType::Char).then_some(pax::WHITEOUT);
    append_pax(
        builder,
        entry,
        comment.as_ref().map(String::as_bytes).or(whiteout),
    )?;
    if kind == EntryType::Symlink {
        let target = readlinkat(&entry.fd, "", Vec::new())?;
        // `append_link` takes a target of any length, but normalizes a short one.
        match header.set_link_name_literal(target.as_bytes()) {
            Ok(()) => builder.append_data(&mut header, path, io::empty())?,
            Err(_) => builder.append_link(&mut header, path, OsStr::from_bytes(target.as_bytes()))?,
        }
        return Ok(None);
    }
    if kind != EntryType::Regular {
        builder.append_data(&mut header, path, io::empty())?;
        return Ok(None);
    }
    let file = File::open(entry.pinned())?;
    let size = stat.st_size.unsigned_abs();
    append_file(builder, header, path, &file, size)?;
    let after = fstat(&file)?;
    let has_changed = (after.st_size, after.st_mtime, after.st_mtime_nsec)
        != (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
    Ok(has_changed.then_some("changed while it was read"))
}

fn append_pax(builder: &mut Builder<impl Write>, entry: &Entry, comment: Option<&[u8]>) -> io::Result<()> {
    let mtime = Timespec {
        tv_sec: entry.stat.st_mtime,
        tv_nsec: entry.stat.st_mtime_nsec as _,
    };
    // Following the link in /proc ends at the inode, also if that is a symlink.
    let xattrs = xattr::read(&entry.pinned(), xattr::Symlink::Target)?;
    let records = pax::encode(mtime, &xattrs, comment);
    if records.is_empty() {
        return Ok(());
    }
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::XHeader);
    header.set_size(records.len() as u64);
    builder.append_data(&mut header, "PaxHeader", &records[..])
}

fn append_file(
    builder: &mut Builder<impl Write>,
    mut header: Header,
    path: &Path,
    mut file: &File,
    size: u64,
) -> io::Result<()> {
    let extents = extents(file, size)?;
    let stored = extents.iter().map(|extent| extent.end - extent.start).sum();
    header.set_size(stored);
    let mut unlisted = &[][..];
    if stored < size
        && let Some(gnu) = header.as_gnu_mut()
    {
        unlisted = list_extents(&mut gnu.sparse, &extents);
        gnu.set_is_extended(!unlisted.is_empty());
        gnu.set_real_size(size);
        header.set_entry_type(EntryType::GNUSparse);
    }
    builder.append_data(&mut header, path, io::empty())?;
    let out = builder.get_mut();
    while !unlisted.is_empty() {
        let mut more = GnuExtSparseHeader::new();
        unlisted = list_extents(&mut more.sparse, unlisted);
        more.set_is_extended(!unlisted.is_empty());
        out.write_all(more.as_bytes())?;
    }
    for extent in extents.iter().filter(|extent| !extent.is_empty()) {
        file.seek(SeekFrom::Start(extent.start))?;
        // The content must have the header's size even if the file shrinks or grows.
        io::copy(
            &mut file.chain(io::repeat(0)).take(extent.end - extent.start),
            out,
        )?;
    }
    out.write_all(&[0; BLOCK as usize][..(stored.wrapping_neg() % BLOCK) as usize])
}

/// Returns the stretches of data in whole blocks, and an empty one that marks the end of the file.
fn extents(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let mut extents = Vec::new();
    let mut end = 0;
    while let Some(data) = next_extent(file, end..size)? {
        let has_room = extents.len() + 2 < MAX_EXTENTS;
        end = if has_room {
            data.end.next_multiple_of(BLOCK).min(size)
        } else {
            size
        };
        extents.push(data.start / BLOCK * BLOCK..end);
    }
    extents.push(size..size);
    Ok(extents)
}

/// Fills the slots of a header, and returns the extents that did not fit.
fn list_extents<'a>(slots: &mut [GnuSparseHeader], extents: &'a [Range<u64>]) -> &'a [Range<u64>] {
    for (slot, extent) in slots.iter_mut().zip(extents) {
        slot.set_offset(extent.start);
        slot.set_length(extent.end - extent.start);
    }
    extents.get(slots.len()..).unwrap_or_default()
}
