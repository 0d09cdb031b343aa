//! The state of a client connection, and when it has to end.
//!
//! Requests only note times in [`Activity`]. One timer per connection checks them, and is rarely re-armed.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, Request, Version, header::UPGRADE};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use skiff_socket::budget::{Holder, OverBudget, Permit};
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    Memory, Worker,
    memory::{self, Account, Payer, UnsentData},
    server::Membership,
};
use crate::{Shared, Timeouts, peer::Peer, refusal::Refusal, routing::Session};

/// On a stop, the time that a new connection has left to send its first request, which clients do not retry.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// How often a connection is checked during a drain.
const DRAIN_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Client {
    pub worker: Arc<Worker>,
    pub peer: Peer,
    pub activity: Mutex<Activity>,
    /// The TLS session, set after the handshake.
    pub session: OnceLock<Session>,
    membership: Membership,
    pub holder: Holder,
    /// The connection's key in [`Admission`](super::Admission).
    id: u64,
    /// Closes the connection at once. An eviction cancels the token, and so does the server.
    cut: CancellationToken,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.worker.proxy.admission.unregister(self.id);
        let account = &mut self.activity.get_mut().account;
        account.settle(&self.worker.proxy.memory);
        account.flush_heads(&self.worker.proxy.memory);
        account.free_buffers(&self.worker.proxy.memory);
    }
}

pub(crate) struct Activity {
    open_requests: usize,
    /// The number of requests received on the connection.
    requests: u64,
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
    /// The body length of the last request, if another request line is certain to follow it.
    body_length: Option<u64>,
    /// The number of the latest request whose header names are known to be in title case, counted from 1.
    pub title_case_request: u64,
    /// Whether to close with a reset, so that a broken stream does not look complete.
    pub must_reset: bool,
    /// The descriptors for the connection and one request; `None` after an eviction.
    permit: Option<Permit>,
    /// A permit for each further HTTP/2 stream, which may need a backend connection of its own.
    stream_permits: Vec<Permit>,
    pub(super) account: Account,
}

impl Activity {
    /// Whether closing the connection loses no request that has arrived, and no response.
    fn is_evictable(&self) -> bool {
        self.open_requests == 0 && self.blocked_since.is_none() && self.permit.is_some()
    }

    /// Returns the body length of the request with this number, counted from 1, unless a pipelined one has
    /// followed it.
    pub fn body_length(&self, number: u64) -> Option<u64> {
        if number != self.requests {
            return None;
        }
        self.body_length
    }

    /// Counts bytes read from the socket. `has_written` tells whether the proxy has sent anything since the
    /// previous read.
    pub fn receive(&mut self, memory: &Memory, bytes: usize, has_written: bool) -> Result<(), Refusal> {
        if self.is_http2 {
            // Settling keeps the pings and window updates of a long connection from adding up.
            if has_written {
                self.account.settle(memory);
            }
        } else if self.open_requests == 0 {
            self.header_since.get_or_insert_with(Instant::now);
            self.may_be_sending = true;
        } else {
            // These bytes belong to a request body, which the request's cost includes, or to a stream with a
            // fixed buffer.
            return Ok(());
        }
        self.account.receive(memory, bytes)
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
    is_title_case: bool,
    /// Its entry in [`Activity::stalled_since`].
    stalled_since: Option<Instant>,
    /// The bytes charged for the request until its response begins, or the refusal if they did not fit.
    cost: Result<usize, Refusal>,
    /// The bytes that have been added to `cost` since the request arrived.
    reserved: AtomicUsize,
    /// Whether the connection's buffers have outgrown what its client may keep between requests.
    must_close: bool,
}

impl OpenRequest {
    pub(super) fn new(client: &Arc<Client>, request: &Request<Incoming>) -> Self {
        let mut activity = client.activity.lock();
        activity.open_requests += 1;
        activity.requests += 1;
        activity.header_since = None;
        activity.is_http2 = request.version() == Version::HTTP_2;
        activity.may_be_sending = !activity.is_http2 && !request.body().is_end_stream();
        let is_framed = !activity.is_http2 && !request.headers().contains_key(UPGRADE);
        let length = request.body().size_hint().exact();
        activity.body_length = if is_framed { length } else { None };
        if !activity.is_http2 {
            activity.account.settle(client.memory());
        }
        let cost = memory::cost(request, activity.is_http2);
        Self {
            client: Arc::clone(client),
            is_http2: activity.is_http2,
            is_title_case: activity.title_case_request == activity.requests,
            stalled_since: None,
            cost: activity.account.begin_wait(client.memory(), cost).map(|()| cost),
            reserved: AtomicUsize::new(0),
            must_close: false,
        }
    }

