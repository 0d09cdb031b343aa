//! The records of the stream and of a replica's files. Each has a length, a checksum, a tag and its fields.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    path::PathBuf,
};

use crate::{
    Error,
    entry::{Attributes, Entry, Kind, Seed},
    error::{Context as _, Result},
};

/// The format version of both the stream and the files.
pub const VERSION: u64 = 1;
const MAX_RECORD_BYTES: usize = 1 << 20;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub enum Record {
    /// The sender's version, and whether the pass is still.
    Hello(u64, bool),
    /// A message, and whether the error is permanent.
    Failed(Vec<u8>, bool),
    /// Gives the turn to the other end, with the progress in bytes.
    Turn(u64),
    /// Ends a sequence or a file.
    End,
    Seed(u64),
    /// The hash of a page that the receiver has.
    Known(u128),
    /// Encoded entries of the listing.
    Page(Vec<u8>),
    /// The digest of all entries of a tree.
    Tree(u128),
    /// Asks for the next `Want` and `Hash` records.
    More,
    /// Asks for the file with this path and size. The hashes of the receiver's blocks follow.
    Want(Vec<u8>, u64),
    Hash(BlockHash),
    /// The number of a block, and the length of the payload that follows the record.
    Data(u64, u32),
    /// The block of this number is a hole now.
    Hole(u64),
    /// Ends the changes of a file.
    Content(Content),
    /// The changed bytes and entries of a pass that is durable.
    Done(u64, u64),
    /// In the plan: a path that the source lacks.
    Remove(Vec<u8>),
    /// In the plan. The hashes of the file's present blocks follow.
    Step(Box<Step>),
    /// In the journal: the block of this number is in the staged file.
    Staged(u64),
    /// In the journal: the outcome for a path.
    Filled(Vec<u8>, Content),
    /// Starts the index.
    Epoch(u128),
    Row(Box<Row>),
}

#[derive(Clone, Copy, Debug)]
pub struct BlockHash {
    pub block: u64,
    pub hash: u128,
    /// Whether an interrupted pass left the block in the staged file.
    pub is_staged: bool,
}

/// Identifies the content of a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Content {
    /// The stamp of a source file that provably has this content; 0 if there is no such proof.
    pub source: u128,
    /// The hash of all block numbers and block hashes; 0 for a clone.
    pub digest: u128,
}

/// The index's knowledge of a path, which holds while the replica's inode has `stamp`.
#[derive(Clone, Debug)]
pub struct Row {
    pub path: Vec<u8>,
    pub stamp: u128,
    /// The entry's [`Entry::digest`].
    pub entry: u128,
    pub content: Content,
}

/// An entry that may need work.
#[derive(Clone, Debug)]
pub struct Step {
    pub entry: Entry,
    /// Whether the entry needs a new inode, which replaces whatever has the path.
    pub is_new: bool,
    /// Whether the entry is new or has other attributes.
    pub differs: bool,
    /// Whether the hashes were left out, because the file is to be cloned.
    pub is_unhashed: bool,
    /// The offset below which writes need no space.
    pub allocated: u64,
}

pub trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(input: &mut &[u8]) -> Option<Self>;
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) { out.extend_from_slice(&self.to_le_bytes()); }
            fn get(input: &mut &[u8]) -> Option<Self> {
                Some(Self::from_le_bytes(input.split_off(..size_of::<Self>())?.try_into().ok()?))
            }
        }
    )*};
}

macro_rules! structs {
    ($($type:ident { $($field:ident),* })*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) { $(self.$field.put(out);)* }
            fn get(input: &mut &[u8]) -> Option<Self> { Some(Self { $($field: Field::get(input)?),* }) }
        }
    )*};
}

macro_rules! enums {
    ($($type:ident { $($tag:literal $variant:ident $(($($field:ident),*))?),* })*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self { $(Self::$variant $(($($field),*))? => { out.push($tag); $($($field.put(out);)*)? })* }
            }
            fn get(input: &mut &[u8]) -> Option<Self> {
                match u8::get(input)? {
                    $($tag => { $($(let $field = Field::get(input)?;)*)? Some(Self::$variant $(($($field),*))?) })*
                    _ => None,
                }
            }
        }
    )*};
}

integers!(u8, u32, u64, i64, u128);

structs! {
    Attributes { owner, mode, mtime, size, xattrs }
    Entry { path, kind, attributes, bytes, links, stamp }
    BlockHash { block, hash, is_staged }
    Content { source, digest }
    Row { path, stamp, entry, content }
    Step { entry, is_new, differs, is_unhashed, allocated }
}

enums! {
    Kind { 0 Dir, 1 File, 2 Fifo, 3 Whiteout, 4 Symlink(a), 5 Link(a), 6 Socket, 7 Device, 8 Mount }
    Record {
        0 Hello(a, b), 1 Failed(a, b), 2 Turn(a), 3 End, 4 Seed(a), 5 Known(a), 6 Page(a), 7 Tree(a), 8 More,
        9 Want(a, b), 10 Hash(a), 11 Data(a, b), 12 Hole(a), 13 Content(a), 14 Done(a, b), 15 Remove(a),
        16 Step(a), 17 Staged(a), 18 Filled(a, b), 19 Epoch(a), 20 Row(a)
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
    fn get(input: &mut &[u8]) -> Option<Self> {
        Some(u8::get(input)? != 0)
    }
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }
    fn get(input: &mut &[u8]) -> Option<Self> {
        T::get(input).map(Self::new)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    fn get(input: &mut &[u8]) -> Option<Self> {
        Some((A::get(input)?, B::get(input)?))
    }
}

impl Field for Vec<u8> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }
    fn get(input: &mut &[u8]) -> Option<Self> {
        let length = u32::get(input)? as usize;
        Some(input.split_off(..length)?.to_vec())
    }
}

