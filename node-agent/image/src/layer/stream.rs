//! The bytes of a layer: decompressed and hashed on one thread, while another writes the files.

use std::{
    io::{self, BufRead, Cursor, Read},
    sync::mpsc,
};

use sha2::{Digest, Sha256};

pub const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
pub const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 4;

/// Returns whether a file that starts with these four bytes is compressed.
pub fn is_compressed(magic: &[u8]) -> bool {
    magic.starts_with(GZIP_MAGIC) || magic == ZSTD_MAGIC
}

/// Gives the uncompressed bytes to `consume`, and returns the digest of all of them, including
/// those that it leaves. `observe` gets all of them, on the thread that decompresses.
pub fn read_ahead(
    compressed: impl Read + Send,
    mut observe: impl FnMut(&[u8]) + Send,
    consume: impl FnOnce(&mut Queue) -> io::Result<()>,
) -> io::Result<String> {
    let (sender, chunks) = mpsc::sync_channel(QUEUED_CHUNKS);
    let (spent, spare) = mpsc::channel::<Vec<u8>>();
    let produce = move || {
        let mut tar = HashingReader::new(decompress(compressed)?);
        loop {
            let mut chunk = spare.try_recv().unwrap_or_else(|_| vec![0; CHUNK_BYTES]);
            let length = tar.read(&mut chunk)?;
            observe(&chunk[..length]);
            if length == 0 || sender.send(Cursor::new(chunk).take(length as u64)).is_err() {
                return Ok(tar.finish());
            }
        }
    };
    std::thread::scope(|scope| {
        let producer = std::thread::Builder::new()
            .name("decompress".into())
            .spawn_scoped(scope, produce)?;
        let mut queue = Queue {
            chunks,
            spent,
            current: None,
        };
        let consumed = consume(&mut queue).and_then(|()| io::copy(&mut queue, &mut io::sink()));
        drop(queue);
        let produced: io::Result<_> = producer
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        // The producer's failure looks like a truncated archive to the consumer.
        produced.and_then(|digest| consumed.map(|_| digest))
    })
}

type Chunk = io::Take<Cursor<Vec<u8>>>;

/// The consumer's end of [`read_ahead`].
pub struct Queue {
    chunks: mpsc::Receiver<Chunk>,
    /// Returns buffers to the producer.
    spent: mpsc::Sender<Vec<u8>>,
    current: Option<Chunk>,
}

impl BufRead for Queue {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if let Some(chunk) = self.current.take_if(|chunk| chunk.limit() == 0) {
            let _ = self.spent.send(chunk.into_inner().into_inner());
        }
        if self.current.is_none() {
            self.current = self.chunks.recv().ok();
        }
        self.current.as_mut().map_or(Ok(&[]), BufRead::fill_buf)
    }

    fn consume(&mut self, length: usize) {
        if let Some(chunk) = &mut self.current {
            chunk.consume(length);
        }
    }
}

impl Read for Queue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// A reader of the uncompressed bytes.
pub fn decompress<'r>(mut reader: impl Read + 'r) -> io::Result<Box<dyn Read + 'r>> {
    let mut magic = Vec::with_capacity(4);
    reader.by_ref().take(4).read_to_end(&mut magic)?;
    let is_gzip = magic.starts_with(GZIP_MAGIC);
    let is_zstd = magic == ZSTD_MAGIC;
    let whole = io::BufReader::with_capacity(1 << 16, io::Cursor::new(magic).chain(reader));
    Ok(if is_gzip {
        Box::new(flate2::bufread::MultiGzDecoder::new(whole))
    } else if is_zstd {
        Box::new(zstd::stream::read::Decoder::with_buffer(whole)?)
    } else {
        Box::new(whole)
    })
}

/// Returns the `sha256:…` digest of a reader's bytes.
pub fn digest(reader: impl Read) -> io::Result<String> {
    let mut hashing = io::BufReader::with_capacity(CHUNK_BYTES, HashingReader::new(reader));
    io::copy(&mut hashing, &mut io::sink())?;
    Ok(hashing.into_inner().finish())
}

/// A reader that hashes the bytes read.
struct HashingReader<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> HashingReader<R> {
    /// Wraps a reader.
    fn new(inner: R) -> Self {
        Self {
            inner,
            hash: Sha256::new(),
        }
    }

    /// Returns the `sha256:…` digest of the bytes read.
    fn finish(self) -> String {
        format!("sha256:{}", hex::encode(self.hash.finalize()))
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hash.update(&buffer[..length]);
        Ok(length)
    }
}
