//! Reads the members of a volume's tar archive: the entries of [`skiff_image::tar_reader`], with the meaning
//! that a volume gives to their pax records. [`writer`] and [`unpack`] convert between archives and trees.

pub mod pax;
#[cfg(test)]
mod tests;
pub mod unpack;
pub mod writer;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufReader, Read},
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
};

use rustix::fs::Timespec;
use skiff_image::tar_reader::{self, Dialect};
pub use skiff_image::tar_reader::{BLOCK, MAX_EXTENTS, invalid};
use skiff_mirror::xattr::Xattrs;
use skiff_protocol::volume::Lineage;
use tar::EntryType;

use crate::walk::at;

/// The most warnings that are kept of one archive. A pod chooses how many files cause one.
const MAX_WARNINGS: usize = 16;

/// The warnings about the files of an archive.
#[derive(Default)]
pub struct Warnings {
    first: Vec<String>,
    others: u64,
}

impl Warnings {
    fn add(&mut self, text: String) {
        if self.first.len() < MAX_WARNINGS {
            self.first.push(text);
        } else {
            self.others += 1;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    pub fn into_lines(mut self) -> Vec<String> {
        if self.others > 0 {
            self.first
                .push(format!("there are {} more warnings about files", self.others));
        }
        self.first
    }
}

/// The result of writing an archive.
#[derive(Debug)]
pub struct ArchiveSummary {
    /// The warnings about files, those about lost data first.
    pub warnings: Vec<String>,
    /// Whether the archive has the content and the extended attributes of every file.
    pub is_complete: bool,
}

/// An entry, with its extension headers applied.
pub struct Member {
    pub kind: EntryType,
    /// Whether the entry is overlayfs's character device 0:0, and an export has marked it as such.
    pub is_whiteout: bool,
    pub path: PathBuf,
    pub target: PathBuf,
    /// The path that a directory is moved to once it is complete. See [`pax::PLACE`].
    pub place: Option<PathBuf>,
    pub owner: (u64, u64),
    pub mode: u32,
    pub mtime: Timespec,
    pub xattrs: Xattrs,
    /// The volume that an export was made of, and its lineage.
    pub origin: Option<(String, Lineage)>,
    /// Whether the entry says that its export lacks data. See [`pax::INCOMPLETE`].
    pub marks_incomplete: bool,
}

pub struct Reader<R> {
    entries: tar_reader::Reader<BufReader<R>>,
    reads_xattrs: bool,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        Self {
            entries: tar_reader::Reader::new(BufReader::with_capacity(64 << 10, input), Dialect::Volume),
            reads_xattrs: true,
        }
    }

    /// Makes the reader ignore extended attributes and ACLs.
    pub fn without_xattrs(mut self) -> Self {
        self.reads_xattrs = false;
        self
    }

    /// Returns the next member; `None` only after a whole end marker.
    pub fn next(&mut self) -> io::Result<Option<Member>> {
        let Some(entry) = self.entries.next_entry()? else {
            return Ok(None);
        };
        let path = PathBuf::from(OsString::from_vec(entry.path));
        let xattrs = if self.reads_xattrs {
            pax::xattrs(&entry.records).map_err(|error| at(&path, &error))?
        } else {
            Xattrs::new()
        };
        Ok(Some(Member {
            kind: entry.kind,
            is_whiteout: entry.kind == EntryType::Char
                && entry.device == (0, 0)
                && entry.records.get("comment") == Some(pax::WHITEOUT),
            path,
            target: OsString::from_vec(entry.link).into(),
            place: pax::place(&entry.records),
            owner: (entry.uid, entry.gid),
            mode: entry.mode,
            mtime: entry.mtime,
            xattrs,
            origin: pax::origin(&entry.records),
            marks_incomplete: entry.records.get("comment") == Some(pax::INCOMPLETE),
        }))
    }

    /// Writes the current member's content to an empty file.
    pub fn extract(&mut self, mut file: File) -> io::Result<()> {
        self.entries.copy_content(&mut file)
    }
}
