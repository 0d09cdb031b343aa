//! Leads requests from a node with a loopback of its own to the servers on its machine's loopback.
//!
//! One thread of the process has stayed in the machine's network namespace. If nothing in the node accepts a
//! request's connection, that thread sends the request again. No socket of the node leads to the machine, so
//! pods, and the probes and forwarded ports that the process opens for them, gain nothing.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use reqwest::{
    Body, Request, Response,
    dns::{Addrs, Name, Resolve, Resolving},
};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use url::{Host, Url};

use super::{Hosts, causes};

static RUNTIME: OnceLock<Handle> = OnceLock::new();

/// Lets the clients that this process creates from now on reach the machine's loopback through `runtime`,
/// whose threads are in the machine's network namespace. Only the first call counts.
pub fn reach_machine_through(runtime: Handle) {
    RUNTIME.get_or_init(|| runtime);
}

/// Returns the runtime of [`reach_machine_through`].
pub(super) fn runtime() -> Option<Handle> {
    RUNTIME.get().cloned()
}

/// The connections of one client to the machine's loopback.
#[derive(Clone)]
pub(super) struct Machine {
    pub runtime: Handle,
    /// A client whose resolver is [`LoopbackOnly`].
    pub client: reqwest::Client,
}

impl Machine {
    /// Sends a request again that has failed in the node with `error`. `peer` is the server or proxy that the
    /// node has dialled. Returns that error if the peer is not on loopback.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the wrapper, and the task ends with its caller"
    )]
    pub async fn retry(
        &self,
        request: Request,
        peer: &Url,
        error: reqwest::Error,
    ) -> reqwest::Result<Response> {
        let may_be_loopback = match peer.host() {
            Some(Host::Domain(_)) => true,
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.to_canonical().is_loopback(),
            None => false,
        };
        if !may_be_loopback || !is_unanswered(&error) {
            return Err(error);
        }
        let client = self.client.clone();
        let task = self.runtime.spawn(async move { client.execute(request).await });
        match AbortOnDropHandle::new(task).await {
            Ok(Err(again)) if again.is_dns() => Err(error),
            Ok(result) => result,
            // The process is ending.
            Err(_) => Err(error),
        }
    }
}

/// Returns a request, and a spare one for the case that no part of the first is sent.
pub(super) fn with_spare(mut request: Request) -> (Request, Request) {
    let stream = request.body_mut().take_if(|body| body.as_bytes().is_none());
    let mut spare = request.try_clone().expect("the request has no stream");
    if let Some(stream) = stream {
        let shared = SharedBody(Arc::new(Mutex::new(stream)));
        *request.body_mut() = Some(Body::wrap(shared.clone()));
        *spare.body_mut() = Some(Body::wrap(shared));
    }
    (request, spare)
}

/// A streamed body that two requests have, of which only one reads it.
#[derive(Clone)]
struct SharedBody(Arc<Mutex<Body>>);

impl hyper::body::Body for SharedBody {
    type Data = Bytes;
    type Error = reqwest::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<reqwest::Result<Frame<Bytes>>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(context)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}

/// Whether connect(2) has failed, so that no part of the request was sent. For `localhost`, the error may be
/// that of a node without IPv6.
fn is_unanswered(error: &reqwest::Error) -> bool {
    let mut of_system = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    error.is_connect() && !error.is_dns() && of_system.any(|cause| cause.raw_os_error().is_some())
}

/// Resolves a name to those of its addresses that are on loopback, and fails if it has none.
pub(super) struct LoopbackOnly(pub Hosts);

impl Resolve for LoopbackOnly {
    fn resolve(&self, name: Name) -> Resolving {
        let resolving = self.0.resolve(name);
        Box::pin(async move {
            let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
            let addresses = Vec::from_iter(resolving.await?.filter(is_loopback));
            if addresses.is_empty() {
                return Err("the name has no loopback address".into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
