//! Reads the entries of a tar stream: an image's layer or a volume's archive. The main path is
//! [`Reader::next_entry`].
//!
//! `tar::Archive` splits pax records at newlines. Extended attributes are binary, so it fails on some file
//! capabilities and loses the path, owner and size that follow them. It also expands holes.
//!
//! The parser of `tar-core` 0.1 refuses archives that users have: an attribute whose name is not UTF-8, a
//! time before 1970, and a sparse file with its size in a pax record. It also drops the rest of a damaged
//! pax header silently.
//!
//! Source: POSIX pax, "pax Extended Header"; GNU tar, "Tar Internals" and "Sparse Formats".

mod pax;
mod sparse;
#[cfg(test)]
mod tests;

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, BufRead, Read, Seek, SeekFrom},
    os::unix::ffi::OsStrExt as _,
};

use rustix::fs::Timespec;
use tar::{EntryType, Header};

pub use self::{pax::Records, sparse::MAX_EXTENTS};

/// The bytes of a header, and the multiple to which content is padded.
pub const BLOCK: u64 = 512;

/// The rules in which the two uses of tar differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Accepts what Go's `archive/tar` accepts, as other container runtimes do. The end marker is optional,
    /// because a digest proves that a layer is complete.
    Layer,
    /// Follows GNU tar, has higher limits, and requires the end marker. Reads the stream to its end.
    Volume,
}

/// An entry's header with its extensions applied.
pub struct Entry {
    /// The type of file.
    pub kind: EntryType,
    /// The path, which is not checked in any way.
    pub path: Vec<u8>,
    /// The target of a hard or symbolic link.
    pub link: Vec<u8>,
    /// Permissions, with the setuid, setgid and sticky bits.
    pub mode: u32,
    /// The owner.
    pub uid: u64,
    /// The group.
    pub gid: u64,
    /// The modification time.
    pub mtime: Timespec,
    /// The major and minor number of a device.
    pub device: (u32, u32),
    /// The records of the entry's pax header.
    pub records: Records,
}

/// A tar stream, positioned in the content of its current entry.
pub struct Reader<R> {
    /// Limited to the unread content of the current entry.
    stream: io::Take<R>,
    padding: u64,
    dialect: Dialect,
    /// The current entry's size with holes.
    size: u64,
    /// The offset and length of each stored extent of the current entry, alternating.
    extents: Vec<u64>,
}

/// The contents of the extension headers before an entry.
#[derive(Default, PartialEq)]
struct Extensions {
    pax: Option<Vec<u8>>,
    long_name: Option<Vec<u8>>,
    long_link: Option<Vec<u8>>,
}

impl<R: BufRead> Reader<R> {
    /// Starts before the first entry.
    pub fn new(stream: R, dialect: Dialect) -> Self {
        Self {
            stream: stream.take(0),
            padding: 0,
            dialect,
            size: 0,
            extents: Vec::new(),
        }
    }

