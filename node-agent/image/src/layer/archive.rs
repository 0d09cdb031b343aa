//! Reads the entries of a tar stream, accepting what Go's `archive/tar` accepts.
//!
//! `tar::Archive` splits pax records at newlines. Extended attributes are binary, so it fails on some file capabilities and
//! loses the path, owner and size that follow them. Source: POSIX pax, "pax Extended Header"; GNU tar, "Sparse Formats".

use std::{
    fs::File,
    io::{self, BufRead, Read, Seek, SeekFrom},
};

use rustix::fs::Timespec;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::invalid;

const BLOCK: u64 = 512;
/// Largest extended header, long name or sparse map. Go has the same limit.
const MAX_METADATA_BYTES: u64 = 1 << 20;

/// An entry's header with its extensions applied.
pub struct Entry {
    pub kind: EntryType,
    pub path: Vec<u8>,
    pub link: Vec<u8>,
    /// Permissions, with the setuid, setgid and sticky bits.
    pub mode: u32,
    pub uid: u64,
    pub gid: u64,
    pub mtime: Timespec,
    pub device: (u32, u32),
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    sparse: Option<Sparse>,
}

#[derive(Default)]
struct Sparse {
    size: u64,
    /// Offset and length of each stored extent, alternating.
    extents: Vec<u64>,
    /// The extents are listed at the start of the content (format 1.0).
    is_map_in_content: bool,
}

pub struct Archive<R> {
    /// Limited to the unread content of the current entry.
    stream: io::Take<R>,
    padding: u64,
}

impl<R: BufRead> Archive<R> {
    pub fn new(stream: R) -> Self {
        Self {
            stream: stream.take(0),
            padding: 0,
        }
    }

    /// Returns the next entry, skipping the unread content of the previous one.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let (mut pax, mut long_name, mut long_link) = (Vec::new(), None, None);
        while let Some(header) = self.header()? {
            let size = unsigned(&header.as_old().size)?;
            match header.entry_type() {
                EntryType::XHeader => pax = self.metadata(size)?,
                EntryType::XGlobalHeader => self.begin_content(size),
                EntryType::GNULongName => long_name = Some(until_nul(self.metadata(size)?)),
                EntryType::GNULongLink => long_link = Some(until_nul(self.metadata(size)?)),
                _ => {
                    let mut entry = self.entry(&header)?;
                    let size = entry.apply_pax(&pax)?.unwrap_or(size);
                    entry.path = long_name.unwrap_or(entry.path);
                    entry.link = long_link.unwrap_or(entry.link);
                    // Archives from before POSIX have no type for directories.
                    if header.as_old().linkflag == [0] && entry.path.ends_with(b"/") {
                        entry.kind = EntryType::Directory;
                    }
                    // Links, devices, directories and FIFOs have no content, whatever their size says.
                    let has_content = !(b'1'..=b'6').contains(&entry.kind.as_byte());
                    self.begin_content(if has_content { size } else { 0 });
                    return Ok(Some(entry));
                }
            }
        }
        Ok(None)
    }

    /// Writes the content of the current entry to an empty file.
    pub fn copy_content(&mut self, entry: &Entry, file: &mut File) -> io::Result<()> {
        let Some(sparse) = &entry.sparse else {
            let length = self.stream.limit();
            return copy_exact(&mut self.stream, file, length);
        };
        let extents = if sparse.is_map_in_content {
            &self.sparse_map()?
        } else {
            &sparse.extents
        };
        for extent in extents.chunks_exact(2) {
            file.seek(SeekFrom::Start(extent[0]))?;
            copy_exact(&mut self.stream, file, extent[1])?;
        }
        file.set_len(sparse.size)
    }

    fn begin_content(&mut self, size: u64) {
        self.stream.set_limit(size);
        self.padding = size.wrapping_neg() % BLOCK;
    }

    fn header(&mut self) -> io::Result<Option<Header>> {
        let unread = self.stream.limit();
        copy_exact(&mut self.stream, &mut io::sink(), unread)?;
        // Some tools end a layer right after the last content, without padding or end marker.
        let mut block = Vec::with_capacity(2 * BLOCK as usize);
        self.stream.set_limit(self.padding + BLOCK);
        self.stream.read_to_end(&mut block)?;
        let block = block.get(self.padding as usize..).unwrap_or_default();
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if block.len() != BLOCK as usize {
            return Err(truncated());
        }
        let header = Header::from_byte_slice(block).clone();
        let mut expected = header.clone();
        expected.set_cksum();
        if header.cksum().ok() != expected.cksum().ok() {
            return Err(invalid("not a tar archive: a header has a wrong checksum"));
        }
        Ok(Some(header))
    }

    fn metadata(&mut self, size: u64) -> io::Result<Vec<u8>> {
        if size > MAX_METADATA_BYTES {
            return Err(invalid("an extended tar header is larger than 1 MiB"));
        }
        self.begin_content(size);
        let mut bytes = Vec::new();
        copy_exact(&mut self.stream, &mut bytes, size)?;
        Ok(bytes)
    }

    fn entry(&mut self, header: &Header) -> io::Result<Entry> {
        let (kind, fields) = (header.entry_type(), header.as_old());
        let device = match kind {
            EntryType::Char | EntryType::Block => (header.device_major()?, header.device_minor()?),
            _ => (None, None),
        };
        Ok(Entry {
            kind,
            path: header.path_bytes().into_owned(),
            link: header.link_name_bytes().unwrap_or_default().into_owned(),
            mode: (number(&fields.mode)? & 0o7777) as u32,
            uid: unsigned(&fields.uid)?,
            gid: unsigned(&fields.gid)?,
            mtime: Timespec {
                tv_sec: number(&fields.mtime)?,
                tv_nsec: 0,
            },
            device: (device.0.unwrap_or(0), device.1.unwrap_or(0)),
            xattrs: Vec::new(),
            sparse: if kind.is_gnu_sparse() {
                Some(self.gnu_sparse(header)?)
            } else {
                None
            },
        })
    }

    /// Reads the extents of the old GNU format: in the header, and in extra blocks after it.
    fn gnu_sparse(&mut self, header: &Header) -> io::Result<Sparse> {
        let gnu = header.as_gnu().ok_or_else(bad_sparse_map)?;
        let mut extents = Vec::new();
        let mut add = |listed: &[GnuSparseHeader]| -> io::Result<()> {
            for extent in listed.iter().filter(|extent| !extent.is_empty()) {
                extents.extend([extent.offset()?, extent.length()?]);
            }
            Ok(())
        };
        add(&gnu.sparse)?;
        self.stream.set_limit(MAX_METADATA_BYTES);
        let mut has_more = gnu.is_extended();
        while has_more {
            let mut block = GnuExtSparseHeader::new();
            self.stream.read_exact(block.as_mut_bytes())?;
            add(block.sparse())?;
            has_more = block.is_extended();
        }
        Ok(Sparse {
            size: gnu.real_size()?,
            extents,
            is_map_in_content: false,
        })
    }

    /// Reads the extents of format 1.0: their count, then offsets and lengths, one number per line, padded to a block.
    fn sparse_map(&mut self) -> io::Result<Vec<u64>> {
        let (mut numbers, mut line) = (Vec::<u64>::new(), Vec::new());
        for _ in 0..MAX_METADATA_BYTES / BLOCK {
            let mut block = [0; BLOCK as usize];
            self.stream.read_exact(&mut block)?;
            for byte in block {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                numbers.push(decimal(&std::mem::take(&mut line))?);
                if numbers.len() as u64 > numbers[0].saturating_mul(2) {
                    return Ok(numbers.split_off(1));
                }
            }
        }
        Err(bad_sparse_map())
    }
}

