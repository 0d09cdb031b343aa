//! A client's TCP socket, below TLS, which counts what it reads while the connection is anonymous.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    task::JoinHandle,
};

use crate::connection::anonymous::Meter;

/// The bytes after which an anonymous connection lets other tasks run. HTTP/2 would otherwise parse hundreds of requests before the first
/// of them is charged or refused.
const TURN_BYTES: usize = 16 << 10;

pub(super) struct Metered {
    pub(super) stream: TcpStream,
    meter: Arc<Meter>,
    /// The bytes that have been read in this turn.
    turn: usize,
    /// An empty task, after which the next turn begins. One `Pending` would not end a turn, because HTTP/2 reads again after each request.
    pause: Option<JoinHandle<()>>,
}

impl Metered {
    pub(super) fn new(stream: TcpStream, meter: Arc<Meter>) -> Self {
        Self {
            stream,
            meter,
            turn: 0,
            pause: None,
        }
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            stream,
            meter,
            turn,
            pause,
        } = self.get_mut();
        if !meter.is_anonymous() {
            return Pin::new(stream).poll_read(cx, buffer);
        }
        if *turn >= TURN_BYTES {
            let _ = ready!(Pin::new(pause.get_or_insert_with(|| tokio::spawn(async {}))).poll(cx));
            (*turn, *pause) = (0, None);
        }
        let before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(cx, buffer))?;
        let count = buffer.filled().len() - before;
        *turn += count;
        meter.receive(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
