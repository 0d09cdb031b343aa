//! Checkpoints: the whole state in one file. The same bytes are the snapshot for another member.
//!
//! ```text
//! "skiffckp" | format u32 | block* | end       block: length u32 | crc32 u32 | bytes        (little endian)
//! first block: index, term, members, revision, floor, number of entries, number of events
//! then         entries in key order, then events in revision order, in blocks of about 256 KiB
//! end:         a block of length 0
//! ```
//! The checkpoint is a plain file and not a database (redb): the state is in memory, so the disk copy is only
//! ever written and read whole, in order. A sequential file with checksums does that at disk speed, needs no
//! page cache in this process, and is the snapshot and backup format as well. The cost of rewriting
//! everything is bounded by the schedule: a checkpoint is written after as many bytes of log as the state has
//! (and at least [`Config::checkpoint_log_bytes`](crate::Config)). So at most one byte is rewritten per
//! incoming byte, and disk use stays under twice the live data (old and new file) plus that log.

use std::{
    io::{self, Read, Write},
    num::NonZeroU64,
};

use bytes::Bytes;
use skiff_raft::{Position, core::members_of_one};

use crate::{
    Event, Revision, StoredEntry,
    codec::{self, DecodeError},
    history::{self, History},
    map::Map,
    state::State,
};

const MAGIC: &[u8; 8] = b"skiffckp";
const FORMAT: u32 = 1;
const BLOCK: usize = 256 << 10;
/// The largest block accepted on read. An entry may exceed `BLOCK`, up to the largest transaction.
const MAX_BLOCK: usize = 1 << 30;
/// The bytes of history that a checkpoint includes, so that watches survive a restart.
const HISTORY_BYTES: usize = 4 << 20;

/// The state at one position of the log. Cheap to take and to keep.
pub(crate) struct Image {
    at: Position,
    revision: Revision,
    floor: Revision,
    map: Map,
    events: Vec<Event>,
}

impl Image {
    pub fn from_state(state: &State, at: Position) -> Self {
        let (floor, events) = state.history.tail(HISTORY_BYTES);
        Self {
            at,
            revision: state.revision,
            floor,
            map: state.map.clone(),
            events,
        }
    }

