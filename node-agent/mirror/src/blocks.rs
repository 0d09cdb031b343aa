//! Reads, hashes and writes files in blocks, at a cost that does not depend on the size of their holes.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _};

use rustix::{
    fs::{FallocateFlags, SeekFrom, fallocate, seek},
    io::Errno,
};

use crate::entry::Seed;

/// The unit of comparison, in bytes.
pub const BLOCK: u64 = 16 << 10;
/// The most blocks in one read or write.
pub const RUN: usize = 16;
/// The smallest hole, in bytes.
pub const PAGE: u64 = 4096;
/// Files of up to this many blocks are cheaper to read again than to clone, or to keep hashes for.
pub const SMALL_FILE_BLOCKS: u64 = 64;

static ZEROS: [u8; BLOCK as usize] = [0; _];

/// Returns the first stretch of a file within `range` that is not a hole. Moves the file's offset.
pub fn next_extent(file: &File, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    if range.is_empty() {
        return Ok(None);
    }
    let found = seek(file, SeekFrom::Data(range.start))
        .and_then(|start| Ok((start, seek(file, SeekFrom::Hole(start))?)));
    match found {
        // A hole may have been punched between the two calls.
        Ok((start, end)) => Ok((start < range.end).then(|| start..end.clamp(start + 1, range.end))),
        Err(Errno::NXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// The first `size` bytes of a file.
pub struct Blocks {
    pub file: File,
    pub size: u64,
    /// The block numbers that remain in the current extent.
    extent: Range<u64>,
}

impl Blocks {
    /// Wraps the first `size` bytes of a file. `size` is at most `i64::MAX`.
    pub fn new(file: File, size: u64) -> Self {
        Self {
            file,
            size,
            extent: 0..0,
        }
    }

    /// Advances to the next block that has data and returns its number, if that is before `end`.
    pub fn next_before(&mut self, end: u64) -> io::Result<Option<u64>> {
        if self.extent.is_empty()
            && let Some(bytes) = next_extent(&self.file, self.extent.end * BLOCK..self.size)?
        {
            self.extent = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        }
        Ok(if self.extent.start < end {
            self.extent.next()
        } else {
            None
        })
    }

    /// Advances to the next block that has data, and returns its number and hash.
    pub fn next_hash(&mut self, seed: Seed, buffer: &mut Vec<u8>) -> io::Result<Option<(u64, u128)>> {
        let Some(block) = self.next_before(u64::MAX)? else {
            return Ok(None);
        };
        Ok(Some((block, seed.hash(self.read(block, 1, buffer)?))))
    }

    /// Returns the bytes in `count` blocks from `first` on.
    pub fn length(&self, first: u64, count: u64) -> u64 {
        self.size
            .saturating_sub(first.saturating_mul(BLOCK))
            .min(count * BLOCK)
    }

    /// Reads blocks. Zeros stand in for the end of a file that has shrunk.
    pub fn read<'a>(&self, first: u64, count: usize, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        let length = self.length(first, count as u64) as usize;
        let mut done = 0;
        buffer.resize(length.max(buffer.len()), 0);
        while done < length {
            match self
                .file
                .read_at(&mut buffer[done..length], first * BLOCK + done as u64)
            {
                Ok(0) => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => done += read?,
            }
        }
        buffer[done..length].fill(0);
        Ok(&buffer[..length])
    }

    /// Sets the file's length to `size`.
    pub fn resize(&self) -> io::Result<()> {
        if self.file.metadata()?.len() != self.size {
            self.file.set_len(self.size)?;
        }
        Ok(())
    }

    /// Writes blocks. In a sparse file, the pages of zeros in a block that has other data become holes.
    pub fn write(&self, first: u64, bytes: &[u8], is_sparse: bool) -> io::Result<()> {
        let is_zero = |part: &[u8]| part == &ZEROS[..part.len()];
        let offset = first * BLOCK;
        let mut written = 0;
        for (index, block) in bytes
            .chunks(BLOCK as usize)
            .enumerate()
            .filter(|(_, block)| is_sparse && !is_zero(block))
        {
            let starts = (index * BLOCK as usize..).step_by(PAGE as usize);
            for (start, page) in starts.zip(block.chunks(PAGE as usize)) {
                // Zeros are written where no hole can be punched.
                if is_zero(page) && self.punch(offset + start as u64, PAGE).is_ok() {
                    self.file
                        .write_all_at(&bytes[written..start], offset + written as u64)?;
                    written = start + page.len();
                }
            }
        }
        self.file.write_all_at(&bytes[written..], offset + written as u64)
    }

    /// Makes a block a hole, or writes zeros if the filesystem has no holes.
    pub fn clear(&self, block: u64) -> io::Result<()> {
        let length = self.length(block, 1);
        self.punch(block * BLOCK, length)
            .or_else(|_| self.file.write_all_at(&ZEROS[..length as usize], block * BLOCK))
    }

    /// Punches a hole that ends at a page or at the end of the file. An existing hole is skipped, because
    /// punching flushes.
    pub fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        match seek(&self.file, SeekFrom::Data(offset)) {
            Ok(data) if data >= offset + length => return Ok(()),
            Err(Errno::NXIO) => return Ok(()),
            _ => {}
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(
            &self.file,
            flags,
            offset,
            length.next_multiple_of(PAGE),
        )?)
    }
}
