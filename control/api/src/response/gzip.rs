//! Shared gzip compression for bytes that many clients receive: the frames of watches, and what nodes list
//! and subscribe to.
//!
//! With a thousand watchers the cost is per byte: each is encrypted, copied and sent a thousand times. So
//! their frames are compressed once for all of them. Each watcher still has its own gzip stream, assembled
//! from independently compressed parts:
//! ```text
//!   header │ part │ part │ … │ last block, checksum and length
//! ```
//! A part is deflate (RFC 1951) without back-references to earlier parts. It ends with an empty block, at
//! which a reader flushes its output. The checksum of the stream (RFC 1952) is combined from those of the
//! parts.
//!
//! One gzip member per part would need no combined checksum, but some readers, including Go's, deliver the
//! end of a member only when the next one begins.

use std::{io::Write as _, sync::Arc};

use bytes::Bytes;
use flate2::{Compression, Crc, write::DeflateEncoder};

/// Deflate, no name, no time, unknown system.
const HEADER: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// The empty stored block that ends a part.
const FLUSH: &[u8] = &[0, 0, 0, 0xff, 0xff];
/// The empty final block.
const LAST: &[u8] = &[3, 0];

/// Compresses parts. Responses share a compressor, because its state takes some 200 kB.
pub(crate) struct Compressor(DeflateEncoder<Vec<u8>>);

/// A segment of a stream.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) bytes: Bytes,
    /// The checksum of the part's content, if it is compressed.
    check: Arc<Crc>,
}

impl Part {
    /// Wraps bytes for watchers without gzip.
    pub(crate) fn plain(bytes: Bytes) -> Self {
        let check = Arc::default();
        Self { bytes, check }
    }
}

/// The stream of one response.
#[derive(Default)]
pub(crate) struct Stream {
    begun: bool,
    check: Crc,
}

impl Default for Compressor {
    fn default() -> Self {
        // Not the fastest level, which leaves twice as much: it is compressed once, and sent many times.
        Self(DeflateEncoder::new(Vec::new(), Compression::default()))
    }
}

impl Compressor {
    /// Compresses a part. Empty input gives an empty part.
    pub(crate) fn compress(&mut self, plain: &[u8]) -> Part {
        if plain.is_empty() {
            return Part::plain(Bytes::new());
        }
        Part {
            // Writing to memory does not fail.
            bytes: self.deflate(plain).unwrap_or_else(|_| stored(plain)).into(),
            check: Arc::new(check(plain)),
        }
    }

    fn deflate(&mut self, plain: &[u8]) -> std::io::Result<Vec<u8>> {
        self.0.write_all(plain)?;
        self.0.flush()?;
        let length = self.0.get_ref().len();
        // The encoder terminates its stream on a reset. The truncation removes that end, because the
        // watcher's stream continues.
        let mut bytes = self.0.reset(Vec::with_capacity(length))?;
        bytes.truncate(length);
        // Caches weigh a part by its length.
        bytes.shrink_to_fit();
        Ok(bytes)
    }
}

impl Stream {
    /// Returns the next chunk of the stream.
    pub(crate) fn add(&mut self, part: &Part) -> Bytes {
        self.check.combine(&part.check);
        self.begin(part.bytes.clone())
    }

    /// Returns the next chunk for unshared frames. They are not compressed, which would cost more than it
    /// saves.
    pub(crate) fn add_plain(&mut self, plain: &[u8]) -> Bytes {
        self.check.update(plain);
        self.begin(stored(plain).into())
    }

    /// Returns the last chunk.
    pub(crate) fn end(mut self) -> Bytes {
        let check = [self.check.sum().to_le_bytes(), self.check.amount().to_le_bytes()].concat();
        self.begin([LAST, &check].concat().into())
    }

    fn begin(&mut self, bytes: Bytes) -> Bytes {
        if self.begun {
            return bytes;
        }
        self.begun = true;
        [HEADER, &bytes].concat().into()
    }
}

fn check(plain: &[u8]) -> Crc {
    let mut check = Crc::new();
    check.update(plain);
    check
}

/// Encodes stored (uncompressed) deflate blocks of up to 64 KiB.
fn stored(plain: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(plain.len() + 16);
    for block in plain.chunks(usize::from(u16::MAX)) {
        let length = block.len() as u16;
        out.push(0);
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&(!length).to_le_bytes());
        out.extend_from_slice(block);
    }
    out.extend_from_slice(FLUSH);
    out
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::{bufread::GzDecoder, write};

    use super::*;

    /// Returns partly repetitive text.
    fn text(number: usize, length: usize) -> Vec<u8> {
        let lines = (0..).flat_map(|line| format!("{number} and {}\n", line * line % 97).into_bytes());
        lines.take(length).collect()
    }

    #[test]
    fn parts_in_any_order_make_one_stream_and_each_can_be_read_when_it_has_come() {
        let mut compressor = Compressor::default();
        let texts = [0, 1, 10, 70_000, 200_000].map(|length| text(length, length));
        let parts = texts.each_ref().map(|text| compressor.compress(text));
        assert!(parts[4].bytes.len() < 20_000, "{} bytes", parts[4].bytes.len());
        for order in [[0, 1, 2, 3, 4], [4, 2, 2, 0, 1], [3, 4, 4, 1, 3]] {
            let mut stream = Stream::default();
            let mut whole = Vec::new();
            let mut expected = Vec::new();
            let mut reader = write::GzDecoder::new(Vec::new());
            for (turn, at) in order.into_iter().enumerate() {
                let piece = if turn % 2 == 0 {
                    stream.add(&parts[at])
                } else {
                    stream.add_plain(&texts[at])
                };
                whole.extend_from_slice(&piece);
                expected.extend_from_slice(&texts[at]);
                reader.write_all(&piece).unwrap();
                reader.flush().unwrap();
                assert!(*reader.get_ref() == expected, "piece {turn} of {order:?}");
            }
            whole.extend_from_slice(&stream.end());
            let mut read = Vec::new();
            // The decoder verifies the checksum and the length.
            let mut decoder = GzDecoder::new(&whole[..]);
            decoder.read_to_end(&mut read).unwrap();
            assert!(read == expected);
            assert!(decoder.into_inner().is_empty());
        }
    }

    #[test]
    fn a_stream_of_nothing_is_whole() {
        let end = Stream::default().end();
        let mut read = Vec::new();
        assert_eq!(GzDecoder::new(&end[..]).read_to_end(&mut read).unwrap(), 0);
    }
}
