//! Watches in gzip, where many see the same.
//!
//! With a thousand watchers it is bytes that cost: each is encrypted, copied and sent a thousand times. So what they see is compressed, once
//! for all of them. Each has a stream of its own all the same, put together of parts that were made by themselves:
//! ```text
//!   header │ part │ part │ … │ last block, checksum and length
//! ```
//! A part is deflate (RFC 1951) that refers to nothing before it and ends with an empty block, upon which a reader hands on what it has.
//! The checksum of the whole (RFC 1952) follows from those of the parts.
//!
//! Why not a gzip member for each part, which would need no sum: some readers, Go's among them, hand on the end of a member when the
//! next one has begun.

use std::{io::Write as _, sync::Arc};

use bytes::Bytes;
use flate2::{Compression, Crc, write::DeflateEncoder};

/// Deflate, no name, no time, unknown system.
const HEADER: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty block that is not compressed, by which a part ends.
const FLUSH: &[u8] = &[0, 0, 0, 0xff, 0xff];
/// An empty block that is the last one.
const LAST: &[u8] = &[3, 0];

/// Makes parts. One for all: what it works with is some 200 kB.
pub(super) struct Packer(DeflateEncoder<Vec<u8>>);

/// What a stream is made of.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) bytes: Bytes,
    /// Of what is in it, if it is packed.
    check: Arc<Crc>,
}

impl Part {
    /// For watchers that have no stream.
    pub(super) fn plain(bytes: Bytes) -> Self {
        let check = Arc::default();
        Self { bytes, check }
    }
}

/// The stream of one watcher.
#[derive(Default)]
pub(super) struct Stream {
    begun: bool,
    check: Crc,
}

impl Default for Packer {
    fn default() -> Self {
        // Not the fastest level, which leaves twice as much: it is compressed once, and sent many times.
        Self(DeflateEncoder::new(Vec::new(), Compression::default()))
    }
}

impl Packer {
    /// Nothing for nothing.
    pub(super) fn pack(&mut self, plain: &[u8]) -> Part {
        if plain.is_empty() {
            return Part::plain(Bytes::new());
        }
        Part {
            // It writes to memory: that does not fail.
            bytes: self.deflate(plain).unwrap_or_else(|_| stored(plain)).into(),
            check: Arc::new(check(plain)),
        }
    }

    fn deflate(&mut self, plain: &[u8]) -> std::io::Result<Vec<u8>> {
        self.0.write_all(plain)?;
        self.0.flush()?;
        let length = self.0.get_ref().len();
        // The encoder ends its stream before it begins the next one; this one goes on.
        let mut bytes = self.0.reset(Vec::with_capacity(length))?;
        bytes.truncate(length);
        Ok(bytes)
    }
}

impl Stream {
    /// The next piece of the stream.
    pub(super) fn add(&mut self, part: &Part) -> Bytes {
        self.check.combine(&part.check);
        self.begin(part.bytes.clone())
    }

    /// The next piece, for what nobody else sees: not compressed, which would cost more than it saves.
    pub(super) fn add_plain(&mut self, plain: &[u8]) -> Bytes {
        self.check.update(plain);
        self.begin(stored(plain).into())
    }

    /// The last piece.
    pub(super) fn end(mut self) -> Bytes {
        let check = [self.check.sum().to_le_bytes(), self.check.amount().to_le_bytes()].concat();
        self.begin([LAST, &check].concat().into())
    }

    fn begin(&mut self, bytes: Bytes) -> Bytes {
        if std::mem::replace(&mut self.begun, true) {
            bytes
        } else {
            [HEADER, &bytes].concat().into()
        }
    }
}

fn check(plain: &[u8]) -> Crc {
    let mut check = Crc::new();
    check.update(plain);
    check
}

/// Deflate that is not compressed: blocks of up to 64 KiB.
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

    /// Text that repeats itself, more or less.
    fn text(number: usize, length: usize) -> Vec<u8> {
        let lines = (0..).flat_map(|line| format!("{number} and {}\n", line * line % 97).into_bytes());
        lines.take(length).collect()
    }

    #[test]
    fn parts_in_any_order_make_one_stream_and_each_can_be_read_when_it_has_come() {
        let mut packer = Packer::default();
        let texts = [0, 1, 10, 70_000, 200_000].map(|length| text(length, length));
        let parts = texts.each_ref().map(|text| packer.pack(text));
        assert!(parts[4].bytes.len() < 20_000, "{} bytes", parts[4].bytes.len());
        for order in [[0, 1, 2, 3, 4], [4, 2, 2, 0, 1], [3, 4, 4, 1, 3]] {
            let (mut stream, mut whole, mut expected) = (Stream::default(), Vec::new(), Vec::new());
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
            // It compares the checksum and the length.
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
