//! Sends one request to a backend group: balancing, timeouts, and the retries that are always safe.
//!
//! | failure | retried |
//! | --- | --- |
//! | a connect fails or times out | any request, on each other backend, within `CONNECT_BUDGET` |
//! | a connection closes before the request is written | any request, up to `MAX_RESENDS` times |
//! | a connection closes before the response headers | idempotent methods without a body, as often |
//!
//! A body is never sent twice. A backend that fails a new connection is ejected as in the Service proxy, and
//! terminating backends are the last resort.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::{Pin, pin},
    sync::Arc,
    time::{Duration, Instant},
};

use http::{
    Request, Response, Uri, Version,
    header::{HOST, TRANSFER_ENCODING},
    request::Parts,
    uri::Scheme,
};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use skiff_netns_proxy::{
    Lease,
    accept::is_local_failure,
    remote::{Connection, RemoteStream},
};
use tokio::{
    net::TcpStream,
    time::{timeout, timeout_at},
};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tracing::debug;

use super::{
    Caller, Group, Pool, RequestBody,
    body::{Progress, Stage},
    pool::{Key, Outcome, Sender, announced_expiry, handshake},
};
use crate::{BackendTls, Connector, Fault, keepalive, refusal::Refusal, stats::RouteStats};

/// Retries after a connection was open. The request itself may be what crashes backends.
const MAX_RESENDS: u32 = 3;
/// The number of backends that a hash proposes. If none of them is usable, the balancer chooses.
const MAX_HASHED: usize = 8;

/// No further backend is dialled after this many connect timeouts' worth of time.
const CONNECT_BUDGET: u32 = 3;

type PlainStream = Either<TcpStream, Box<dyn RemoteStream>>;

/// A connection to a backend.
pub(crate) type Stream = Either<PlainStream, Box<TlsStream<PlainStream>>>;

/// The timeouts for each [`Stage`] of a request before the response headers. `None` is no timeout.
#[derive(Clone, Copy, Default)]
pub(crate) struct StageTimeouts {
    /// The longest wait for the client to send more of the body.
    pub client: Option<Duration>,
    /// The longest wait for the backend to take more of the body.
    pub send: Option<Duration>,
    /// The longest wait for the response headers after the body is complete.
    pub read: Option<Duration>,
}

/// Where and how to send a request.
pub(crate) struct Call<'a> {
    pub pool: &'a Pool,
    pub connector: &'a dyn Connector,
    pub group: &'a Arc<Group>,
    pub tls: Option<&'a BackendTls>,
    pub http2: bool,
    /// Whether failures leave the backend in rotation. Set if a client can cause them, as by forcing HTTP/2
    /// with a gRPC content type.
    pub spares_backend: bool,
    pub connect_timeout: Duration,
    pub timeouts: StageTimeouts,
    /// The timeout of one [`Self::send`]. It restarts after a hold.
    pub limit: Option<Duration>,
    /// The limit on the head of the response.
    pub max_head_bytes: usize,
    /// The endpoint to try first.
    pub preferred: Option<SocketAddr>,
    /// The hash that orders the backends for this request.
    pub hash: Option<u64>,
    pub stats: Option<&'a RouteStats>,
}

/// The connection that a response is arriving on.
pub(crate) struct ResponseConnection {
    /// `None` for a connection through the successor process, which is not pooled.
    backend: Option<(Lease, Key)>,
    sender: Sender,
    /// The time from which the backend may be about to close the connection, if it has announced one.
    expiry: Option<Instant>,
    /// The end of [`Call::limit`].
    pub deadline: Option<Instant>,
}

impl ResponseConnection {
    pub fn endpoint(&self) -> Option<SocketAddr> {
        self.backend.as_ref().map(|(lease, _)| lease.address())
    }

    /// Returns the connection to the pool, if the response is complete.
    pub fn release(self, pool: &Pool, group: &Arc<Group>) {
        if let Some((_, key)) = self.backend {
            pool.release(group, key, self.sender, self.expiry);
        }
    }
}

/// A failed attempt on an open connection.
enum SendError {
    /// Nothing was written, so the request is intact.
    Unsent(Box<Request<RequestBody>>, Fault),
    /// The connection ended without a response; the backend may have processed the request.
    Lost(Fault),
    Final(Refusal),
}

