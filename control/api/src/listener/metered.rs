//! A client's TCP socket, below TLS, which counts what it reads while the connection is anonymous.
//!
//! An anonymous connection reads in short turns. HTTP/2 parses all that it can read, and compressed headers
//! grow a hundredfold, before the task of any request can charge or refuse it. Turns bound that memory,
//! however many connections have input.
//!
//! An upgraded connection reads ahead. Others do not, because a request that waits for its seats leaves its
//! body unread, and no budget would count those bytes.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

use skiff_socket::ReadAhead;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::{Semaphore, oneshot},
};

use crate::{connection::anonymous::Meter, filters::Peer, tunnels::spawn_for_stream};

/// The most bytes of one turn.
const TURN_BYTES: usize = 16 << 10;
/// The turns that may run at once. A turn ends after one round of its thread's tasks, so a client cannot
/// prolong it.
static TURNS: Semaphore = Semaphore::const_new(8);

pub(super) struct MeteredStream {
    pub(super) stream: TcpStream,
    /// The client, from the end of the handshake.
    pub(super) peer: Option<Arc<Peer>>,
    ahead: ReadAhead,
    meter: Arc<Meter>,
    /// The bytes that are left of the current turn.
    left: usize,
    /// Resolves when the next turn begins.
    next_turn: Option<oneshot::Receiver<()>>,
}

impl MeteredStream {
    pub(super) fn new(stream: TcpStream, meter: Arc<Meter>) -> Self {
        Self {
            stream,
            peer: None,
            ahead: ReadAhead::default(),
            meter,
            left: 0,
            next_turn: None,
        }
    }

    /// Whether the connection has switched protocols.
    pub(super) fn is_upgraded(&self) -> bool {
        let peer = self.peer.as_ref();
        peer.is_some_and(|peer| peer.is_upgraded.load(Ordering::Relaxed))
    }
}

/// Queues for a turn. A separate task holds it, because a connection may stop reading at any time.
fn queue_for_turn() -> oneshot::Receiver<()> {
    let (begin, begun) = oneshot::channel();
    spawn_for_stream(async move {
        let _turn = TURNS.acquire().await;
        if begin.send(()).is_ok() {
            tokio::task::yield_now().await;
        }
    });
    begun
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.meter.is_anonymous() {
            if this.is_upgraded() {
                return this.ahead.poll_read(&mut this.stream, cx, buffer);
            }
            return Pin::new(&mut this.stream).poll_read(cx, buffer);
        }
        if this.left == 0 {
            ready!(this.stream.poll_read_ready(cx))?;
            // The sender is dropped unused only when its runtime ends.
            let _ = ready!(Pin::new(this.next_turn.get_or_insert_with(queue_for_turn)).poll(cx));
            this.left = TURN_BYTES;
            this.next_turn = None;
        }
        // A read that finds no input ends the turn.
        let left = std::mem::take(&mut this.left);
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        let count = buffer.filled().len() - before;
        this.left = left.saturating_sub(count);
        this.meter.receive(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredStream {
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
