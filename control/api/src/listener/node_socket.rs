//! Ends a node's upgraded connection when the node stops acknowledging, as after its router has lost the NAT
//! mapping.
//!
//! Keepalive does not run while data is in flight, and the kernel retransmits for 15 minutes. Other nodes
//! would keep sending their pods' packets into the streams that the connection relays. Watches are not
//! checked, because a large cluster has too many for a timer each.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use skiff_socket::DeadPeerDetector;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use super::MeteredStream;

/// How long a node may leave data unacknowledged. A running agent closes its end sooner, and one on a paused
/// machine redials when it resumes.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(12);

/// A connection from a node.
pub(super) struct NodeSocket {
    tls: Box<TlsStream<MeteredStream>>,
    detector: DeadPeerDetector,
}

impl NodeSocket {
    pub(super) fn new(tls: Box<TlsStream<MeteredStream>>) -> Self {
        let detector = DeadPeerDetector::new(DEAD_PEER_TIMEOUT);
        Self { tls, detector }
    }
}

impl AsyncRead for NodeSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { tls, detector } = self.get_mut();
        let read = Pin::new(&mut *tls).poll_read(cx, buffer);
        if read.is_pending() && tls.get_ref().0.is_upgraded() {
            ready!(detector.poll_gone(cx, &tls.get_ref().0.stream));
            // The shutdown also fails the writes, which may be waiting for room.
            let _ = socket2::SockRef::from(&tls.get_ref().0.stream).shutdown(std::net::Shutdown::Both);
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for NodeSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}