impl Call<'_> {
    /// Converts an HTTP/1.1 request in origin form to the backend's protocol.
    pub fn adapt(&self, head: &mut Parts) -> Result<(), Refusal> {
        if self.http2 {
            let host = head.headers.remove(HOST).ok_or(Refusal::InvalidHost)?;
            let mut uri = std::mem::take(&mut head.uri).into_parts();
            uri.scheme = Some(if self.tls.is_some() {
                Scheme::HTTPS
            } else {
                Scheme::HTTP
            });
            uri.authority = Some(host.as_bytes().try_into().map_err(|_| Refusal::InvalidHost)?);
            head.uri = Uri::from_parts(uri).map_err(|_| Refusal::InvalidPath)?;
            head.version = Version::HTTP_2;
            head.headers.remove(TRANSFER_ENCODING);
        }
        Ok(())
    }

    /// Sends an [adapted](Self::adapt) request, and waits for the response headers.
    ///
    /// `head` and `body` are used up. They are borrowed because each future that owned them would reserve
    /// room for them twice.
    pub async fn send(
        &self,
        head: &mut Parts,
        body: &mut RequestBody,
        mut started: Instant,
        caller: &mut Caller,
    ) -> Result<(Response<Incoming>, ResponseConnection), Refusal> {
        let balancer = &self.group.balancer;
        let progress = body.progress();
        let is_replayable = body.is_end_stream() && head.method.is_idempotent();
        let mut tried: Vec<SocketAddr> = Vec::new();
        let mut refusal = Refusal::NoBackends;
        let mut resends = 0;
        let mut now = started;
        loop {
            let Some(lease) = self.pick(&tried, now, caller) else {
                if let Some(socket) = Box::pin(caller.wait(self.group, refusal)).await? {
                    return Box::pin(self.send_to_successor(socket, take_request(head, body, false))).await;
                }
                tried.clear();
                refusal = Refusal::NoBackends;
                started = Instant::now();
                now = started;
                continue;
            };
            let deadline = self.limit.map(|limit| started + limit);
            let reach = self.group.reach();
            let generation = self.connector.generation(lease.address(), reach);
            let key = Key {
                reach,
                generation: generation.unwrap_or_default(),
                group: Arc::as_ptr(self.group).addr(),
                epoch: self.group.epoch(),
                backend: lease.address(),
                tls: self.tls.map(|tls| tls.id),
                max_head_bytes: self.max_head_bytes,
            };
            if refusal != Refusal::NoBackends {
                self.count_retry();
            }
            // A resend takes a new connection: pooled ones tend to go stale together.
            let pooled = match resends {
                0 if generation.is_some() => self.pool.take(key, self.http2, now),
                _ => None,
            };
            let is_reused = pooled.is_some();
            let mut sender = match pooled {
                Some(sender) => sender,
                // Boxed to keep this future, which is moved for every request, small.
                None => match Box::pin(within(deadline, self.connect_http(&lease, key, caller))).await? {
                    Ok(sender) => {
                        now = Instant::now();
                        sender
                    }
                    Err(error) => {
                        refusal = error;
                        now = Instant::now();
                        if now - started >= self.connect_timeout * CONNECT_BUDGET {
                            return Err(refusal);
                        }
                        tried.push(key.backend);
                        continue;
                    }
                },
            };
            caller.connected();
            let outcome = {
                let response = pin!(sender.send(take_request(head, body, is_replayable)));
                self.await_response(response, progress.as_deref(), now, deadline)
                    .await
            };
            match outcome {
                Ok(response) => {
                    balancer.succeeded(&lease);
                    let held = ResponseConnection {
                        backend: Some((lease, key)),
                        sender,
                        expiry: announced_expiry(response.headers()),
                        deadline,
                    };
                    return Ok((response, held));
                }
                Err(SendError::Final(refusal)) => return Err(refusal),
                Err(error @ (SendError::Unsent(_, fault) | SendError::Lost(fault))) => {
                    refusal = Refusal::BadGateway(fault);
                    now = Instant::now();
                    if is_reused {
                        self.pool.evict(key);
                    } else {
                        if !self.spares_backend {
                            balancer.failed(&lease, now);
                        }
                        tried.push(key.backend);
                    }
                    match error {
                        SendError::Unsent(request, _) => (*head, *body) = request.into_parts(),
                        _ if is_replayable => {}
                        _ => return Err(refusal),
                    }
                }
            }
            resends += 1;
            if resends > MAX_RESENDS {
                return Err(refusal);
            }
        }
    }

    fn pick(&self, tried: &[SocketAddr], now: Instant, caller: &Caller) -> Option<Lease> {
        if caller.must_wait() {
            return None;
        }
        let balancer = &self.group.balancer;
        let preferred = if tried.is_empty() { self.preferred } else { None };
        let hashed = self.hash.map(|hash| self.group.endpoints_for(hash));
        let hashed = hashed.into_iter().flatten().take(MAX_HASHED);
        let mut wanted = preferred
            .into_iter()
            .chain(hashed.filter(|backend| !tried.contains(backend)));
        wanted
            .find_map(|backend| balancer.pick_address(backend, now))
            .or_else(|| balancer.pick(tried, now))
    }

    async fn send_to_successor(
        &self,
        socket: TcpStream,
        request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, ResponseConnection), Refusal> {
        let stream = self.through_successor(socket, Some(self.alpn())).await?;
        let mut sender = handshake(stream, self.http2, self.max_head_bytes)
            .await
            .map_err(|error| Refusal::BadGateway(self.fault_of(&error)))?;
        let progress = request.body().progress();
        let now = Instant::now();
        let deadline = self.limit.map(|limit| now + limit);
        let outcome = self
            .await_response(pin!(sender.send(request)), progress.as_deref(), now, deadline)
            .await;
        let response = match outcome {
            Ok(response) => response,
            Err(SendError::Final(refusal)) => return Err(refusal),
            Err(SendError::Unsent(_, fault) | SendError::Lost(fault)) => {
                return Err(Refusal::BadGateway(fault));
            }
        };
        let held = ResponseConnection {
            backend: None,
            sender,
            expiry: None,
            deadline,
        };
        Ok((response, held))
    }

    /// Prepares a connection through the successor process. There is no connect timeout, because the
    /// successor may hold the connection.
    async fn through_successor(&self, socket: TcpStream, alpn: Option<&str>) -> Result<Stream, Refusal> {
        let securing = self.secure(Connection::Socket(socket), Ipv4Addr::UNSPECIFIED.into(), alpn);
        securing
            .await
            .map_err(|error| Refusal::BadGateway(self.fault_of_securing(&error)))
    }

    /// Classifies an error of [`Self::secure`].
    fn fault_of_securing(&self, error: &io::Error) -> Fault {
        match self.tls {
            Some(_) => Fault::from_handshake(error),
            None => Fault::Closed,
        }
    }

    fn fault_of(&self, error: &hyper::Error) -> Fault {
        let lost = if self.http2 {
            Fault::StreamFailed
        } else {
            Fault::Closed
        };
        Fault::from_request(error, lost)
    }

    fn alpn(&self) -> &'static str {
        if self.http2 { "h2" } else { "http/1.1" }
    }

    pub fn count_retry(&self) {
        if let Some(stats) = self.stats {
            stats.update(|counters| counters.retries += 1);
        }
    }

    /// Connects to any backend of the group, for a protocol other than HTTP.
    pub async fn open(&self, caller: &mut Caller) -> Result<(Stream, Option<Lease>), Refusal> {
        let mut started = Instant::now();
        let mut tried = Vec::new();
        let mut refusal = Refusal::NoBackends;
        while started.elapsed() < self.connect_timeout * CONNECT_BUDGET {
            let Some(lease) = self.pick(&tried, Instant::now(), caller) else {
                if let Some(socket) = caller.wait(self.group, refusal).await? {
                    return Ok((self.through_successor(socket, None).await?, None));
                }
                tried.clear();
                refusal = Refusal::NoBackends;
                started = Instant::now();
                continue;
            };
            match self.connect(&lease, None, caller).await {
                Ok(stream) => {
                    caller.connected();
                    self.group.balancer.succeeded(&lease);
                    return Ok((stream, Some(lease)));
                }
                Err(error) => refusal = error,
            }
            tried.push(lease.address());
        }
        Err(refusal)
    }

    async fn connect_http(&self, lease: &Lease, key: Key, caller: &mut Caller) -> Result<Sender, Refusal> {
        let stream = self.connect(lease, Some(self.alpn()), caller).await?;
        let adopting = self.pool.adopt(self.group, key, stream, self.http2);
        adopting
            .await
            .map_err(|error| Refusal::BadGateway(self.fault_of(&error)))
    }

    /// Sets the socket's options, and starts TLS if the route has it.
    async fn secure(
        &self,
        connection: Connection,
        backend: IpAddr,
        alpn: Option<&str>,
    ) -> io::Result<Stream> {
        let plain = match connection {
            Connection::Socket(socket) => {
                keepalive::configure(&socket)?;
                Either::Left(socket)
            }
            Connection::Stream(stream) => Either::Right(stream),
        };
        Ok(match self.tls {
            Some(tls) => Either::Right(Box::new(tls.connect(plain, backend, alpn).await?)),
            None => Either::Left(plain),
        })
    }

    async fn connect(
        &self,
        lease: &Lease,
        alpn: Option<&str>,
        caller: &mut Caller,
    ) -> Result<Stream, Refusal> {
        let backend = lease.address();
        let mut has_accepted = false;
        let connecting = async {
            let connection = self.connector.connect(backend, self.group.reach()).await?;
            has_accepted = true;
            self.secure(connection, backend.ip(), alpn).await
        };
        let error = match timeout(self.connect_timeout, connecting).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        debug!(%backend, %error, "cannot connect to backend");
        if is_local_failure(&error) {
            return Err(Refusal::Overloaded);
        }
        caller.failed(&error, has_accepted);
        // A refused handshake may be the fault of this route's TLS settings, and other routes share the
        // group. A held caller redials within milliseconds, which would eject a starting pod for long.
        if !has_accepted && !caller.is_held() || error.kind() == io::ErrorKind::TimedOut {
            self.group.balancer.failed(lease, Instant::now());
        }
        Err(match error.kind() {
            io::ErrorKind::TimedOut => Refusal::ConnectTimeout,
            _ if has_accepted => Refusal::BadGateway(self.fault_of_securing(&error)),
            _ => Refusal::BadGateway(Fault::from_connect(&error)),
        })
    }

    /// Waits for `response` until `end`, or until the current stage of the upload times out.
    async fn await_response(
        &self,
        mut response: Pin<&mut impl Future<Output = Outcome>>,
        progress: Option<&Mutex<Progress>>,
        sent: Instant,
        end: Option<Instant>,
    ) -> Result<Response<Incoming>, SendError> {
        let StageTimeouts { client, send, read } = self.timeouts;
        let upload = || match progress {
            Some(progress) => *progress.lock(),
            None => Progress {
                at: sent,
                stage: Stage::Complete,
            },
        };
        let mut now = sent;
        let outcome = loop {
            let Progress { at, stage } = upload();
            let (limit, refusal) = match stage {
                Stage::AwaitsClient => (client, Refusal::BodyTimeout),
                Stage::AwaitsBackend => (send, Refusal::ResponseTimeout),
                Stage::Complete => (read, Refusal::ResponseTimeout),
                Stage::Failed(refusal) => return Err(SendError::Final(refusal)),
            };
            let deadline = limit.map(|limit| at.max(sent) + limit);
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Err(SendError::Final(refusal));
            }
            if end.is_some_and(|end| end <= now) {
                return Err(SendError::Final(Refusal::ResponseTimeout));
            }
            // The stage may change during the wait, but no later stage can time out before `recheck`.
            let recheck = progress
                .and_then(|_| [client, send, read].into_iter().flatten().min())
                .map(|limit| now + limit);
            let Some(wake) = deadline.into_iter().chain(recheck).chain(end).min() else {
                break response.await;
            };
            match timeout_at(wake.into(), &mut response).await {
                Ok(outcome) => break outcome,
                Err(_) => now = Instant::now(),
            }
        };
        outcome.map_err(|mut error| {
            let unsent = error.take_message();
            let error = error.into_error();
            debug!(?error, "backend request failed");
            let fault = self.fault_of(&error);
            match (unsent, upload().stage) {
                (Some(request), _) => SendError::Unsent(Box::new(request), fault),
                (_, Stage::Failed(refusal)) => SendError::Final(refusal),
                _ if error.is_parse() => SendError::Final(Refusal::BadGateway(fault)),
                _ => SendError::Lost(fault),
            }
        })
    }
}

/// Runs `work` until `deadline`, if there is one.
pub(crate) async fn within<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Result<T, Refusal> {
    match deadline {
        Some(deadline) => timeout_at(deadline.into(), work)
            .await
            .map_err(|_| Refusal::ResponseTimeout),
        None => Ok(work.await),
    }
}

/// Moves a request out of `head` and `body`. If it `is_replayable`, a copy of the head stays behind.
fn take_request(head: &mut Parts, body: &mut RequestBody, is_replayable: bool) -> Request<RequestBody> {
    let left = if is_replayable {
        head.clone()
    } else {
        Request::new(()).into_parts().0
    };
    // The original is sent, because hyper reuses its larger header table for the response and the next
    // request.
    Request::from_parts(std::mem::replace(head, left), std::mem::take(body))
}
