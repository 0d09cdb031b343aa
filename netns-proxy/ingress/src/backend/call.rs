//! Sends one request to a backend group: balancing, timeouts, and the retries that are always safe.

use std::{
    io,
    net::SocketAddr,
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
    Group, Pool, RequestBody,
    body::{Progress, Stage},
    pool::{Key, Outcome, Sender},
};
use crate::{BackendTls, Connector, keepalive, refusal::Refusal, stats::RouteStats};

/// Retries after a connection was open. The request itself may be what crashes backends.
const MAX_RESENDS: u32 = 3;

/// No further backend is dialled after this many connect timeouts' worth of time.
const CONNECT_BUDGET: u32 = 3;

type Plain = Either<TcpStream, Box<dyn RemoteStream>>;

/// A connection to a backend.
pub(crate) type Stream = Either<Plain, Box<TlsStream<Plain>>>;

/// How long to wait before the response headers. `None` is forever.
#[derive(Clone, Copy, Default)]
pub(crate) struct Patience {
    /// For more of the request body.
    pub client: Option<Duration>,
    /// For the backend to take it.
    pub send: Option<Duration>,
    /// For the backend's answer to all of it.
    pub read: Option<Duration>,
}

/// Where and how to send a request.
pub(crate) struct Call<'a> {
    pub pool: &'a Pool,
    pub connector: &'a dyn Connector,
    pub group: &'a Arc<Group>,
    pub tls: Option<&'a BackendTls>,
    pub http2: bool,
    /// Whether a client can make it fail, as by asking for HTTP/2 with a gRPC content type. That must eject no backend.
    pub spares_backend: bool,
    pub connect_timeout: Duration,
    pub patience: Patience,
    /// The endpoint to try first.
    pub preferred: Option<SocketAddr>,
    pub stats: Option<&'a RouteStats>,
}

/// The connection that a response is arriving on.
pub(crate) struct Held {
    pub lease: Lease,
    key: Key,
    sender: Sender,
}

impl Held {
    /// Returns the connection to the pool, if the response is complete.
    pub fn release(self, pool: &Pool, group: &Arc<Group>) {
        pool.release(group, self.key, self.sender);
    }
}

/// A failed attempt on an open connection.
enum SendError {
    /// Nothing was written, so the request is intact.
    Unsent(Box<Request<RequestBody>>),
    /// The connection ended without a response; the backend may have processed the request.
    Lost,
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
    pub async fn send(
        &self,
        mut request: Request<RequestBody>,
        started: Instant,
    ) -> Result<(Response<Incoming>, Held), Refusal> {
        let balancer = &self.group.balancer;
        let progress = request.body().progress();
        let is_replayable = request.body().is_end_stream() && request.method().is_idempotent();
        let mut tried: Vec<SocketAddr> = Vec::new();
        let mut refusal = Refusal::NoBackends;
        let mut resends = 0;
        let mut now = started;
        loop {
            let preferred = self
                .preferred
                .filter(|_| tried.is_empty())
                .and_then(|backend| balancer.pick_address(backend, now));
            let lease = preferred.or_else(|| balancer.pick(&tried, now)).ok_or(refusal)?;
            let key = Key {
                group: Arc::as_ptr(self.group).addr(),
                backend: lease.address(),
                tls: self.tls.map(|tls| tls.id),
            };
            if refusal != Refusal::NoBackends {
                self.count_retry();
            }
            // A resend takes a new connection: pooled ones tend to go stale together.
            let pooled = (resends == 0)
                .then(|| self.pool.take(key, self.http2, now))
                .flatten();
            let is_reused = pooled.is_some();
            let mut sender = match pooled {
                Some(sender) => sender,
                // Boxed to keep this future, which is moved for every request, small.
                None => match Box::pin(self.connect_http(&lease, key)).await {
                    Ok(sender) => {
                        now = Instant::now();
                        sender
                    }
                    Err(error) => {
                        (refusal, now) = (error, Instant::now());
                        if now - started >= self.connect_timeout * CONNECT_BUDGET {
                            return Err(refusal);
                        }
                        tried.push(key.backend);
                        continue;
                    }
                },
            };
            let copy = is_replayable.then(|| copy_head(&request));
            let response = sender.send(request);
            request = match self.await_response(response, progress.as_deref(), now).await {
                Ok(response) => {
                    balancer.succeeded(&lease);
                    return Ok((response, Held { lease, key, sender }));
                }
                Err(SendError::Final(refusal)) => return Err(refusal),
                Err(error) => {
                    (refusal, now) = (Refusal::InvalidResponse, Instant::now());
                    if is_reused {
                        self.pool.evict(key);
                    } else {
                        if !self.spares_backend {
                            balancer.failed(&lease, now);
                        }
                        tried.push(key.backend);
                    }
                    match error {
                        SendError::Unsent(request) => *request,
                        _ => copy.ok_or(refusal)?,
                    }
                }
            };
            resends += 1;
            if resends > MAX_RESENDS {
                return Err(refusal);
            }
        }
    }

