//! Decompresses the responses that a server compresses once for all nodes.

use std::io;

use bytes::{Buf as _, Bytes};
use flate2::{Decompress, FlushDecompress, Status};
use futures::{Stream, TryStreamExt as _, stream};
use tower::BoxError;

/// The most bytes that are decompressed before the reader has taken the previous ones.
const CHUNK_BYTES: usize = 32 << 10;
/// The base-2 logarithm of the largest window that gzip allows.
const WINDOW_BITS: u8 = 15;

/// Yields the content of a gzip stream as soon as it arrives, and fails if the stream is damaged or
/// truncated.
pub(super) fn decompress(
    body: impl Stream<Item = Result<Bytes, BoxError>> + Unpin,
) -> impl Stream<Item = Result<Bytes, BoxError>> {
    let decoder = Decoder {
        body,
        state: Decompress::new_gzip(WINDOW_BITS),
        input: Bytes::new(),
        has_output: false,
        is_complete: false,
    };
    stream::try_unfold(decoder, |mut decoder| async move {
        Ok(decoder.next().await?.map(|chunk| (chunk, decoder)))
    })
}

struct Decoder<S> {
    body: S,
    state: Decompress,
    /// The received bytes that `state` has not consumed yet.
    input: Bytes,
    /// Whether the last chunk was full, so that `state` may have more without further input.
    has_output: bool,
    /// Whether the checksum at the end of the stream has been verified.
    is_complete: bool,
}

impl<S: Stream<Item = Result<Bytes, BoxError>> + Unpin> Decoder<S> {
    async fn next(&mut self) -> Result<Option<Bytes>, BoxError> {
        loop {
            if self.input.is_empty() && !self.has_output {
                // The body is read to its end, because dropping it earlier would reset the HTTP/2 stream.
                match self.body.try_next().await? {
                    Some(input) => self.input = input,
                    None if self.is_complete => return Ok(None),
                    None => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                }
                continue;
            }
            if self.is_complete {
                return Err(
                    io::Error::new(io::ErrorKind::InvalidData, "data follows the gzip stream").into(),
                );
            }
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let before = self.state.total_in();
            let status = self
                .state
                .decompress_vec(&self.input, &mut chunk, FlushDecompress::None)?;
            self.input.advance((self.state.total_in() - before) as usize);
            self.is_complete = status == Status::StreamEnd;
            self.has_output = !self.is_complete && chunk.len() == chunk.capacity();
            if !chunk.is_empty() {
                return Ok(Some(chunk.into()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    /// Returns the content that is read from `bytes` in frames of one size, and whether the stream ends
    /// without an error.
    fn read(bytes: &[u8], frame: usize) -> (Vec<u8>, bool) {
        let frames = bytes.chunks(frame).map(|frame| Ok(Bytes::copy_from_slice(frame)));
        let results: Vec<_> = decompress(stream::iter(frames)).collect().now_or_never().unwrap();
        let chunks: Vec<Bytes> = results.iter().flatten().cloned().collect();
        assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK_BYTES));
        (chunks.concat(), chunks.len() == results.len())
    }

    #[test]
    fn flushed_content_arrives_at_once_and_only_a_whole_stream_ends_well() {
        for length in [
            0,
            1,
            CHUNK_BYTES - 1,
            CHUNK_BYTES,
            CHUNK_BYTES + 1,
            3 * CHUNK_BYTES,
        ] {
            let text = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&text).unwrap();
            encoder.flush().unwrap();
            let flushed = encoder.get_ref().len();
            let whole = encoder.finish().unwrap();
            let mut damaged = whole.clone();
            damaged[whole.len() - 6] ^= 1;
            for frame in [1, 7, usize::MAX] {
                assert!(read(&whole, frame) == (text.clone(), true));
                assert!(read(&whole[..flushed], frame) == (text.clone(), false));
                assert!(!read(&damaged, frame).1);
                assert!(!read(&[&whole[..], b"x"].concat(), frame).1);
            }
        }
    }
}
