//! TLS 1.3 between agents, with records that are encrypted and decrypted in place.
//!
//! rustls performs the handshake and derives every key, through its interface for kernel TLS. Its own record layer would allocate for
//! each record, and copy received bytes several times. The bytes on the wire are the same, so a peer may use either.
//!
//! After the handshake, a peer may send data, key updates and alerts. No release sends a session ticket or splits a key update over
//! records, so those are errors. An error ends both directions for good, without an alert.

mod handshake;
mod inbox;
mod key;
mod outbox;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use rustls::{ContentType, Error, ExtractedSecrets, pki_types::CertificateDer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::{
    handshake::Negotiated,
    inbox::Inbox,
    key::{KeySchedule, TrafficKey},
    outbox::Outbox,
};

/// The two forms of the message KeyUpdate: its type, its length, and whether the peer must update too (RFC 8446, section 4.6.3).
const KEY_UPDATE: &[u8] = &[24, 0, 0, 1, 0];
const KEY_UPDATE_REQUEST: &[u8] = &[24, 0, 0, 1, 1];
/// The alert that ends one direction (RFC 8446, section 6.1).
const CLOSE_NOTIFY: &[u8] = &[1, 0];

/// A connection whose handshake is complete. A read reports end of file only after the peer's `close_notify`, so truncation is an error.
pub(super) struct TlsConnection<S> {
    socket: S,
    negotiated: Negotiated,
    schedule: KeySchedule,
    inbox: Inbox,
    outbox: Outbox,
    /// The first TLS error, which every later call returns.
    failure: Option<Error>,
}

fn invalid(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl<S> TlsConnection<S> {
    fn new(
        socket: S,
        negotiated: Negotiated,
        secrets: ExtractedSecrets,
        schedule: KeySchedule,
    ) -> Result<Self, Error> {
        Ok(Self {
            socket,
            negotiated,
            schedule,
            inbox: Inbox::new(TrafficKey::new(secrets.rx)?),
            outbox: Outbox::new(TrafficKey::new(secrets.tx)?),
            failure: None,
        })
    }

    /// Returns the protocol that ALPN chose.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.negotiated.protocol.as_deref()
    }

    /// Returns the verified certificate of the peer.
    pub fn peer_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.negotiated.certificate.as_ref()
    }

    /// Runs a step that uses the keys, unless an earlier one has failed.
    fn unless_failed<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, Error>) -> io::Result<T> {
        if let Some(error) = &self.failure {
            return Err(invalid(error.clone()));
        }
        step(self).map_err(|error| {
            self.failure = Some(error.clone());
            invalid(error)
        })
    }

    fn queue_data(&mut self, slices: &[IoSlice<'_>]) -> Result<usize, Error> {
        if std::mem::take(&mut self.inbox.wants_key_update) || self.outbox.is_key_spent() {
            self.outbox.update_key(&mut self.schedule)?;
        }
        self.outbox.queue(ContentType::ApplicationData, slices)
    }
}

impl<S> fmt::Debug for TlsConnection<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.negotiated.fmt(formatter)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TlsConnection<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        loop {
            let delivered = this.unless_failed(|this| this.inbox.deliver(&mut this.schedule, buffer));
            // The data before a bad record is authentic. The next read returns the error.
            if buffer.filled().len() > before {
                return Poll::Ready(Ok(()));
            }
            delivered?;
            if this.inbox.has_ended || buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            ready!(this.inbox.poll_receive(cx, Pin::new(&mut this.socket)))?;
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TlsConnection<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.outbox.has_ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(this.outbox.poll_send(cx, Pin::new(&mut this.socket)))?;
        let taken = this.unless_failed(|this| this.queue_data(slices))?;
        // Records that the socket has no room for wait for the next write or flush.
        let _ = this.outbox.poll_send(cx, Pin::new(&mut this.socket))?;
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.outbox.poll_send(cx, Pin::new(&mut this.socket)))?;
        Pin::new(&mut this.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.outbox.has_ended {
            ready!(self.as_mut().poll_flush(cx))?;
            self.unless_failed(|this| this.outbox.end())?;
        }
        ready!(self.as_mut().poll_flush(cx))?;
        Poll::Ready(match ready!(Pin::new(&mut self.socket).poll_shutdown(cx)) {
            // The peer has closed the connection first.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            outcome => outcome,
        })
    }
}