impl Field for crate::xattr::Xattrs {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter()
            .flat_map(|(name, value)| [name, value])
            .for_each(|bytes| bytes.put(out));
    }
    fn get(input: &mut &[u8]) -> Option<Self> {
        (0..u32::get(input)?)
            .map(|_| <(Vec<u8>, Vec<u8>)>::get(input))
            .collect()
    }
}

fn checksum(body: &[u8]) -> u32 {
    Seed(0).hash(body) as u32
}

/// Attributes a failure to the file, or to the stream if there is none.
fn blame<T>(result: io::Result<T>, action: &'static str, file: &Option<PathBuf>) -> Result<T> {
    match file {
        Some(path) => result.on(action, path),
        None => result.map_err(Error::Stream),
    }
}

pub struct Reader<R = File> {
    input: BufReader<R>,
    path: Option<PathBuf>,
    body: Vec<u8>,
    payload: Vec<u8>,
    unread: Option<Record>,
    /// The bytes read so far.
    pub position: u64,
}

impl Reader {
    pub fn open(path: PathBuf) -> Result<Self> {
        let file = File::open(&path).on("open", &path)?;
        Ok(Self {
            path: Some(path),
            ..Self::new(file)
        })
    }
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        let input = BufReader::with_capacity(BUFFER_BYTES / 4, input);
        Self {
            input,
            path: None,
            body: Vec::new(),
            payload: Vec::new(),
            unread: None,
            position: 0,
        }
    }

    /// Returns the next record. The end of the input is an error.
    pub fn read(&mut self) -> Result<Record> {
        if let Some(record) = self.unread.take() {
            return Ok(record);
        }
        let mut fill = |buffer: &mut Vec<u8>, length: u32| {
            if length as usize > MAX_RECORD_BYTES {
                return Err(Error::Malformed);
            }
            self.position += u64::from(length);
            buffer.resize(length as usize, 0);
            blame(self.input.read_exact(buffer), "read", &self.path)
        };
        fill(&mut self.body, 8)?;
        let (length, sum) = <(u32, u32)>::get(&mut &self.body[..]).ok_or(Error::Malformed)?;
        fill(&mut self.body, length)?;
        if checksum(&self.body) != sum {
            return Err(Error::Malformed);
        }
        let record = Record::get(&mut &self.body[..]).ok_or(Error::Malformed)?;
        if let Record::Data(_, length) = record {
            fill(&mut self.payload, length)?;
        }
        Ok(record)
    }

    /// Returns the payload of the latest [`Record::Data`]. The file's digest covers it.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    pub fn unread(&mut self, record: Record) {
        self.unread = Some(record);
    }

    /// Takes the next record if it is the hash of a block before `end`.
    pub fn hash_before(&mut self, end: u64) -> Result<Option<BlockHash>> {
        match self.read()? {
            Record::Hash(hash) if hash.block < end => return Ok(Some(hash)),
            other => self.unread(other),
        }
        Ok(None)
    }

    /// Skips to the next step of a plan.
    pub fn step(&mut self) -> Result<Option<Box<Step>>> {
        loop {
            match self.read()? {
                Record::Step(step) => return Ok(Some(step)),
                Record::End => return Ok(None),
                _ => {}
            }
        }
    }
}

pub struct Writer<W: Write = File> {
    output: BufWriter<W>,
    path: Option<PathBuf>,
    body: Vec<u8>,
    /// The bytes written so far.
    pub position: u64,
}

impl Writer {
    pub fn create(path: PathBuf) -> Result<Self> {
        // An old file is removed and not truncated, because ext4 flushes a truncated file when it is closed.
        // If the removal fails, the creation truncates the file after all.
        let _ = fs::remove_file(&path);
        let file = File::create(&path).on("create", &path)?;
        Ok(Self {
            path: Some(path),
            ..Self::new(file)
        })
    }

    pub fn finish(mut self) -> Result<()> {
        self.write(&Record::End)?;
        self.flush()
    }

    /// Finishes the file and renames it.
    pub fn finish_as(self, to: PathBuf) -> Result<()> {
        let from = self.path.clone().unwrap_or_default();
        self.finish()?;
        // The target is removed first, because ext4 flushes a file that replaces another. If the removal
        // fails, the rename replaces the target after all.
        let _ = fs::remove_file(&to);
        crate::crash_point();
        fs::rename(from, &to).on("replace", &to)
    }
}

impl<W: Write> Writer<W> {
    pub fn new(output: W) -> Self {
        Self {
            output: BufWriter::with_capacity(BUFFER_BYTES, output),
            path: None,
            body: Vec::new(),
            position: 0,
        }
    }

    pub fn write(&mut self, record: &Record) -> Result<()> {
        self.write_with(record, &[])
    }

    pub fn write_with(&mut self, record: &Record, payload: &[u8]) -> Result<()> {
        self.body.clear();
        record.put(&mut self.body);
        let header = [self.body.len() as u32, checksum(&self.body)].map(u32::to_le_bytes);
        for bytes in [header.as_flattened(), &self.body, payload] {
            self.position += bytes.len() as u64;
            blame(self.output.write_all(bytes), "write", &self.path)?;
        }
        Ok(())
    }

    pub fn flush(&mut self) -> Result<()> {
        blame(self.output.flush(), "write", &self.path)
    }
}