    pub fn count_retry(&self) {
        if let Some(stats) = self.stats {
            stats.update(|counters| counters.retries += 1);
        }
    }

    /// Connects to any backend of the group, for a protocol other than HTTP.
    pub async fn open(&self) -> Result<(Stream, Lease), Refusal> {
        let (started, mut tried, mut refusal) = (Instant::now(), Vec::new(), Refusal::NoBackends);
        while started.elapsed() < self.connect_timeout * CONNECT_BUDGET {
            let lease = self.group.balancer.pick(&tried, Instant::now()).ok_or(refusal)?;
            match self.connect(&lease, None).await {
                Ok(stream) => {
                    self.group.balancer.succeeded(&lease);
                    return Ok((stream, lease));
                }
                Err(error) => refusal = error,
            }
            tried.push(lease.address());
        }
        Err(refusal)
    }

    async fn connect_http(&self, lease: &Lease, key: Key) -> Result<Sender, Refusal> {
        let stream = self
            .connect(lease, Some(if self.http2 { "h2" } else { "http/1.1" }))
            .await?;
        let adopting = self.pool.adopt(self.group, key, stream, self.http2);
        adopting.await.map_err(|_| Refusal::Unreachable)
    }

    async fn connect(&self, lease: &Lease, alpn: Option<&str>) -> Result<Stream, Refusal> {
        let backend = lease.address();
        let mut has_accepted = false;
        let connecting = async {
            let connection = self.connector.connect(backend, self.group.reach()).await?;
            has_accepted = true;
            let plain = match connection {
                Connection::Socket(socket) => keepalive::configure(&socket).map(|()| Either::Left(socket))?,
                Connection::Stream(stream) => Either::Right(stream),
            };
            io::Result::Ok(match self.tls {
                Some(tls) => Either::Right(Box::new(tls.connect(plain, backend.ip(), alpn).await?)),
                None => Either::Left(plain),
            })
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
        // A refused handshake may be the fault of this route's TLS settings, and other routes share the group.
        if !has_accepted || error.kind() == io::ErrorKind::TimedOut {
            self.group.balancer.failed(lease, Instant::now());
        }
        Err(match error.kind() {
            io::ErrorKind::TimedOut => Refusal::ConnectTimeout,
            _ => Refusal::Unreachable,
        })
    }

    /// Waits for `response` until the party whose turn it is has done nothing for too long.
    async fn await_response(
        &self,
        response: impl Future<Output = Outcome>,
        progress: Option<&Mutex<Progress>>,
        sent: Instant,
    ) -> Result<Response<Incoming>, SendError> {
        let Patience { client, send, read } = self.patience;
        let upload = || {
            progress.map_or(
                Progress {
                    at: sent,
                    stage: Stage::Complete,
                },
                |progress| *progress.lock(),
            )
        };
        let mut response = std::pin::pin!(response);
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
            // No deadline of a later stage can come before this.
            let recheck = progress
                .and_then(|_| [client, send, read].into_iter().flatten().min())
                .map(|limit| now + limit);
            let Some(wake) = deadline.into_iter().chain(recheck).min() else {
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
            match (unsent, upload().stage) {
                (Some(request), _) => SendError::Unsent(Box::new(request)),
                (_, Stage::Failed(refusal)) => SendError::Final(refusal),
                _ if error.is_parse() => SendError::Final(Refusal::InvalidResponse),
                _ => SendError::Lost,
            }
        })
    }
}

/// Copies a request without its body.
pub(crate) fn copy_head(request: &Request<RequestBody>) -> Request<RequestBody> {
    let mut copy = Request::default();
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}
