//! Writes a volume as a GNU tar archive, with the owners that the calling process sees.

use std::{
    collections::{HashMap, hash_map},
    ffi::OsStr,
    fs::File,
    io::{self, Read as _, Write},
    mem::ManuallyDrop,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{FileType, fstat, readlinkat};
use tar::{Builder, EntryType, Header};

use super::{StoreError, Volume};
use crate::walk::{Entry, at, walk};

impl Volume {
    /// Writes the archive to `out`. Returns one warning for each file that was left out or changed meanwhile.
    ///
    /// # Errors
    /// If a file cannot be read or `out` fails. The archive then lacks its end marker, so an import refuses it.
    pub fn export(&self, out: impl Write) -> Result<Vec<String>, StoreError> {
        export(&self.path(), out).map_err(StoreError::io("export", &self.path()))
    }
}

fn export(dir: &Path, mut out: impl Write) -> io::Result<Vec<String>> {
    let root = Entry::root(dir)?;
    // Dropping a builder would write the end marker.
    let mut builder = ManuallyDrop::new(Builder::new(&mut out));
    let (mut linked, mut warnings) = (HashMap::new(), Vec::new());
    append(&mut builder, &root, &mut linked)?;
    for entry in walk(&root)? {
        let entry = entry?;
        let warning = append(&mut builder, &entry, &mut linked).map_err(|error| at(&entry.path, &error))?;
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
    linked: &mut HashMap<u64, PathBuf>,
) -> io::Result<Option<&'static str>> {
    let (path, stat) = (&entry.path, &entry.stat);
    let kind = match entry.kind() {
        FileType::Directory => EntryType::Directory,
        FileType::RegularFile => EntryType::Regular,
        FileType::Symlink => EntryType::Symlink,
        FileType::Fifo => EntryType::Fifo,
        _ => return Ok(Some("is a socket or device and was left out")),
    };
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(stat.st_mode & 0o7777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(stat.st_mtime.try_into().unwrap_or(0));
    header.set_size(0);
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
    if stat.st_nlink > 1 {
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
    let (file, size) = (File::open(entry.pinned())?, stat.st_size.unsigned_abs());
    header.set_size(size);
    // The content must have the header's size even if the file shrinks or grows.
    builder.append_data(&mut header, path, (&file).chain(io::repeat(0)).take(size))?;
    let after = fstat(&file)?;
    let has_changed = (after.st_size, after.st_mtime, after.st_mtime_nsec)
        != (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
    Ok(has_changed.then_some("changed while it was read"))
}
