//! Transfer streams: authenticated HTTP/1.1 connections for bulk data, from a server or another node to this
//! agent.
//!
//! A node dials its peer's relay port, or else goes through a server. The first segment of a request's path
//! selects the [`Handler`].

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::{body::Incoming, server, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use skiff_protocol::names::peer::TRANSFER_PROTOCOL;
use tokio::time::{Instant, timeout};

pub use crate::response::{Body, empty, json_response};
use crate::{Duplex, tunnel};

/// The limit on streams of other nodes that are served at once. Further streams get 429.
const MAX_PEER_STREAMS: usize = 64;
const MAX_STREAMS_PER_PEER: usize = 16;
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long streams to a node go through a server after a direct dial has timed out.
const DETOUR_PERIOD: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The authenticated opener of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// An API server, which has authorized its client.
    Server,
    /// The node of this name.
    Node(String),
}

/// Serves the requests of one subject, and decides what each caller may do.
pub trait Handler: Send + Sync {
    /// Answers a request. The body of an error is a JSON string.
    fn answer<'a>(&'a self, from: &'a Caller, request: Request<Incoming>) -> BoxFuture<'a, Response<Body>>;
}

/// Connects straight to other agents.
pub trait DirectDialer: Send + Sync {
    /// Returns a stream that the node has accepted.
    fn dial_transfer<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>>;
}

/// Both ends of this node's transfer streams.
pub struct Transfers {
    uplink: tunnel::Config,
    dialer: Mutex<Option<Weak<dyn DirectDialer>>>,
    detours: Mutex<HashMap<String, Instant>>,
    handlers: Mutex<HashMap<&'static str, Weak<dyn Handler>>>,
    /// The node of each stream that is being served.
    served: Mutex<Vec<Weak<str>>>,
}

impl Transfers {
    /// Creates the state without handlers. Streams go through a server until a dialer is set.
    pub fn new(uplink: tunnel::Config) -> Self {
        Self {
            uplink,
            dialer: Mutex::default(),
            detours: Mutex::default(),
            handlers: Mutex::default(),
            served: Mutex::default(),
        }
    }

    /// Sets the dialer for direct streams to other nodes.
    pub fn set_dialer(&self, dialer: Weak<dyn DirectDialer>) {
        *self.dialer.lock() = Some(dialer);
    }

    /// Routes the paths below `/subject` to a handler, for as long as the handler lives.
    pub fn register(&self, subject: &'static str, handler: Weak<dyn Handler>) {
        self.handlers.lock().insert(subject, handler);
    }

    /// Sends a request to another node on a new stream. The caller bounds the wait.
    pub async fn send(&self, node: &str, request: Request<Body>) -> io::Result<Response<Incoming>> {
        let opened = skiff_http::connection::open(self.open(node).await?).await;
        let mut sender = opened.map_err(io::Error::other)?;
        sender.send_request(request).await.map_err(io::Error::other)
    }

    async fn open(&self, node: &str) -> io::Result<Box<dyn Duplex>> {
        self.detours
            .lock()
            .retain(|_, since| since.elapsed() < DETOUR_PERIOD);
        let dialer = self.dialer.lock().as_ref().and_then(Weak::upgrade);
        let has_timed_out = self.detours.lock().contains_key(node);
        if !has_timed_out && let Some(dialer) = dialer {
            match timeout(DIRECT_TIMEOUT, dialer.dial_transfer(node)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => tracing::debug!(node, %error, "no direct transfer stream"),
                Err(_) => {
                    self.detours.lock().insert(node.into(), Instant::now());
                }
            }
        }
        let path = format!("/skiff/v1/nodes/{node}/transfers");
        let relayed = tunnel::upgrade(&self.uplink, &path, TRANSFER_PROTOCOL).await;
        Ok(Box::new(relayed.map_err(io::Error::other)?))
    }

    /// Reserves a slot for a stream of `node` until the result is dropped. Returns `None` if a limit is
    /// reached.
    fn admit(&self, node: &str) -> Option<Arc<str>> {
        let mut served = self.served.lock();
        served.retain(|place| place.strong_count() > 0);
        let own = served
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|other| **other == *node)
            .count();
        if served.len() >= MAX_PEER_STREAMS || own >= MAX_STREAMS_PER_PEER {
            return None;
        }
        let place = Arc::from(node);
        served.push(Arc::downgrade(&place));
        Some(place)
    }

    /// Serves a stream to its end.
    #[tracing::instrument(name = "transfer", skip_all, fields(?from))]
    pub async fn serve(&self, from: Caller, stream: Box<dyn Duplex>) {
        let place = match &from {
            Caller::Server => Some("".into()),
            Caller::Node(node) => self.admit(node),
        };
        let is_admitted = place.is_some();
        let from = &from;
        let service = service_fn(|request: Request<Incoming>| {
            let subject = request.uri().path().split('/').nth(1).unwrap_or_default();
            let handler = self.handlers.lock().get(subject).and_then(Weak::upgrade);
            async move {
                Ok::<_, Infallible>(match handler {
                    _ if !is_admitted => {
                        json_response(StatusCode::TOO_MANY_REQUESTS, &"too many streams".into())
                    }
                    Some(handler) => handler.answer(from, request).await,
                    None => json_response(StatusCode::NOT_IMPLEMENTED, &"unknown subject".into()),
                })
            }
        });
        let mut http = server::conn::http1::Builder::new();
        http.keep_alive(is_admitted)
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT);
        if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "a transfer stream failed");
        }
    }
}
