//! Reads the members of a tar archive. The reader of the `tar` crate splits pax records at newlines, which binary attributes contain,
//! and expands holes. Source: the GNU tar manual, "Tar Internals".

pub mod pax;
#[cfg(test)]
mod tests;

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, ErrorKind, Read, Seek as _, SeekFrom},
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
};

use rustix::fs::Timespec;
use skiff_mirror::xattr::Xattrs;
use skiff_protocol::volume::Lineage;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use self::pax::{Records, number};
use crate::walk::at;

pub const BLOCK: u64 = 512;
/// The most extents (stretches of data) in a sparse file.
pub const MAX_EXTENTS: usize = 4 << 20;
const MAX_EXTENSION_BYTES: u64 = 16 << 20;

/// An entry, with its extension headers applied.
pub struct Member {
    pub kind: EntryType,
    /// Whether the entry is overlayfs's character device 0:0, and an export has marked it as such.
    pub is_whiteout: bool,
    pub path: PathBuf,
    pub target: PathBuf,
    pub owner: (u64, u64),
    pub mode: u32,
    pub mtime: Timespec,
    pub xattrs: Xattrs,
    /// The volume that an export was made of, and its lineage.
    pub origin: Option<(String, Lineage)>,
}

pub struct Reader<R> {
    /// The archive, limited to the rest of the current member's data.
    input: io::Take<R>,
    padding: u64,
    reads_xattrs: bool,
    /// The current member's size with holes.
    size: u64,
    /// The extents of the current member's data, as alternating offsets and lengths.
    map: Vec<u64>,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        Self {
            input: input.take(0),
            padding: 0,
            reads_xattrs: true,
            size: 0,
            map: Vec::new(),
        }
    }

    /// Makes the reader ignore extended attributes and ACLs.
    pub fn without_xattrs(mut self) -> Self {
        self.reads_xattrs = false;
        self
    }

    /// Returns the next member; `None` only after a whole end marker.
    pub fn next(&mut self) -> io::Result<Option<Member>> {
        let (mut path, mut target, mut records) = (None, None, None);
        while let Some(header) = self.header()? {
            let extension = match header.entry_type() {
                EntryType::GNULongName => &mut path,
                EntryType::GNULongLink => &mut target,
                EntryType::XHeader => &mut records,
                EntryType::XGlobalHeader => continue,
                _ => {
                    let records = Records::parse(records.as_deref().unwrap_or_default())?;
                    let long_path = records
                        .get("GNU.sparse.name")
                        .or(records.get("path"))
                        .or(path.as_deref());
                    let long_target = records.get("linkpath").or(target.as_deref());
                    let path = until_nul(long_path.unwrap_or(&header.path_bytes()));
                    let target =
                        until_nul(long_target.unwrap_or(&header.link_name_bytes().unwrap_or_default()));
                    let member = self.member(&header, &records, path.clone(), target);
                    return member.map(Some).map_err(|error| at(&path, &error));
                }
            };
            if extension.is_some() || self.input.limit() > MAX_EXTENSION_BYTES {
                return Err(invalid("an extension header is repeated or too large"));
            }
            self.input.read_to_end(extension.insert(Vec::new()))?;
        }
        if path.or(target).or(records).is_some() || self.header()?.is_some() {
            return Err(truncated());
        }
        // The writer of a pipe must not fail on its padding.
        io::copy(self.input.get_mut(), &mut io::sink()).map(|_| None)
    }

    /// Writes the current member's content to an empty file.
    pub fn extract(&mut self, mut file: File) -> io::Result<()> {
        for &[offset, length] in self.map.as_chunks().0 {
            file.seek(SeekFrom::Start(offset))?;
            if io::copy(&mut self.input.by_ref().take(length), &mut file)? != length {
                return Err(truncated());
            }
        }
        file.set_len(self.size)
    }

    /// Skips to the next header; `None` for a block of zeros.
    fn header(&mut self) -> io::Result<Option<Header>> {
        let padding = std::mem::take(&mut self.padding);
        self.input.set_limit(self.input.limit().saturating_add(padding));
        io::copy(&mut self.input, &mut io::sink())?;
        let mut header = Header::new_old();
        fill(self.input.get_mut(), header.as_mut_bytes())?;
        if header.as_bytes() == &[0; BLOCK as usize] {
            return Ok(None);
        }
        let stored = header.cksum()?;
        header.set_cksum();
        if header.cksum()? != stored {
            return Err(invalid("archive header checksum mismatch"));
        }
        self.expect_data(header.entry_size()?);
        Ok(Some(header))
    }

    fn expect_data(&mut self, size: u64) {
        self.input.set_limit(size);
        self.padding = size.wrapping_neg() % BLOCK;
    }

    fn member(
        &mut self,
        header: &Header,
        records: &Records<'_>,
        path: PathBuf,
        target: PathBuf,
    ) -> io::Result<Member> {
        let field = |key, plain| records.get(key).map_or(plain, number);
        self.expect_data(field("size", header.entry_size())?);
        self.read_map(header, records)?;
        // GNU tar writes a time before 1970 in two's complement.
        let seconds = header.mtime().map(|seconds| Timespec {
            tv_sec: seconds as i64,
            tv_nsec: 0,
        });
        Ok(Member {
            kind: header.entry_type(),
            is_whiteout: header.entry_type() == EntryType::Char
                && records.get("comment") == Some(pax::WHITEOUT)
                && matches!(
                    (header.device_major(), header.device_minor()),
                    (Ok(Some(0)), Ok(Some(0)))
                ),
            origin: records.origin(),
            path,
            target,
            owner: (field("uid", header.uid())?, field("gid", header.gid())?),
            mode: header.mode()? & 0o7777,
            mtime: records.get("mtime").map_or(seconds, pax::parse_time)?,
            xattrs: if self.reads_xattrs {
                records.xattrs()?
            } else {
                Xattrs::new()
            },
        })
    }

    /// Reads the map of a sparse file in any of GNU tar's four formats.
    fn read_map(&mut self, header: &Header, records: &Records<'_>) -> io::Result<()> {
        self.map.clear();
        let sparse = |key| records.get(&format!("GNU.sparse.{key}"));
        if header.entry_type() == EntryType::GNUSparse {
            let gnu = header.as_gnu().ok_or_else(bad_map)?;
            self.size = gnu.real_size()?;
            self.add_extents(&gnu.sparse)?;
            let (mut more, mut is_extended) = (GnuExtSparseHeader::new(), gnu.is_extended());
            while is_extended {
                fill(self.input.get_mut(), more.as_mut_bytes())?;
                self.add_extents(&more.sparse)?;
                is_extended = more.is_extended();
            }
        } else if let [Some(b"1"), Some(b"0"), Some(size)] = ["major", "minor", "realsize"].map(sparse) {
            self.size = number(size)?;
            self.read_leading_map()?;
        } else if let [None | Some(b"0"), Some(size)] = ["major", "size"].map(sparse) {
            self.size = number(size)?;
            let lists = records
                .below("GNU.sparse.")
                .filter(|(key, _)| matches!(*key, b"map" | b"offset" | b"numbytes"));
            self.map = lists
                .flat_map(|(_, list)| list.split(|byte| *byte == b','))
                .map(number)
                .collect::<Result<_, _>>()?;
        } else if records.below("GNU.sparse.").next().is_some() {
            return Err(bad_map());
        } else {
            self.size = self.input.limit();
            self.map.extend([0, self.size]);
        }
        let (mut end, mut total, (extents, odd)) = (0, 0, self.map.as_chunks());
        for &[offset, length] in extents {
            end = offset
                .checked_add(length)
                .filter(|_| offset >= end)
                .ok_or_else(bad_map)?;
            total += length;
        }
        if !odd.is_empty() || end > self.size || total != self.input.limit() {
            return Err(bad_map());
        }
        Ok(())
    }

    fn add_extents(&mut self, extents: &[GnuSparseHeader]) -> io::Result<()> {
        for extent in extents.iter().filter(|extent| !extent.is_empty()) {
            self.map.extend([extent.offset()?, extent.length()?]);
        }
        if self.map.len() > 2 * MAX_EXTENTS {
            return Err(bad_map());
        }
        Ok(())
    }

    /// Reads whole blocks of decimal lines: the number of extents, and then the map.
    fn read_leading_map(&mut self) -> io::Result<()> {
        let (mut block, mut line, mut count) = ([0; BLOCK as usize], Vec::new(), None);
        while self.map.len() <= 2 * MAX_EXTENTS && line.len() < block.len() {
            fill(&mut self.input, &mut block)?;
            for byte in block {
                match (byte, count) {
                    (b'\n', None) => count = Some(number(line.drain(..).as_slice())?),
                    (b'\n', _) => self.map.push(number(line.drain(..).as_slice())?),
                    _ => line.push(byte),
                }
                if count == Some(self.map.len() as u64 / 2) {
                    return Ok(());
                }
            }
        }
        Err(bad_map())
    }
}

fn until_nul(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into()
}

fn fill(input: &mut impl Read, block: &mut [u8]) -> io::Result<()> {
    match input.read_exact(block) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(truncated()),
        read => read,
    }
}

fn truncated() -> io::Error {
    invalid("the end marker is missing, so the archive is truncated or damaged")
}

fn bad_map() -> io::Error {
    invalid("the map of the sparse file is damaged, too large or of an unknown format")
}

pub fn invalid(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}
