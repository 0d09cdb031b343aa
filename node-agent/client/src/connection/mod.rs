//! The API client of a node. All its requests and watches share one HTTP/2 connection.
//!
//! `http2.rs` keeps requests from delaying each other. Upgraded streams, such as the tunnel and image
//! transfers, have their own connections, so no bulk data queues ahead of a heartbeat.
//!
//! The server does its part for the Lease: the window for request bodies covers all that an agent has under
//! way, responses take turns by frame, and little stays unsent in its kernel. After a GOAWAY, a renewed
//! certificate or a return to this machine's server, new requests use a new connection, and watches stay on
//! the old one until they end.

mod gzip;
mod http2;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures::{FutureExt as _, TryFutureExt as _, TryStreamExt as _, future::BoxFuture};
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use kube::{
    Client,
    client::{Body, retry::RetryPolicy},
};
use parking_lot::Mutex;
use rustls::ClientConfig;
use skiff_streaming::{Duplex, tunnel::Dialing};
use skiff_tasks::{
    Tasks,
    shares::{Limiter, Limits},
};
use tokio::{runtime::Handle, sync::Notify};
use tower::{BoxError, ServiceExt as _, retry::Retry, service_fn};

use self::http2::Connection;

/// The limit on concurrent non-urgent requests. Many pods may start at once, and the server queues a node's
/// requests in order.
const MAX_REQUESTS: usize = 16;

/// The API path at which a node renews its certificate.
pub(crate) const RENEW_PATH: &str = "/skiff/v1/renew";

type ResponseBody = UnsyncBoxBody<bytes::Bytes, BoxError>;

/// A node's connection to the API, which is opened on demand. There is a second one only while the first has
/// no stream left.
pub struct Transport {
    /// The host of the requests, and the name in the server's certificate.
    address: SocketAddr,
    dial: Box<dyn Fn() -> Dialing + Send + Sync>,
    tls: Box<dyn Fn() -> Arc<ClientConfig> + Send + Sync>,
    /// The runtime that drives the connections, whichever one makes a request.
    pub(crate) runtime: Handle,
    /// The connections that take new requests, oldest first.
    open: Mutex<Vec<Connection>>,
    /// Shares the permits for non-urgent requests among the namespaces that the requests are about.
    permits: Limiter,
    /// Is notified of each 401 response.
    pub(crate) unauthorized: Arc<Notify>,
}

impl Transport {
    /// Creates a transport without connecting. Each connection calls `dial` for a socket to the server at
    /// `address`, and `tls` for the node's credentials. The connections run on the caller's runtime.
    pub fn new<S, F>(
        address: SocketAddr,
        dial: impl Fn() -> F + Send + Sync + 'static,
        tls: impl Fn() -> Arc<ClientConfig> + Send + Sync + 'static,
    ) -> Arc<Self>
    where
        S: Duplex + 'static,
        F: Future<Output = io::Result<S>> + Send + 'static,
    {
        Arc::new(Self {
            address,
            dial: Box::new(move || dial().map_ok(|socket| Box::new(socket) as _).boxed()),
            tls: Box::new(tls),
            runtime: Handle::current(),
            open: Mutex::default(),
            permits: Limiter::new(Limits::new(MAX_REQUESTS)),
            unauthorized: Arc::default(),
        })
    }

    /// Returns a client that repeats a request after 429, 503 and 504. Needs a running tokio runtime.
    pub fn client(self: &Arc<Self>) -> Client {
        self.metered_client(|_| None)
    }

    /// Returns a [client](Self::client) that adds the size of each response's body on the wire to the counter
    /// that `meter` chooses for it.
    pub fn metered_client(
        self: &Arc<Self>,
        meter: impl Fn(&Uri) -> Option<Arc<AtomicUsize>> + Send + 'static,
    ) -> Client {
        let transport = Arc::clone(self);
        let service = service_fn(move |request: Request<Body>| {
            let counter = meter(request.uri());
            Arc::clone(&transport)
                .call(request)
                .map_ok(|response| decoded(counted(response, counter)))
        });
        Client::new(service, "default")
    }

    /// Runs `work` until the stop on the connections' runtime, with a client that needs no other runtime.
    pub(crate) fn spawn_urgent<F>(self: &Arc<Self>, tasks: &Tasks, work: impl FnOnce(Client) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let _entered = self.runtime.enter();
        tasks.spawn_until_stop(work(self.client()));
    }

    /// Sends later requests over a new connection. The present one closes when its last response has ended.
    pub(crate) fn reconnect(&self) {
        self.open.lock().clear();
    }