    /// Counts a whole connection that does not speak HTTP as one open request.
    pub(super) fn stream(client: &Arc<Client>) -> Self {
        let mut activity = client.activity.lock();
        activity.open_requests += 1;
        activity.may_be_sending = false;
        activity.account.settle(client.memory());
        Self {
            client: Arc::clone(client),
            is_http2: false,
            is_title_case: false,
            stalled_since: None,
            cost: Ok(0),
            reserved: AtomicUsize::new(0),
            must_close: false,
        }
    }

    /// Fails if the client's share of memory had no room for this request.
    pub fn check_memory(&self) -> Result<(), Refusal> {
        self.cost.map(drop)
    }

    /// Charges `bytes` more for this request, until its response begins.
    pub fn reserve_memory(&self, bytes: usize) -> Result<(), Refusal> {
        self.check_memory()?;
        let account = &mut self.client.activity.lock().account;
        account.begin_wait(self.client.memory(), bytes)?;
        self.reserved.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Charges the memory of `headers` for this request, until its response begins.
    pub fn reserve_headers(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        self.reserve_memory(memory::size(headers))
    }

    /// Exchanges the memory of the request for that of its response's head, which a client can leave unread.
    pub fn begin_response(&mut self, headers: &HeaderMap) -> Result<(), Refusal> {
        let client = &*self.client;
        let head = memory::size(headers);
        let cost = std::mem::replace(&mut self.cost, Ok(0)).unwrap_or(0);
        let account = &mut client.activity.lock().account;
        account.end_wait(client.memory(), cost + std::mem::take(self.reserved.get_mut()));
        self.must_close = !self.is_http2 && !account.keep_buffers(client.memory(), cost.max(head));
        account.queue_head(client.memory(), head)
    }

    /// Notes a short answer to a request that has no route, or no memory.
    pub fn end_unrouted(&mut self) {
        let account = &mut self.client.activity.lock().account;
        let is_kept = |cost| account.keep_buffers(self.client.memory(), cost);
        self.must_close = !self.is_http2 && !self.cost.is_ok_and(is_kept);
    }

    /// Whether the connection has to close after the response, to free its buffers.
    pub fn must_close(&self) -> bool {
        self.must_close
    }

    pub fn is_http2(&self) -> bool {
        self.is_http2
    }

    /// Whether the client is known to have written all header names in title case.
    pub fn is_title_case(&self) -> bool {
        self.is_title_case
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Makes sure that the budget covers a backend connection for this request.
    pub fn reserve_backend(&self) -> Result<(), Refusal> {
        let client = &self.client;
        {
            let activity = client.activity.lock();
            if activity.permit.is_none() {
                return Err(Refusal::Overloaded);
            }
            if activity.open_requests <= 1 + activity.stream_permits.len() {
                return Ok(());
            }
        }
        let admitted = client.proxy().admission.admit(client.holder, 1);
        let permit = admitted.map_err(|OverBudget| Refusal::Overloaded)?;
        client.activity.lock().stream_permits.push(permit);
        Ok(())
    }

    /// Notes that hyper is given response data. hyper asks for more only once the client's window has let
    /// this data through.
    pub fn offer(&mut self, data: &mut Bytes) -> Result<(), Refusal> {
        if !self.is_http2 {
            return Ok(());
        }
        *data = Bytes::from_owner(UnsentData::new(&self.client, std::mem::take(data))?);
        if self.stalled_since.is_none() {
            let now = Instant::now();
            self.stalled_since = Some(now);
            self.client.activity.lock().stalled_since.push(now);
        }
        Ok(())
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
        activity.account.end_wait(
            self.client.memory(),
            self.cost.unwrap_or(0) + *self.reserved.get_mut(),
        );
        // Some permits are kept for the next streams, so that a busy connection rarely takes the budget's
        // lock.
        let kept = 2 * activity.open_requests;
        activity.stream_permits.truncate(kept);
        activity.idle_since = Instant::now();
    }
}

impl Client {
    pub(super) fn new(worker: Arc<Worker>, peer: Peer, membership: Membership, permit: Permit) -> Arc<Self> {
        let now = Instant::now();
        let payer = Payer {
            holder: Holder::outside(peer.ip),
            is_shared: peer.is_trusted || worker.proxy.config.shared_address == Some(peer.ip),
        };
        Arc::new_cyclic(|client| Self {
            id: worker.proxy.admission.register(client.clone()),
            holder: payer.holder,
            cut: membership.signals.cut.child_token(),
            session: OnceLock::new(),
            peer,
            worker,
            membership,
            activity: Mutex::new(Activity {
                open_requests: 0,
                requests: 0,
                is_http2: false,
                idle_since: now,
                header_since: Some(now),
                blocked_since: None,
                stalled_since: Vec::new(),
                may_be_sending: false,
                body_length: None,
                title_case_request: 0,
                must_reset: false,
                permit: Some(permit),
                stream_permits: Vec::new(),
                account: Account::new(payer),
            }),
        })
    }

    pub fn proxy(&self) -> &Shared {
        &self.worker.proxy
    }

    pub fn memory(&self) -> &Memory {
        &self.worker.proxy.memory
    }

    /// Returns for how long the connection has had no request; `None` if it cannot be evicted.
    pub fn idle_time(&self) -> Option<Duration> {
        let activity = self.activity.lock();
        activity.is_evictable().then(|| activity.idle_since.elapsed())
    }

    /// Closes the connection if it is still idle, and returns its permit.
    pub fn evict(&self) -> Option<Permit> {
        let mut activity = self.activity.lock();
        if !activity.is_evictable() {
            return None;
        }
        self.cut.cancel();
        activity.permit.take()
    }

    /// Starts the wait for the first request, after a TLS handshake.
    pub(super) fn begin_session(&self, session: Session) {
        self.session.get_or_init(|| session);
        self.activity.lock().header_since = Some(Instant::now());
    }

    /// Waits until the connection must be closed at once.
    pub async fn closed(&self) {
        self.cut.cancelled().await;
    }

    /// Waits until HTTP has to end on the connection, and returns whether open requests may finish.
    pub(super) async fn ending(self: Arc<Self>) -> bool {
        tokio::select! {
            biased;
            () = self.closed() => false,
            () = self.stopped() => true,
            () = self.drained() => true,
            () = self.timed_out() => self.activity.lock().is_http2,
        }
    }

    async fn stopped(&self) {
        self.membership.signals.stopping.cancelled().await;
        if self.activity.lock().requests == 0 {
            sleep(FIRST_REQUEST_GRACE).await;
        }
    }

    /// Waits until a drain may end the connection. HTTP/1 has no GOAWAY, and closing would race with the
    /// client's next request, so a connection that is in use stays open until a response has carried
    /// `Connection: close`.
    async fn drained(&self) {
        self.worker.proxy.servers.draining.cancelled().await;
        let limit = self.worker.timeouts().drain_idle;
        let started = Instant::now();
        let may_end = || {
            let activity = self.activity.lock();
            let is_idle = activity.open_requests == 0 && activity.header_since.is_none();
            activity.is_http2 || is_idle && activity.idle_since.max(started).elapsed() >= limit
        };
        while !may_end() {
            sleep(DRAIN_INTERVAL.min(limit)).await;
        }
    }

    pub(super) async fn timed_out(&self) {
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
