//! A client connection, from the TLS handshake to its close by the client, a timeout, an eviction or a drain.
//!
//! Requests only note times in [`Activity`]. One timer per connection checks them, and is rarely re-armed.

use std::{
    convert::Infallible,
    error::Error,
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use http::{Request, Version};
use http_body::Body as _;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use parking_lot::Mutex;
use skiff_netns_proxy::budget::{Holder, OverBudget, Permit};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Notify,
    time::{sleep, sleep_until, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::debug;

use crate::{
    Timeouts, config::MAX_HEADER_BYTES, forward, headers::Peer, server::Worker, socket::ClientSocket,
};

/// On a drain, the time that a new connection has left to send its first request, which clients do not retry.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// The time that an idle HTTP/2 client has to acknowledge GOAWAY.
const GOAWAY_GRACE: Duration = Duration::from_secs(1);

const STREAM_WINDOW: u32 = 512 * 1024;
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;

/// Concurrent requests on one HTTP/2 connection. A client may cancel them all at once, as gRPC does when a shared deadline expires.
const MAX_STREAMS: u32 = 200;

type BoxError = Box<dyn Error + Send + Sync>;

pub(crate) struct Client {
    pub worker: Arc<Worker>,
    pub peer: Peer,
    pub activity: Mutex<Activity>,
    /// Counts the connection on its worker, also after an upgrade.
    _tracked: TaskTrackerToken,
    pub holder: Holder,
    /// Its key in [`Admission`](crate::admission::Admission).
    id: u64,
    evicted: Notify,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.worker.proxy.admission.unregister(self.id);
    }
}

pub(crate) struct Activity {
    open_requests: usize,
    has_served: bool,
    is_http2: bool,
    idle_since: Instant,
    /// Set while the headers of an HTTP/1 request, or of any first request, are awaited.
    header_since: Option<Instant>,
    /// Set while the socket accepts no more data.
    pub blocked_since: Option<Instant>,
    /// For each HTTP/2 response that waits for the client's flow-control window, since when. Oldest first.
    stalled_since: Vec<Instant>,
    /// Whether the client may still be sending an HTTP/1 request.
    pub may_be_sending: bool,
    /// Covers the connection and one request; `None` after an eviction.
    permit: Option<Permit>,
    /// One for each further HTTP/2 stream, which may need a backend connection of its own.
    stream_permits: Vec<Permit>,
}

impl Activity {
    /// Whether closing the connection loses no request that has arrived, and no response.
    fn is_evictable(&self) -> bool {
        self.open_requests == 0 && self.blocked_since.is_none() && self.permit.is_some()
    }

    pub fn received_bytes(&mut self) {
        if self.open_requests == 0 && !self.is_http2 {
            self.header_since.get_or_insert_with(Instant::now);
            self.may_be_sending = true;
        }
    }

    /// Returns when the connection times out unless something happens.
    fn deadline(&self, timeouts: &Timeouts) -> Option<Instant> {
        let waiting = match self.header_since {
            Some(since) => Some(since + timeouts.request_header),
            None => (self.open_requests == 0).then(|| self.idle_since + timeouts.idle),
        };
        let blocked = self.blocked_since.iter().chain(self.stalled_since.first());
        let blocked = blocked.map(|since| *since + timeouts.idle);
        waiting.into_iter().chain(blocked).min()
    }
}

/// Keeps a connection from counting as idle.
pub(crate) struct OpenRequest {
    client: Arc<Client>,
    is_http2: bool,
    /// Its entry in [`Activity::stalled_since`].
    stalled_since: Option<Instant>,
}

impl OpenRequest {
    fn new(client: &Arc<Client>, request: &Request<Incoming>) -> Self {
        let mut activity = client.activity.lock();
        activity.open_requests += 1;
        activity.has_served = true;
        activity.header_since = None;
        activity.is_http2 = request.version() == Version::HTTP_2;
        activity.may_be_sending = !activity.is_http2 && !request.body().is_end_stream();
        Self {
            client: Arc::clone(client),
            is_http2: activity.is_http2,
            stalled_since: None,
        }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Makes sure that the budget covers a backend connection for this request.
    pub fn reserve_backend(&self) -> Result<(), OverBudget> {
        let Client {
            activity,
            worker,
            holder,
            ..
        } = &*self.client;
        {
            let activity = activity.lock();
            activity.permit.as_ref().ok_or(OverBudget)?;
            if activity.open_requests <= 1 + activity.stream_permits.len() {
                return Ok(());
            }
        }
        let permit = worker.proxy.admission.admit(*holder, 1)?;
        activity.lock().stream_permits.push(permit);
        Ok(())
    }

    /// Notes that hyper has been given response data. It asks for more only once the client's window has let that through.
    pub fn offered_data(&mut self) {
        if self.is_http2 && self.stalled_since.is_none() {
            let now = Instant::now();
            self.stalled_since = Some(now);
            self.client.activity.lock().stalled_since.push(now);
        }
    }

    /// Notes that the response no longer waits for the client.
    pub fn resumed(&mut self) {
        if let Some(since) = self.stalled_since.take() {
            let stalled = &mut self.client.activity.lock().stalled_since;
            if let Ok(index) = stalled.binary_search(&since) {
                stalled.remove(index);
            }
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.resumed();
        let mut activity = self.client.activity.lock();
        activity.open_requests -= 1;
        // Some are kept for the next streams, so that a busy connection rarely takes the budget's lock.
        let kept = 2 * activity.open_requests;
        activity.stream_permits.truncate(kept);
        activity.idle_since = Instant::now();
    }
}

/// Returns the HTTP settings for client connections.
pub(crate) fn http_builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    // Copying a small response into one buffer is cheaper than a vectored write.
    builder
        .http1()
        .writev(false)
        .header_read_timeout(None)
        .max_buf_size(MAX_HEADER_BYTES);
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(MAX_HEADER_BYTES as u32);
    builder
}

/// Serves an accepted connection on the current thread, which must be `worker`'s.
pub(crate) async fn serve(
    worker: Arc<Worker>,
    stream: TcpStream,
    remote: SocketAddr,
    tls: Option<TlsAcceptor>,
    tracked: TaskTrackerToken,
    permit: Permit,
) {
    let serving = async {
        let (trusted, now) = (&worker.proxy.config.trusted_proxies, Instant::now());
        let peer = Peer::new(remote, stream.local_addr()?, tls.is_some(), trusted);
        let client = Arc::new_cyclic(|client| Client {
            id: worker.proxy.admission.register(client.clone()),
            holder: Holder::outside(remote.ip()),
            evicted: Notify::new(),
            peer,
            worker,
            activity: Mutex::new(Activity {
                open_requests: 0,
                has_served: false,
                is_http2: false,
                idle_since: now,
                header_since: Some(now),
                blocked_since: None,
                stalled_since: Vec::new(),
                may_be_sending: false,
                permit: Some(permit),
                stream_permits: Vec::new(),
            }),
            _tracked: tracked,
        });
        let socket = ClientSocket::new(stream, Arc::clone(&client));
        let speak = pin!(async {
            match tls {
                // Boxed so that plain connections do not carry the TLS state.
                Some(acceptor) => Box::pin(client.serve_tls(&acceptor, socket)).await,
                None => client.serve_http(socket).await,
            }
        });
        tokio::select! {
            biased;
            () = client.evicted.notified() => Ok(()),
            outcome = speak => outcome,
        }
    };
    if let Err(error) = serving.await {
        debug!(%remote, ?error, "client connection failed");
    }
}

impl Client {
    /// Returns for how long the connection has had no request; `None` if it cannot be evicted.
    pub fn idle_time(&self) -> Option<Duration> {
        let activity = self.activity.lock();
        activity.is_evictable().then(|| activity.idle_since.elapsed())
    }

    /// Has the connection closed if it is still idle, and returns its permit.
    pub fn evict(&self) -> Option<Permit> {
        let mut activity = self.activity.lock();
        if !activity.is_evictable() {
            return None;
        }
        self.evicted.notify_one();
        activity.permit.take()
    }

    async fn serve_tls(
        self: &Arc<Self>,
        acceptor: &TlsAcceptor,
        socket: ClientSocket,
    ) -> Result<(), BoxError> {
        let stream = timeout(self.worker.timeouts().tls_handshake, acceptor.accept(socket)).await??;
        self.activity.lock().header_since = Some(Instant::now());
        self.serve_http(stream).await
    }

    async fn serve_http<T>(self: &Arc<Self>, stream: T) -> Result<(), BoxError>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let client = Arc::clone(self);
        let service = service_fn(move |request| {
            let open = OpenRequest::new(&client, &request);
            async move { Ok::<_, Infallible>(forward::handle(open, request).await) }
        });
        let builder = &self.worker.http;
        let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        tokio::select! {
            biased;
            outcome = &mut connection => return outcome,
            () = self.drain_requested() => {}
            () = self.timed_out() => if !self.activity.lock().is_http2 {
                return Ok(());
            },
        }
        connection.as_mut().graceful_shutdown();
        let expired = async {
            sleep(GOAWAY_GRACE).await;
            self.timed_out().await;
        };
        tokio::select! {
            biased;
            outcome = connection => outcome,
            () = expired => Ok(()),
        }
    }

    async fn drain_requested(&self) {
        self.worker.draining.cancelled().await;
        if !self.activity.lock().has_served {
            sleep(FIRST_REQUEST_GRACE).await;
        }
    }

    async fn timed_out(&self) {
        let timeouts = self.worker.timeouts();
        loop {
            let now = Instant::now();
            // No deadline that is set later can come before this.
            let recheck = now + timeouts.request_header.min(timeouts.idle);
            let deadline = self.activity.lock().deadline(timeouts).unwrap_or(recheck);
            if deadline <= now {
                return;
            }
            sleep_until(deadline.min(recheck).into()).await;
        }
    }
}
