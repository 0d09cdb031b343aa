//! A socket that reads ahead.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_util::io::poll_read_buf;

use super::dead_peer::DeadPeerDetector;

/// The size of one read from the socket: 64 KiB of payload, and room for the headers of TLS and the protocols
/// inside it.
const AHEAD_BYTES: usize = 66 * 1024;

/// A read buffer for TLS, which reads 4 KiB at a time and so would need five system calls per record. It is
/// allocated only while data flows.
#[derive(Debug, Default)]
pub struct ReadAhead(BytesMut);

impl ReadAhead {
    /// Reads from `socket` through this buffer. All later reads of the socket must do the same.
    pub fn poll_read(
        &mut self,
        socket: &mut TcpStream,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ahead = &mut self.0;
        if ahead.is_empty() {
            ahead.reserve(AHEAD_BYTES);
            let read = poll_read_buf(Pin::new(socket), cx, ahead);
            if ahead.is_empty() {
                *ahead = BytesMut::new();
            }
            ready!(read)?;
        }
        let length = ahead.len().min(buffer.remaining());
        buffer.put_slice(&ahead[..length]);
        ahead.advance(length);
        Poll::Ready(Ok(()))
    }
}

/// A socket for TLS, which reads through a [`ReadAhead`] and detects a dead peer.
#[derive(Debug)]
pub struct BufferedSocket {
    socket: TcpStream,
    ahead: ReadAhead,
    detector: DeadPeerDetector,
}

impl BufferedSocket {
    /// Wraps `socket`. A pending read fails with `TimedOut` when `detector` finds the peer dead.
    pub(super) fn new(socket: TcpStream, detector: DeadPeerDetector) -> Self {
        Self {
            socket,
            ahead: ReadAhead::default(),
            detector,
        }
    }
}

impl AsyncRead for BufferedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let read = this.ahead.poll_read(&mut this.socket, cx, buffer);
        if read.is_pending() {
            ready!(this.detector.poll_gone(cx, &this.socket));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for BufferedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::{super::testing::pair, *};

    #[tokio::test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn bytes_come_in_order_whatever_is_asked_for_and_an_idle_socket_holds_no_buffer() {
        let data: Vec<u8> = (0..300_000_u32).map(|index| (index % 251) as u8).collect();
        let (near, mut far) = pair().await;
        let mut near = BufferedSocket::new(near, DeadPeerDetector::new(std::time::Duration::from_secs(20)));
        let sent = data.clone();
        let sender = tokio::spawn(async move {
            far.write_all(&sent).await.unwrap();
            far
        });
        let mut seen = Vec::new();
        for size in (1..5000).cycle() {
            let mut part = vec![0; size.min(data.len() - seen.len())];
            near.read_exact(&mut part).await.unwrap();
            seen.extend(part);
            if seen.len() == data.len() {
                break;
            }
        }
        assert!(seen == data);
        let far = sender.await.unwrap();
        let mut byte = [0];
        tokio::select! {
            biased;
            read = near.read(&mut byte) => panic!("{read:?} of nothing"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(near.ahead.0.capacity(), 0);
        drop(far);
        assert_eq!(near.read(&mut byte).await.unwrap(), 0);
    }
}
