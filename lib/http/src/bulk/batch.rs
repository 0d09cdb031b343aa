//! Reads all that a stream has ready, into a buffer that the stream holds only until those bytes are used.

use std::{
    cell::Cell,
    future::poll_fn,
    io,
    ops::Deref,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, ReadBuf};

use super::FRAME_BYTES;

thread_local! {
    /// The buffer of the last batch that this thread has dropped, which saves zeroing one for each read.
    static SPARE: Cell<Option<Box<[u8]>>> = const { Cell::new(None) };
}

/// The bytes that a [`BatchReader`] found ready. A batch is never empty.
pub struct Batch {
    buffer: Box<[u8]>,
    length: usize,
}

impl Deref for Batch {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        // A thread that is ending needs no spare buffer.
        let _ = SPARE.try_with(|spare| spare.set(Some(std::mem::take(&mut self.buffer))));
    }
}

/// Joins the reads of a stream, of which TLS fills at most one record each. It never waits for more bytes
/// when it has some, and holds no buffer while it waits.
pub struct BatchReader<R> {
    reader: R,
    limit: usize,
    /// The end or the failure that followed the bytes of the last batch.
    end: Option<io::Result<()>>,
}

impl<R: AsyncRead + Unpin> BatchReader<R> {
    /// Creates a reader of batches of at most `limit` bytes, which must be in `1..=FRAME_BYTES`.
    pub fn new(reader: R, limit: usize) -> Self {
        assert!((1..=FRAME_BYTES).contains(&limit));
        Self {
            reader,
            limit,
            end: None,
        }
    }

    /// Returns the next batch, or `None` at the end. A failure comes after all bytes that were read before
    /// it. Cancel safe.
    pub async fn next(&mut self) -> io::Result<Option<Batch>> {
        // A stream of a tunnel uses none of the task's budget, so its reader might never yield.
        tokio::task::consume_budget().await;
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Batch>>> {
        let mut batch = Batch {
            buffer: SPARE.take().unwrap_or_else(|| vec![0; FRAME_BYTES].into()),
            length: 0,
        };
        while self.end.is_none() && batch.length < self.limit {
            let mut rest = ReadBuf::new(&mut batch.buffer[batch.length..self.limit]);
            match Pin::new(&mut self.reader).poll_read(cx, &mut rest) {
                Poll::Pending => break,
                Poll::Ready(Ok(())) if !rest.filled().is_empty() => batch.length += rest.filled().len(),
                Poll::Ready(end) => self.end = Some(end),
            }
        }
        if batch.length > 0 {
            return Poll::Ready(Ok(Some(batch)));
        }
        match self.end.take() {
            Some(end) => Poll::Ready(end.map(|()| None)),
            None => Poll::Pending,
        }
    }
}
