//! A client's TCP socket, below TLS: reports activity for the timeouts, and closes without losing the
//! response.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use skiff_netns_proxy::relay::abort;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
    time::Sleep,
};

use super::Client;

/// How long a closing socket discards the rest of a request.
const LINGER: Duration = Duration::from_secs(2);

pub(crate) struct ClientSocket {
    stream: TcpStream,
    client: Arc<Client>,
    is_blocked: bool,
    /// Whether anything has been written since the last read.
    has_written: bool,
    linger: Option<Pin<Box<Sleep>>>,
}

impl ClientSocket {
    pub fn new(stream: TcpStream, client: Arc<Client>) -> Self {
        Self {
            stream,
            client,
            is_blocked: false,
            has_written: false,
            linger: None,
        }
    }

    /// Writes with sendmsg(2). tokio would call writev(2), which also passes through the kernel's checks for
    /// files.
    fn poll_send(&self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let send = || {
            Ok(sendmsg(
                &self.stream,
                bufs,
                &mut SendAncillaryBuffer::default(),
                SendFlags::NOSIGNAL,
            )?)
        };
        loop {
            ready!(self.stream.poll_write_ready(cx))?;
            match self.stream.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return Poll::Ready(outcome),
            }
        }
    }

    fn note_write<T>(&mut self, outcome: Poll<T>) -> Poll<T> {
        self.has_written |= outcome.is_ready();
        if self.is_blocked != outcome.is_pending() {
            self.is_blocked = outcome.is_pending();
            self.client.activity.lock().blocked_since = self.is_blocked.then(Instant::now);
        }
        outcome
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        if self.client.activity.lock().must_reset {
            abort(&self.stream);
        }
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if let count @ 1.. = buf.filled().len() - before {
            let has_written = std::mem::take(&mut self.has_written);
            let mut activity = self.client.activity.lock();
            if let Err(refusal) = activity.receive(self.client.memory(), count, has_written) {
                buf.set_filled(before);
                return Poll::Ready(Err(io::Error::other(refusal)));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.note_write(outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // rustls always writes vectored, mostly one record, and send(2) is cheaper than sendmsg(2).
        if let [only] = bufs {
            return self.poll_write(cx, only);
        }
        let outcome = self.poll_send(cx, bufs);
        self.note_write(outcome)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Closing a socket with unread data resets it, and the client may lose an early response such as 413
    /// or 431. So the rest of such a request is read and discarded first (RFC 9112, section 9.6).
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.linger.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
            if !this.client.activity.lock().may_be_sending {
                return Poll::Ready(Ok(()));
            }
        }
        let linger = this
            .linger
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER)));
        let mut scratch = [0; 8192];
        while linger.as_mut().poll(cx).is_pending() {
            let mut discarded = ReadBuf::new(&mut scratch);
            let outcome = ready!(Pin::new(&mut this.stream).poll_read(cx, &mut discarded));
            if outcome.is_err() || discarded.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
