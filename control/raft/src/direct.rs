//! Appends to a log file with `O_DIRECT` (open(2)), into blocks that have been written before.
//!
//! Space from fallocate(2) is marked as unwritten: the fsync of a record that starts a new block also has to
//! write that metadata, and on most file systems a journal. So a short record is padded with zeros, which the
//! next ones only overwrite. And data that is fsynced at once gains nothing from the page cache, whose
//! write-back is a third to a half of an fsync's CPU time.
//!
//! ```text
//!   │ block             │ block             │ block             │
//!   │ earlier │ the record        │ zeros   │ zeros, ahead      │ reserved, unwritten
//!   └──────────────────── one write ────────────────────────────┘
//! ```
//!
//! The file's content is the same as with buffered writes: reserved space reads as zeros, and the page cache
//! also rewrites the last block repeatedly. Nothing is durable before the fsync. Reads use the page cache,
//! which Linux invalidates for the range of a direct write.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};

/// The alignment of offsets, lengths and addresses. A disk with larger sectors rejects direct writes, and
/// gets buffered ones.
const BLOCK: usize = 4096;
/// The zeros written after a record: enough for a few hundred short ones, without a long wait on a slow disk.
const PADDING_BYTES: usize = 128 << 10;
/// The longest record that is padded. For longer ones, writing every block twice costs more than the metadata
/// updates.
const MAX_PADDED_RECORD: usize = PADDING_BYTES / 4;
/// The longest record that is written directly; it bounds the buffer.
const MAX_DIRECT_RECORD: usize = 256 << 10;

enum Descriptor {
    /// The descriptor is opened with the first record: the engine may need the last free descriptor itself
    /// when it creates a file.
    Unopened(PathBuf),
    Open(File),
    Refused,
}

/// Writes at the end of one file.
pub(crate) struct Appender {
    descriptor: Descriptor,
    /// The end of the reserved space. Padding beyond it would make the file longer than the engine expects.
    reserved: u64,
    /// The end of the blocks that have been written.
    written: u64,
    /// The end of the last record, and the content of its last block up to there.
    end: u64,
    tail: Vec<u8>,
    buffer: Vec<u8>,
}

impl Appender {
    pub fn new(path: &Path) -> Self {
        Self {
            descriptor: Descriptor::Unopened(path.to_owned()),
            reserved: 0,
            written: 0,
            end: 0,
            tail: Vec::new(),
            buffer: Vec::new(),
        }
    }

    /// Records that the file is `length` bytes long, all of them allocated.
    pub fn resized(&mut self, length: u64) {
        self.reserved = length;
        self.written = self.written.min(length);
    }

    /// Writes `record` at `offset` of `file`, and may overwrite anything after it. Uses direct I/O where
    /// possible, else a buffered write.
    ///
    /// # Errors
    /// Those of pwrite(2); a part may have been written.
    pub fn append(&mut self, file: &File, record: &[u8], offset: u64) -> io::Result<()> {
        match self.append_directly(file, record, offset) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.refused(&error),
            Err(error) => return Err(error),
        }
        self.end = 0;
        self.tail.clear();
        file.write_all_at(record, offset)
    }

    fn append_directly(&mut self, file: &File, record: &[u8], offset: u64) -> io::Result<bool> {
        let earlier = (offset % BLOCK as u64) as usize;
        let start = offset - earlier as u64;
        let filled = earlier + record.len();
        let room = usize::try_from(self.reserved.saturating_sub(start)).unwrap_or(usize::MAX) / BLOCK * BLOCK;
        let mut length = filled.next_multiple_of(BLOCK);
        if record.len() > MAX_DIRECT_RECORD || length > room {
            return Ok(false);
        }
        if start + length as u64 > self.written && record.len() <= MAX_PADDED_RECORD {
            length = room.min(length + PADDING_BYTES);
        }
        self.open();
        let Descriptor::Open(direct) = &self.descriptor else {
            return Ok(false);
        };
        let blocks = aligned(&mut self.buffer, length);
        if self.end == offset {
            blocks[..earlier].copy_from_slice(&self.tail);
        } else {
            file.read_exact_at(&mut blocks[..earlier], start)?;
        }
        blocks[earlier..filled].copy_from_slice(record);
        blocks[filled..].fill(0);
        direct.write_all_at(blocks, start)?;
        self.written = self.written.max(start + length as u64);
        self.end = start + filled as u64;
        blocks[filled / BLOCK * BLOCK..filled].clone_into(&mut self.tail);
        Ok(true)
    }

    fn open(&mut self) {
        if let Descriptor::Unopened(path) = &self.descriptor {
            let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
            match rustix::fs::open(path, flags, Mode::empty()) {
                Ok(direct) => self.descriptor = Descriptor::Open(direct.into()),
                Err(error) => self.refused(&error.into()),
            }
        }
    }

    fn refused(&mut self, error: &io::Error) {
        tracing::debug!(%error, "this file of the log is written through the page cache");
        self.descriptor = Descriptor::Refused;
    }
}

/// Returns `length` bytes of `buffer` that start at a block-aligned address.
fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if buffer.len() < length + BLOCK {
        *buffer = vec![0; length + BLOCK];
    }
    let skipped = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    &mut buffer[skipped..skipped + length]
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_file_reads_as_if_it_had_been_written_as_usual() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let named = tempfile::NamedTempFile::new().unwrap();
            let file = named.as_file();
            let mut appender = Appender::new(named.path());
            let mut expected = Vec::new();
            let mut end = 0;
            for step in 1..=60 {
                if random.random_ratio(1, 6) {
                    // Reserve space or truncate the file, possibly within the written part.
                    let length =
                        random.random_range(end - end.min(MAX_PADDED_RECORD)..end + 3 * PADDING_BYTES);
                    file.set_len(length as u64).unwrap();
                    appender.resized(length as u64);
                    expected.resize(length, 0);
                    end = end.min(length);
                }
                let length = match random.random_range(0..10) {
                    0 => random.random_range(MAX_PADDED_RECORD..2 * MAX_DIRECT_RECORD),
                    1 => BLOCK - end % BLOCK,
                    _ => random.random_range(1..BLOCK),
                };
                appender.append(file, &vec![step; length], end as u64).unwrap();
                expected.resize(expected.len().max(end + length), 0);
                expected[end..end + length].fill(step);
                end += length;
                let read = std::fs::read(named.path()).unwrap();
                assert!(read == expected, "seed {seed}, step {step}");
            }
        }
    }

    #[test]
    fn without_a_direct_descriptor_records_are_written_as_usual() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let mut appender = Appender::new(&named.path().join("nowhere"));
        appender.resized(1 << 20);
        appender.append(named.as_file(), b"one ", 0).unwrap();
        appender.append(named.as_file(), b"two", 4).unwrap();
        assert_eq!(std::fs::read(named.path()).unwrap(), b"one two");
    }
}
