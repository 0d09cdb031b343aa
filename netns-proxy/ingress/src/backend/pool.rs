//! One thread's keep-alive connections to backends.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use http::{HeaderMap, HeaderName, Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use skiff_socket::budget::{self, Budget, Holder, Permit};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Notify,
};
use tokio_util::either::Either;

use super::{Group, RequestBody, spelling::Http1Sender};
use crate::{Reach, headers};

/// The limit on header fields in an HTTP/1 response. Applications set hundreds of cookies or links.
const MAX_RESPONSE_FIELDS: usize = 1000;

/// Idle HTTP/1.1 connections kept per backend.
const MAX_IDLE: usize = 512;

/// Streams per HTTP/2 connection: the lowest limit that RFC 9113 recommends to servers.
const MAX_STREAMS: usize = 100;

/// The connection's window is the sum of its streams' windows, so that slow clients cannot stall the others.
const STREAM_WINDOW: u32 = 256 * 1024;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

static KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// How long before its announced end a connection is given up, so that no request crosses its close.
const KEEP_ALIVE_MARGIN: Duration = Duration::from_secs(1);

/// Returns until when a connection may be reused, if the response that has just arrived on it has
/// `Keep-Alive: timeout=SECONDS`. The time counts from now, because a backend may have sent the whole body
/// long before a slow client takes it.
pub(super) fn announced_expiry(response: &HeaderMap) -> Option<Instant> {
    let seconds: u32 = headers::tokens(response, &KEEP_ALIVE).find_map(|parameter| {
        let (name, value) = str::from_utf8(parameter).ok()?.split_once('=')?;
        if !name.trim_end().eq_ignore_ascii_case("timeout") {
            return None;
        }
        value.trim_start().trim_matches('"').parse().ok()
    })?;
    let timeout = Duration::from_secs(seconds.into());
    Instant::now().checked_add(timeout - KEEP_ALIVE_MARGIN.min(timeout / 2))
}

/// The right to send one request on a backend connection.
pub(crate) enum Sender {
    Http1(Http1Sender),
    /// The pool holds one reference, and each open stream another.
    Http2(Arc<http2::SendRequest<RequestBody>>),
}

pub(crate) type Outcome = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>;

impl Sender {
    /// Sends `request`. An error returns it if none of it was written.
    #[expect(
        clippy::result_large_err,
        reason = "the error returns the request, for a retry"
    )]
    pub fn send(&mut self, request: Request<RequestBody>) -> impl Future<Output = Outcome> {
        match self {
            Self::Http1(sender) => Either::Left(sender.send(request)),
            Self::Http2(shared) => {
                let mut sender = http2::SendRequest::clone(shared);
                Either::Right(Box::pin(async move { sender.try_send_request(request).await }))
            }
        }
    }
}

/// The connections to one backend of one group.
struct Connections {
    group: Arc<Group>,
    /// With the time from which they must not be used; the newest is last.
    idle: Vec<(Http1Sender, Instant)>,
    /// With the time of last use.
    multiplexed: Vec<(Arc<http2::SendRequest<RequestBody>>, Instant)>,
    /// At least one permit for each pooled connection. Permits stay until the next sweep, so that reuse does
    /// not take the budget's lock.
    permits: Vec<Permit>,
}

impl Connections {
    /// Returns whether the budget covers one more pooled connection.
    fn reserve(&mut self, budget: &'static Budget) -> bool {
        let needed = self.idle.len() + self.multiplexed.len() + 1;
        if self.permits.len() < needed {
            self.permits
                .extend(budget.take(budget::Pool::Cache, Holder::Process, 1).ok());
        }
        self.permits.len() >= needed
    }

    fn take_stream(&mut self, now: Instant) -> Option<Sender> {
        let mut all = self.multiplexed.iter_mut();
        let (sender, used) =
            all.find(|(sender, _)| sender.is_ready() && Arc::strong_count(sender) <= MAX_STREAMS)?;
        *used = now;
        Some(Sender::Http2(Arc::clone(sender)))
    }
}

/// The pool key. Connections with the same key are interchangeable.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The group's address in memory, which its [`Connections`] keep unique.
    pub group: usize,
    pub epoch: u32,
    pub backend: SocketAddr,
    pub reach: Reach,
    /// See [`Connector::generation`](crate::Connector::generation).
    pub generation: u32,
    /// The id of the TLS settings, so that no route uses a connection that another route's settings verified.
    pub tls: Option<u64>,
    /// The limit on the heads of responses, which is fixed when a connection opens.
    pub max_head_bytes: usize,
}

/// Only one thread uses a pool, so its lock is never contended.
pub(crate) struct Pool {
    budget: &'static Budget,
    max_idle: Duration,
    backends: Mutex<HashMap<Key, Connections, foldhash::fast::RandomState>>,
    filled: Notify,
}

impl Pool {
    pub fn new(budget: &'static Budget, max_idle: Duration) -> Self {
        Self {
            budget,
            max_idle,
            backends: Mutex::default(),
            filled: Notify::new(),
        }
    }

