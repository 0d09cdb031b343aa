//! One HTTP/2 connection, on which no request waits for another.
//!
//! hyper queues a request beyond the server's stream limit until a stream ends, which for a watch takes
//! minutes. This module therefore counts streams. The connection's window covers the windows of all streams,
//! so an unread response stops only itself.

use std::{
    future::poll_fn,
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{
        TrySendError,
        http2::{Builder, SendRequest},
    },
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::Body;
use rustls::ClientConfig;
use tokio::sync::SetOnce;
use tokio_rustls::TlsConnector;

use super::Dialing;

/// The stream limit of all skiff servers. A lower limit in the server's settings takes precedence.
pub(super) const MAX_STREAMS: usize = 250;
/// The stream limit until the server's settings arrive (RFC 9113, section 6.5.2).
const FIRST_STREAMS: usize = 100;
/// The flow-control window of one response, which allows 5 MB/s at a round trip of 50 ms.
pub(super) const STREAM_WINDOW: u32 = 256 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time before a ping, which detects a dead server behind a live load balancer. It is longer than
/// the lease's renewal period, so a healthy node sends no pings.
const PING_AFTER: Duration = Duration::from_secs(12);
/// The wait for a ping's answer. Added to [`PING_AFTER`], it leaves time to renew the lease of 40 s on a new
/// connection.
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// A failed attempt to connect, which all requests that waited for it share.
#[derive(Clone, Debug, thiserror::Error)]
#[error("connect to the API server")]
pub(super) struct ConnectError(#[source] Arc<io::Error>);

type Handshake = SetOnce<Result<SendRequest<Body>, ConnectError>>;
type Answer = Result<Response<Incoming>, TrySendError<Request<Body>>>;

/// Counts as one stream of a connection until it is dropped.
pub(super) type Slot = Arc<()>;

/// A connection that may still be opening. Once dropped, it closes after its last response.
pub(super) struct Connection {
    handshake: Arc<Handshake>,
    slots: Slot,
    max_streams: Arc<AtomicUsize>,
}

impl Connection {
    /// Connects in a task, so that a cancelled request does not fail the others.
    pub(super) fn open(dialing: Dialing, tls: &ClientConfig, server: IpAddr) -> Self {
        let mut tls = tls.clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let connecting = async move {
            let socket = TlsConnector::from(Arc::new(tls)).connect(server.into(), dialing.await?);
            let socket = TokioIo::new(socket.await?);
            settings().handshake(socket).await.map_err(io::Error::other)
        };
        // The future is boxed so that its memory is freed after the handshake, not when the task ends.
        let connecting = Box::pin(tokio::time::timeout(CONNECT_TIMEOUT, connecting));
        let handshake = Arc::new(Handshake::new());
        let max_streams = Arc::new(AtomicUsize::new(FIRST_STREAMS));
        let this = Self {
            handshake: Arc::clone(&handshake),
            slots: Slot::default(),
            max_streams: Arc::clone(&max_streams),
        };
        tokio::spawn(async move {
            let (sender, mut connection) = match connecting.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(connected) => connected,
                Err(error) => {
                    let _ = handshake.set(Err(ConnectError(error.into())));
                    return;
                }
            };
            let _ = handshake.set(Ok(sender));
            drop(handshake);
            // Each request wakes the connection, which keeps the limit current. The connection's error also
            // reaches the requests.
            let _ = poll_fn(|cx| {
                let limit = connection.current_max_send_streams().min(MAX_STREAMS);
                max_streams.store(limit, Ordering::Relaxed);
                connection.poll_unpin(cx)
            })
            .await;
        });
        this
    }

    pub(super) fn is_closed(&self) -> bool {
        let outcome = self.handshake.get();
        outcome.is_some_and(|sender| sender.as_ref().map_or(true, SendRequest::is_closed))
    }

    pub(super) fn is_full(&self) -> bool {
        self.streams() >= self.max_streams.load(Ordering::Relaxed)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.streams() == 0
    }

    fn streams(&self) -> usize {
        Arc::strong_count(&self.slots) - 1
    }

    pub(super) fn reserve(&self) -> Stream {
        Stream(Arc::clone(&self.handshake), Arc::clone(&self.slots))
    }
}

/// A reserved stream.
pub(super) struct Stream(Arc<Handshake>, Slot);

impl Stream {
    /// Waits for the connection and the head of the response. The caller keeps the slot for as long as the
    /// body.
    pub(super) async fn send(self, request: Request<Body>) -> Result<(Slot, Answer), ConnectError> {
        let Self(handshake, slot) = self;
        let answer = handshake.wait().await.clone()?.try_send_request(request);
        // A request that is queued just as the connection ends comes back only when the last sender is gone.
        drop(handshake);
        Ok((slot, answer.await))
    }
}

fn settings() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_max_send_streams(FIRST_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS as u32)
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true);
    builder
}