    /// Rebases the state onto a new group of `member` alone, whose log is at `index` and `term`. Drops the
    /// history, and continues at `revision`.
    pub fn rebase(mut self, member: u64, (index, term): (u64, u64), revision: Revision) -> Self {
        let members = members_of_one(member);
        self.at = Position { index, term, members };
        self.revision = revision;
        self.floor = self.revision;
        self.events.clear();
        self
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn entries(&self) -> impl Iterator<Item = &StoredEntry> {
        self.map.iter()
    }

    /// Estimates how many bytes [`write`](Self::write) writes.
    pub fn bytes(&self) -> u64 {
        (self.live_bytes() + self.events.iter().map(history::weight).sum::<usize>()) as u64
    }

    fn live_bytes(&self) -> usize {
        self.entries()
            .map(|entry| entry.key.len() + entry.value_len())
            .sum()
    }

    /// Serializes the image. Does not flush `out`.
    pub fn write(&self, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
        out.write_all(MAGIC)?;
        out.write_all(&FORMAT.to_le_bytes())?;
        let mut block = Vec::new();
        for number in [self.at.index, self.at.term] {
            codec::put_number(&mut block, number);
        }
        codec::put_bytes(&mut block, &self.at.members);
        for number in [
            self.revision,
            self.floor,
            self.map.len() as u64,
            self.events.len() as u64,
        ] {
            codec::put_number(&mut block, number);
        }
        write_block(out, &mut block)?;
        for entry in self.map.iter() {
            codec::put_entry(&mut block, &entry.to_entry());
            if block.len() >= BLOCK {
                write_block(out, &mut block)?;
            }
        }
        for event in &self.events {
            codec::put_event(&mut block, event);
            if block.len() >= BLOCK {
                write_block(out, &mut block)?;
            }
        }
        if !block.is_empty() {
            write_block(out, &mut block)?;
        }
        write_block(out, &mut block)
    }

    /// Reads what [`Image::write`] wrote.
    ///
    /// # Errors
    /// `InvalidData` with the reason when the image is incomplete or corrupt, or of an unknown format.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let image = Self::read_parts(from).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid("it is truncated"),
            _ => error,
        })?;
        if from.read(&mut [0])? > 0 {
            return Err(invalid("it has trailing data"));
        }
        Ok(image)
    }

    fn read_parts(from: &mut impl Read) -> io::Result<Self> {
        let mut head = [0; 12];
        from.read_exact(&mut head)?;
        if head[..8] != *MAGIC {
            return Err(invalid("it is neither a checkpoint nor a snapshot"));
        }
        let format = u32::from_le_bytes([head[8], head[9], head[10], head[11]]);
        if format != FORMAT {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("its format is {format}; this version supports {FORMAT}"),
            ));
        }
        let mut blocks = Blocks {
            from,
            block: Bytes::new(),
        };
        let first = blocks.more()?;
        let mut meta = blocks.block.clone();
        if !first {
            return Err(invalid("it is empty"));
        }
        let mut number = || codec::number(&mut meta).map_err(damaged);
        let index = number()?;
        let term = number()?;
        let members = codec::bytes(&mut meta).map_err(damaged)?.to_vec();
        let mut number = || codec::number(&mut meta).map_err(damaged);
        let revision = number()?;
        let floor = number()?;
        let entries = number()?;
        let events = number()?;
        blocks.block.clear();
        let mut image = Self {
            at: Position { index, term, members },
            revision,
            floor,
            map: Map::default(),
            events: Vec::new(),
        };
        for _ in 0..entries {
            image.map.insert(StoredEntry::compact(blocks.take(codec::entry)?));
        }
        for _ in 0..events {
            image.events.push(blocks.take(codec::event)?);
        }
        if image.map.len() as u64 != entries || !blocks.block.is_empty() || blocks.more()? {
            return Err(invalid("its contents do not match its header"));
        }
        Ok(image)
    }

    pub fn into_state(self, block_events: NonZeroU64) -> (Position, State) {
        let live_bytes = self.live_bytes();
        let mut history = History::new(self.floor, block_events);
        for event in self.events {
            history.push(event);
        }
        (
            self.at,
            State {
                map: self.map,
                live_bytes,
                revision: self.revision,
                history,
                index: None,
                closed: None,
            },
        )
    }
}

fn write_block(out: &mut (impl Write + ?Sized), block: &mut Vec<u8>) -> io::Result<()> {
    let length = u32::try_from(block.len()).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&crc32fast::hash(block).to_le_bytes())?;
    out.write_all(block)?;
    block.clear();
    Ok(())
}

struct Blocks<'a, R> {
    from: &'a mut R,
    block: Bytes,
}

impl<R: Read> Blocks<'_, R> {
    /// Reads the next block; `false` at the end block.
    fn more(&mut self) -> io::Result<bool> {
        let mut head = [0; 8];
        self.from.read_exact(&mut head)?;
        let (length, crc) = head.split_at(4);
        let length = u32::from_le_bytes([length[0], length[1], length[2], length[3]]) as usize;
        if length > MAX_BLOCK {
            return Err(invalid("a block has an invalid length"));
        }
        let mut block = vec![0; length];
        self.from.read_exact(&mut block)?;
        if crc32fast::hash(&block).to_le_bytes() != *crc {
            return Err(invalid("checksum mismatch"));
        }
        self.block = block.into();
        Ok(length > 0)
    }

    fn take<V>(&mut self, decode: impl Fn(&mut Bytes) -> Result<V, DecodeError>) -> io::Result<V> {
        if self.block.is_empty() && !self.more()? {
            return Err(invalid("it is truncated"));
        }
        decode(&mut self.block).map_err(damaged)
    }
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn damaged(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