    /// Takes an open connection, the most recently used for HTTP/1.1.
    pub(super) fn take(&self, key: Key, http2: bool, now: Instant) -> Option<Sender> {
        let mut backends = self.backends.lock();
        let connections = backends.get_mut(&key)?;
        if http2 {
            return connections.take_stream(now);
        }
        let mut newest_first = std::iter::from_fn(|| connections.idle.pop());
        let (sender, _) = newest_first.find(|(sender, expiry)| now < *expiry && sender.is_ready())?;
        Some(Sender::Http1(sender))
    }

    /// Keeps an HTTP/1.1 connection if its exchange is complete and the backend left it open. `announced`
    /// is the [`announced_expiry`] of its last response.
    pub(super) fn release(&self, group: &Arc<Group>, key: Key, sender: Sender, announced: Option<Instant>) {
        if let Sender::Http1(sender) = sender
            && sender.is_ready()
        {
            let latest = Instant::now() + self.max_idle;
            let expiry = announced.map_or(latest, |announced| announced.min(latest));
            self.with_entry(group, key, |connections| {
                if connections.idle.len() < MAX_IDLE && connections.reserve(self.budget) {
                    connections.idle.push((sender, expiry));
                }
            });
        }
    }

    /// Starts HTTP on a new connection, which a task on this thread then drives.
    pub(super) async fn adopt<T>(
        &self,
        group: &Arc<Group>,
        key: Key,
        stream: T,
        http2: bool,
    ) -> hyper::Result<Sender>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let sender = handshake(stream, http2, key.max_head_bytes).await?;
        let Sender::Http2(new) = &sender else {
            return Ok(sender);
        };
        // Concurrent first requests each connect. All but one of their connections are closed here.
        let now = Instant::now();
        let existing = self.with_entry(group, key, |connections| {
            let existing = connections.take_stream(now);
            if existing.is_none() && connections.reserve(self.budget) {
                connections.multiplexed.push((Arc::clone(new), now));
            }
            existing
        });
        Ok(existing.unwrap_or(sender))
    }

    /// Forgets the connections to a backend after one turned out to be stale. Open streams continue.
    pub(super) fn evict(&self, key: Key) {
        self.backends.lock().remove(&key);
    }

    fn with_entry<T>(&self, group: &Arc<Group>, key: Key, work: impl FnOnce(&mut Connections) -> T) -> T {
        let mut backends = self.backends.lock();
        work(backends.entry(key).or_insert_with(|| {
            self.filled.notify_one();
            Connections {
                group: Arc::clone(group),
                idle: Vec::new(),
                multiplexed: Vec::new(),
                permits: Vec::new(),
            }
        }))
    }

    /// Closes unused connections that are old or whose backend is leaving. Has no timer while the pool is
    /// empty.
    pub async fn sweep(&self) -> ! {
        loop {
            if self.backends.lock().is_empty() {
                self.filled.notified().await;
            }
            tokio::time::sleep(SWEEP_INTERVAL.min(self.max_idle)).await;
            let now = Instant::now();
            self.backends.lock().retain(|key, connections| {
                let Connections {
                    group,
                    idle,
                    multiplexed,
                    permits,
                } = connections;
                idle.retain(|(sender, expiry)| sender.is_ready() && now < *expiry);
                multiplexed.retain(|(sender, used)| {
                    sender.is_ready() && (Arc::strong_count(sender) > 1 || now - *used < self.max_idle)
                });
                permits.truncate(idle.len() + multiplexed.len());
                group.epoch() == key.epoch
                    && group.is_ready(key.backend)
                    && !(idle.is_empty() && multiplexed.is_empty())
            });
        }
    }
}

/// Connection errors need no handling here: hyper reports them to the requests that they affect.
pub(super) async fn handshake<T>(stream: T, http2: bool, max_head_bytes: usize) -> hyper::Result<Sender>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    if http2 {
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS as u32)
            .max_header_list_size(max_head_bytes as u32)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(connection);
        Ok(Sender::Http2(Arc::new(sender)))
    } else {
        let mut builder = http1::Builder::new();
        // The size of the buffer alone is no exact limit, because one read may fill all of its capacity.
        builder
            .max_headers(MAX_RESPONSE_FIELDS)
            .max_header_size(max_head_bytes)
            .max_buf_size(max_head_bytes);
        Ok(Sender::Http1(Http1Sender::handshake(&mut builder, stream).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_expires_shortly_before_the_announced_timeout() {
        for (value, millis) in [
            ("timeout=5", Some(4000)),
            ("max=100, Timeout = \"3\"", Some(2000)),
            ("timeout=1", Some(500)),
            ("timeout=0", Some(0)),
            ("max=5", None),
            ("timeout=-1", None),
            ("timeout=99999999999999999999", None),
        ] {
            let response = HeaderMap::from_iter([(KEEP_ALIVE.clone(), value.parse().unwrap())]);
            let before = Instant::now();
            let expiry = announced_expiry(&response);
            let start = expiry
                .zip(millis)
                .map(|(expiry, millis)| expiry - Duration::from_millis(millis));
            assert_eq!(expiry.is_some(), millis.is_some(), "{value}");
            assert!(
                start.is_none_or(|start| (before..=Instant::now()).contains(&start)),
                "{value}"
            );
        }
    }
}