impl Entry {
    /// Applies the records of an extended header. Returns the size of the content, if they give one.
    fn apply_pax(&mut self, mut records: &[u8]) -> io::Result<Option<u64>> {
        let (mut size, mut sparse_name) = (None, None);
        while !records.is_empty() {
            let (key, value, rest) = pax_record(records).ok_or_else(|| invalid("a malformed pax record"))?;
            records = rest;
            if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                self.xattrs.push((name.to_vec(), value.to_vec()));
            }
            match key {
                _ if value.is_empty() => {}
                b"path" => self.path = value.to_vec(),
                b"linkpath" => self.link = value.to_vec(),
                b"uid" => self.uid = decimal(value)?,
                b"gid" => self.gid = decimal(value)?,
                b"size" => size = Some(decimal(value)?),
                b"mtime" => self.mtime = pax_time(value)?,
                b"GNU.sparse.name" => sparse_name = Some(value.to_vec()),
                b"GNU.sparse.major" => self.sparse().is_map_in_content = value == b"1",
                b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.sparse().size = decimal(value)?,
                b"GNU.sparse.map" | b"GNU.sparse.offset" | b"GNU.sparse.numbytes" => {
                    for number in value.split(|byte| *byte == b',') {
                        self.sparse().extents.push(decimal(number)?);
                    }
                }
                _ => {}
            }
        }
        if let Some(name) = sparse_name {
            self.path = name;
        }
        Ok(size)
    }

    fn sparse(&mut self) -> &mut Sparse {
        self.sparse.get_or_insert_default()
    }
}

/// Splits `LENGTH KEY=VALUE\n` off the records. The length counts the whole record.
fn pax_record(records: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = records.iter().position(|byte| *byte == b' ')?;
    let (record, rest) = records.split_at_checked(decimal(&records[..space]).ok()?)?;
    let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..equals], &pair[equals + 1..], rest))
}

/// Parses `SECONDS[.FRACTION]`. The fraction of a time before 1970 is dropped.
fn pax_time(value: &[u8]) -> io::Result<Timespec> {
    let mut parts = value.splitn(2, |byte| *byte == b'.');
    let tv_sec = decimal(parts.next().unwrap_or_default())?;
    let fraction = parts.next().filter(|_| tv_sec >= 0).unwrap_or_default();
    let nanoseconds: u32 = decimal(&[fraction, b"000000000"].concat()[..9])?;
    Ok(Timespec {
        tv_sec,
        tv_nsec: nanoseconds.into(),
    })
}

fn decimal<T: std::str::FromStr>(text: &[u8]) -> io::Result<T> {
    let parsed = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(bad_number)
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

fn bad_sparse_map() -> io::Error {
    invalid("a sparse file has an invalid map")
}
