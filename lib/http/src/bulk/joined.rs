//! Sends the header and the body of a tunnel's frame in one write.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The length of a header of yamux.
const HEADER_BYTES: usize = 12;

/// A stream that holds a short write back until the next write or flush.
///
/// yamux writes a header and its body one after the other, which would cost a TLS record, a system call and a
/// packet each. A `BufWriter` would copy each body, and keep a buffer for every idle node.
pub struct JoinedWrites<S> {
    stream: S,
    header: Vec<u8>,
}

impl<S> JoinedWrites<S> {
    /// Wraps a stream, which must support vectored writes for any gain.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            header: Vec::new(),
        }
    }
}

impl<S: AsyncWrite + Unpin> JoinedWrites<S> {
    /// Writes the whole header, and returns how many bytes of `body` went with it.
    fn poll_write_header(&mut self, cx: &mut Context<'_>, body: &[u8]) -> Poll<io::Result<usize>> {
        let mut of_body = 0;
        while !self.header.is_empty() {
            let slices = [IoSlice::new(&self.header), IoSlice::new(body)];
            let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, &slices))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            of_body = written.saturating_sub(self.header.len());
            self.header.drain(..written - of_body);
        }
        Poll::Ready(Ok(of_body))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for JoinedWrites<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.header.is_empty() && bytes.len() <= HEADER_BYTES {
            self.header.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        match ready!(self.poll_write_header(cx, bytes))? {
            0 => Pin::new(&mut self.stream).poll_write(cx, bytes),
            written => Poll::Ready(Ok(written)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_header(cx, &[]))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_header(cx, &[]))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for JoinedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}