    async fn call(self: Arc<Self>, mut request: Request<Body>) -> Result<Response<ResponseBody>, BoxError> {
        let _permit = if is_urgent(request.uri()) {
            None
        } else {
            Some(self.permits.acquire(namespace(request.uri())).await)
        };
        if may_be_shared(request.uri()) {
            request
                .headers_mut()
                .insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        self.address_to_server(&mut request)?;
        let transport = Arc::clone(&self);
        let once = service_fn(move |request| Arc::clone(&transport).send(request));
        let retried: BoxFuture<'static, _> =
            Box::pin(Retry::new(RetryPolicy::server_retry(), once).oneshot(request));
        retried.await
    }

    /// Sends a request without a permit and without retries, for a caller that limits and repeats its own
    /// requests. Returns the status and the body of the response.
    pub(crate) async fn send_once(
        self: &Arc<Self>,
        request: Request<Vec<u8>>,
    ) -> Result<(StatusCode, bytes::Bytes), BoxError> {
        let mut request = request.map(Body::from);
        self.address_to_server(&mut request)?;
        let (head, body) = Arc::clone(self).send(request).await?.into_parts();
        Ok((head.status, body.collect().await?.to_bytes()))
    }

    /// Adds the server's address and the node's user agent to a request.
    fn address_to_server(&self, request: &mut Request<Body>) -> Result<(), BoxError> {
        let user_agent = HeaderValue::from_static(skiff_protocol::kubelet::user_agent());
        request.headers_mut().insert(header::USER_AGENT, user_agent);
        *request.uri_mut() = format!("https://{}{}", self.address, request.uri()).try_into()?;
        Ok(())
    }

    async fn send(self: Arc<Self>, request: Request<Body>) -> Result<Response<ResponseBody>, BoxError> {
        let (mut slot, mut answer) = self.reserve().send(request).await?;
        // A GOAWAY shows only when the next request comes back unsent. A request that the server may have
        // seen is not repeated.
        if let Some(unsent) = answer.as_mut().err().and_then(|error| error.take_message()) {
            (slot, answer) = self.reserve().send(unsent).await?;
        }
        let response = answer.map_err(|error| error.into_error())?;
        if response.status() == StatusCode::UNAUTHORIZED {
            self.unauthorized.notify_one();
        }
        let holding_slot = move |frame| {
            let _moved_in = &slot;
            frame
        };
        Ok(response.map(|body| {
            body.map_frame(holding_slot)
                .map_err(BoxError::from)
                .boxed_unsync()
        }))
    }

    /// Reserves a stream on the oldest connection that has one, so that the others run empty and are closed.
    fn reserve(&self) -> http2::Stream {
        let mut open = self.open.lock();
        let mut stream = None;
        open.retain(|connection| {
            if connection.is_closed() {
                return false;
            }
            if stream.is_none() && !connection.is_full() {
                stream = Some(connection.reserve());
            }
            !connection.is_idle()
        });
        stream.unwrap_or_else(|| {
            let _entered = self.runtime.enter();
            let connection = Connection::open((self.dial)(), &(self.tls)(), self.address.ip());
            let stream = connection.reserve();
            open.push(connection);
            stream
        })
    }
}

/// Returns the namespace in the path of a request, or an empty string.
fn namespace(uri: &Uri) -> &str {
    let rest = uri.path().split_once("/namespaces/");
    rest.and_then(|(_, rest)| rest.split('/').next())
        .unwrap_or_default()
}

/// Whether a request bypasses the permits. Heartbeats, renewals, watches and wake requests must not queue
/// behind requests for pods.
fn is_urgent(uri: &Uri) -> bool {
    let path = uri.path();
    path.starts_with("/apis/coordination.k8s.io/")
        || path.starts_with("/api/v1/nodes/")
        || [RENEW_PATH, skiff_protocol::sleep::WAKE_PATH].contains(&path)
        || is_watch(uri)
}

fn is_watch(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| query.contains("watch=true"))
}

/// Whether the server may compress the response once for many nodes. Compressing any other would cost it more
/// than sending it.
fn may_be_shared(uri: &Uri) -> bool {
    is_watch(uri) || ["/api/v1/nodes", "/api/v1/services"].contains(&uri.path())
}

fn counted(response: Response<ResponseBody>, counter: Option<Arc<AtomicUsize>>) -> Response<ResponseBody> {
    let Some(counter) = counter else { return response };
    let count = move |frame: Frame<bytes::Bytes>| {
        counter.fetch_add(frame.data_ref().map_or(0, |data| data.len()), Ordering::Relaxed);
        frame
    };
    response.map(|body| body.map_frame(count).boxed_unsync())
}

/// Decompresses a response if the server has compressed it.
fn decoded(mut response: Response<ResponseBody>) -> Response<ResponseBody> {
    let headers = response.headers_mut();
    if headers
        .get(header::CONTENT_ENCODING)
        .is_none_or(|encoding| encoding != "gzip")
    {
        return response;
    }
    headers.remove(header::CONTENT_ENCODING);
    headers.remove(header::CONTENT_LENGTH);
    response.map(|body| {
        StreamBody::new(gzip::decompress(body.into_data_stream()).map_ok(Frame::data)).boxed_unsync()
    })
}
