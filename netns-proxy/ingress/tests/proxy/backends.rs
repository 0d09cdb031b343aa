//! Backends for the proxy under test.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use http::{Request, Response};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpSocket, TcpStream},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::fixture::{Body, LOOPBACK, read_head, soon, text};

/// An HTTP/1.1 and h2c server.
pub struct Backend {
    pub address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    closed: Arc<AtomicUsize>,
    stopping: CancellationToken,
    _accepting: AbortOnDropHandle<()>,
    /// Keeps other processes off the port after the listener has closed.
    _port: TcpSocket,
}

impl Backend {
    pub async fn start<F>(handler: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let (port, address) = refusing();
        let listener = TcpListener::bind(address).await.unwrap();
        let accepted = Arc::<AtomicUsize>::default();
        let closed = Arc::<AtomicUsize>::default();
        let stopping = CancellationToken::new();
        let state = (accepted.clone(), closed.clone(), stopping.clone());
        let accepting = tokio::spawn(async move {
            while let Some(Ok((stream, _))) = state.2.run_until_cancelled(listener.accept()).await {
                let (accepted, closed, stopping) = state.clone();
                let handler = handler.clone();
                accepted.fetch_add(1, SeqCst);
                stream.set_nodelay(true).unwrap();
                let service = service_fn(move |request| {
                    let response = handler(request);
                    async { Ok::<_, Infallible>(response.await) }
                });
                tokio::spawn(async move {
                    let builder = Builder::new(TokioExecutor::new());
                    let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
                    let mut serving = std::pin::pin!(serving);
                    if stopping.run_until_cancelled(&mut serving).await.is_none() {
                        serving.as_mut().graceful_shutdown();
                        let _ = serving.await;
                    }
                    closed.fetch_add(1, SeqCst);
                });
            }
        });
        Self {
            address,
            accepted,
            closed,
            stopping,
            _accepting: AbortOnDropHandle::new(accepting),
            _port: port,
        }
    }

    /// Answers with `name`, the request line and the request headers, one per line.
    pub async fn describing(name: &'static str) -> Self {
        Self::start(move |request| async move {
            let (head, _) = request.into_parts();
            let mut lines = format!("{name} {} {} {:?}\n", head.method, head.uri, head.version);
            for (name, value) in &head.headers {
                lines += &format!("{name}: {}\n", value.to_str().unwrap());
            }
            Response::new(text(lines))
        })
        .await
    }

    /// Streams the request body back, with its trailers, and names the HTTP version in `x-version`.
    pub async fn echoing() -> Self {
        Self::start(|request| async move {
            let response = Response::builder().header("x-version", format!("{:?}", request.version()));
            response
                .body(http_body_util::BodyExt::boxed(request.into_body()))
                .unwrap()
        })
        .await
    }

    pub fn accepted(&self) -> usize {
        self.accepted.load(SeqCst)
    }

    pub fn open(&self) -> usize {
        self.accepted() - self.closed.load(SeqCst)
    }

    /// Stops listening and closes each connection once it is idle, as servers do on SIGTERM.
    pub fn terminate(&self) {
        self.stopping.cancel();
    }
}

/// A backend whose bytes the test reads and writes.
pub struct Scripted(TcpListener);

impl Scripted {
    pub async fn start() -> Self {
        Self(TcpListener::bind(LOOPBACK).await.unwrap())
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// Accepts a connection and reads the head of its first request.
    pub async fn next(&self) -> (TcpStream, String) {
        let (mut stream, _) = soon(self.0.accept()).await.unwrap();
        let head = read_head(&mut stream).await;
        (stream, head)
    }
}

/// An address that refuses connections for as long as the socket is kept.
pub fn refusing() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(LOOPBACK).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Reads until the peer closes or resets the connection.
pub async fn until_closed(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = soon(stream.read_to_end(&mut bytes)).await;
    String::from_utf8_lossy(&bytes).into_owned()
}