    /// Returns the next entry, skipping the unread content of the previous one.
    ///
    /// # Errors
    /// Those of the stream, and `InvalidData` if the archive is damaged or truncated.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let mut extensions = Extensions::default();
        while let Some(header) = self.header()? {
            let size = unsigned(&header.as_old().size)?;
            self.begin_content(size);
            let extension = match header.entry_type() {
                EntryType::XHeader => &mut extensions.pax,
                EntryType::GNULongName => &mut extensions.long_name,
                EntryType::GNULongLink => &mut extensions.long_link,
                EntryType::XGlobalHeader => continue,
                _ => return self.entry(&header, extensions).map(Some),
            };
            let is_refused = match self.dialect {
                Dialect::Layer => size > 1 << 20,
                Dialect::Volume => size > 16 << 20 || extension.is_some(),
            };
            if is_refused {
                return Err(invalid("an extension header is repeated or too large"));
            }
            copy_exact(&mut self.stream, extension.insert(Vec::new()), size)?;
        }
        if self.dialect == Dialect::Volume {
            if extensions != Extensions::default() || self.header()?.is_some() {
                return Err(self.missing_end());
            }
            // The writer of a pipe must not fail on its padding.
            io::copy(self.stream.get_mut(), &mut io::sink())?;
        }
        Ok(None)
    }

    /// Writes the content of the current entry to an empty file, and keeps its holes.
    ///
    /// # Errors
    /// Those of the stream and the file, and `InvalidData` if the archive is truncated.
    pub fn copy_content(&mut self, file: &mut File) -> io::Result<()> {
        let mut end = 0;
        for &[offset, length] in self.extents.as_chunks().0 {
            if length == 0 {
                continue;
            }
            if offset != end {
                file.seek(SeekFrom::Start(offset))?;
            }
            copy_exact(&mut self.stream, file, length)?;
            end = offset + length;
        }
        if end != self.size {
            file.set_len(self.size)?;
        }
        Ok(())
    }

    fn begin_content(&mut self, size: u64) {
        self.stream.set_limit(size);
        self.padding = size.wrapping_neg() % BLOCK;
    }

    /// Skips to the next header. Returns `None` for a block of zeros, and at the end of a layer.
    fn header(&mut self) -> io::Result<Option<Header>> {
        let unread = self.stream.limit();
        copy_exact(&mut self.stream, &mut io::sink(), unread)?;
        let padding = std::mem::take(&mut self.padding);
        let mut block = Vec::with_capacity(2 * BLOCK as usize);
        self.stream.set_limit(padding + BLOCK);
        self.stream.read_to_end(&mut block)?;
        let block = block.get(padding as usize..).unwrap_or_default();
        let is_whole = block.len() == BLOCK as usize;
        // Some tools end a layer right after the last content, without padding or end marker.
        if block.iter().all(|byte| *byte == 0) && (is_whole || self.dialect == Dialect::Layer) {
            return Ok(None);
        }
        if !is_whole {
            return Err(self.missing_end());
        }
        let header = Header::from_byte_slice(block).clone();
        let mut expected = header.clone();
        expected.set_cksum();
        if header.cksum().ok() != expected.cksum().ok() {
            return Err(invalid("not a tar archive: a header has a wrong checksum"));
        }
        Ok(Some(header))
    }

    fn missing_end(&self) -> io::Error {
        match self.dialect {
            Dialect::Layer => truncated(),
            Dialect::Volume => invalid("the end marker is missing, so the archive is truncated or damaged"),
        }
    }

    fn entry(&mut self, header: &Header, extensions: Extensions) -> io::Result<Entry> {
        let records = Records::parse(extensions.pax.unwrap_or_default())?;
        let choose = |in_pax: Option<&[u8]>, long: Option<Vec<u8>>| {
            let in_pax = in_pax.map(<[u8]>::to_vec);
            let long = long.map(until_nul);
            match self.dialect {
                Dialect::Layer => long.or(in_pax),
                Dialect::Volume => in_pax.or(long),
            }
        };
        let path = choose(
            records.get("GNU.sparse.name").or_else(|| records.get("path")),
            extensions.long_name,
        );
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link = choose(records.get("linkpath"), extensions.long_link);
        let link = link.unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned());
        self.decode(header, records, &path, link)
            .map_err(|error| io::Error::new(error.kind(), format!("{:?}: {error}", OsStr::from_bytes(&path))))
    }

    /// Decodes the fields of an entry other than its names, and prepares the reading of its content.
    fn decode(&mut self, header: &Header, records: Records, path: &[u8], link: Vec<u8>) -> io::Result<Entry> {
        let fields = header.as_old();
        let field = |key, plain: &[u8]| records.get(key).map_or_else(|| unsigned(plain), pax::decimal);
        // Archives from before POSIX have no type for directories.
        let kind = match fields.linkflag {
            [0] if path.ends_with(b"/") => EntryType::Directory,
            _ => header.entry_type(),
        };
        // To Go, links, devices, directories and FIFOs have no content, whatever their size says.
        let is_empty = self.dialect == Dialect::Layer && (b'1'..=b'6').contains(&kind.as_byte());
        let size = field("size", &fields.size)?;
        self.begin_content(if is_empty { 0 } else { size });
        self.read_extents(header, &records)?;
        let device = match kind {
            EntryType::Char | EntryType::Block => device(header)?,
            _ => (0, 0),
        };
        Ok(Entry {
            kind,
            path: path.to_vec(),
            link,
            mode: (number(&fields.mode)? & 0o7777) as u32,
            uid: field("uid", &fields.uid)?,
            gid: field("gid", &fields.gid)?,
            mtime: match records.get("mtime") {
                Some(time) => pax::time(time)?,
                None => Timespec {
                    tv_sec: number(&fields.mtime)?,
                    tv_nsec: 0,
                },
            },
            device,
            records,
        })
    }
}

/// Parses a numeric header field: octal, empty for zero, or two's complement after a set top bit.
fn number(field: &[u8]) -> io::Result<i64> {
    if let [first @ 0x80..=0xff, rest @ ..] = field {
        let top = i128::from((first << 1).cast_signed() >> 1);
        let value = rest
            .iter()
            .fold(top, |value, byte| (value << 8) | i128::from(*byte));
        return i64::try_from(value).map_err(|_| bad_number());
    }
    match String::from_utf8_lossy(&until_nul(field.to_vec())).trim() {
        "" => Ok(0),
        digits => i64::from_str_radix(digits, 8).map_err(|_| bad_number()),
    }
}

fn unsigned(field: &[u8]) -> io::Result<u64> {
    u64::try_from(number(field)?).map_err(|_| bad_number())
}

/// Returns the major and minor number of a device. An empty field is zero, and so are those that the oldest
/// format lacks.
fn device(header: &Header) -> io::Result<(u32, u32)> {
    let (major, minor) = match (header.as_ustar(), header.as_gnu()) {
        (Some(fields), _) => (&fields.dev_major, &fields.dev_minor),
        (_, Some(fields)) => (&fields.dev_major, &fields.dev_minor),
        _ => return Ok((0, 0)),
    };
    let parse = |field: &[u8]| u32::try_from(unsigned(field)?).map_err(|_| bad_number());
    Ok((parse(major)?, parse(minor)?))
}

fn until_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len()));
    bytes
}

fn copy_exact(from: impl BufRead, to: &mut impl io::Write, length: u64) -> io::Result<()> {
    let mut rest = from.take(length);
    while rest.limit() > 0 {
        let chunk = rest.fill_buf()?;
        let length = chunk.len();
        if length == 0 {
            return Err(truncated());
        }
        to.write_all(chunk)?;
        rest.consume(length);
    }
    Ok(())
}

fn truncated() -> io::Error {
    invalid("the tar archive is truncated")
}

fn bad_number() -> io::Error {
    invalid("a tar header has an invalid number")
}

/// Returns an error of the kind `InvalidData`.
pub fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
