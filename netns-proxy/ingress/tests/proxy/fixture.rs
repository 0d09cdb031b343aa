//! The proxy under test, and clients for it.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{channel::mpsc, future::BoxFuture};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::BoxBody};
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use skiff_ingress::{
    BackendGroup, BackendProtocol, BackendRef, Config, Connector, Host, IngressPorts, PathMatch, Proxy,
    Reach, Route, RouteReport, RouteTable, Rule, Server, Upstream,
};
use skiff_netns_proxy::{Backend, remote::Connection};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::backends::until_closed;

pub const LOOPBACK: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

/// A backend address that [`Loopback`] never finishes connecting to.
pub const UNRESPONSIVE: SocketAddr = LOOPBACK;

/// Backend addresses for which [`Loopback`] fails without connecting.
pub const DENIED: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1));
pub const UNROUTABLE: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 2));

/// A client address that [`Loopback`] takes for forged.
pub const FORGED: Ipv4Addr = Ipv4Addr::new(127, 66, 0, 1);

/// A timeout that a test waits out.
pub const SHORT: Duration = Duration::from_millis(200);

pub type Body = BoxBody<Bytes, hyper::Error>;

struct Loopback {
    /// Whether to present connections as streams to another node.
    relayed: bool,
    generation: Arc<Mutex<Option<u32>>>,
}

impl Connector for Loopback {
    fn connect(&self, backend: SocketAddr, reach: Reach) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            if self.generation(backend, reach).is_none() {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            match backend {
                UNRESPONSIVE => return std::future::pending().await,
                DENIED => return Err(io::ErrorKind::PermissionDenied.into()),
                UNROUTABLE => return Err(io::ErrorKind::HostUnreachable.into()),
                _ => {}
            }
            let stream = TcpStream::connect(backend).await?;
            Ok(if self.relayed {
                Connection::Stream(Box::new(stream))
            } else {
                Connection::Socket(stream)
            })
        })
    }

    fn generation(&self, _: SocketAddr, _: Reach) -> Option<u32> {
        *self.generation.lock()
    }

    fn is_forged(&self, client: std::net::IpAddr) -> bool {
        client == FORGED
    }
}

pub struct Fixture {
    pub proxy: Proxy,
    pub server: Server,
    pub http: SocketAddr,
    pub https: SocketAddr,
    /// The connector's generation for all backends. With `None`, it denies every connection.
    pub generation: Arc<Mutex<Option<u32>>>,
}

impl Fixture {
    /// Starts a proxy with one thread that sends everything to `backends`, the group `web`.
    pub fn new(backends: &[SocketAddr]) -> Self {
        Self::with(backends, |_| {})
    }

    pub fn with(backends: &[SocketAddr], adjust: impl FnOnce(&mut Config)) -> Self {
        Self::start(backends, adjust, false)
    }

    pub fn relayed(backends: &[SocketAddr]) -> Self {
        Self::start(backends, |_| {}, true)
    }

    fn start(backends: &[SocketAddr], adjust: impl FnOnce(&mut Config), relayed: bool) -> Self {
        let mut config = Config {
            threads: 1,
            ..Config::default()
        };
        adjust(&mut config);
        let generation = Arc::new(Mutex::new(Some(0)));
        let connector = Loopback {
            relayed,
            generation: Arc::clone(&generation),
        };
        let proxy = Proxy::new(config, Arc::new(connector));
        proxy.set_table(table([route("", prefix("/"), "web")]));
        proxy.set_backends("web", group(backends, &[]));
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind(LOOPBACK).unwrap());
        let [http, https] = listeners.each_ref().map(|one| one.local_addr().unwrap());
        proxy.set_ingress_ports(IngressPorts {
            address: None,
            http: Some(http.port()),
            https: Some(https.port()),
        });
        let server = proxy.serve(listeners.into()).unwrap();
        Self {
            proxy,
            server,
            http,
            https,
            generation,
        }
    }

    /// Connects to the plain listener and writes `bytes`.
    pub async fn send(&self, bytes: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream.write_all(bytes.as_bytes()).await.unwrap();
        stream
    }

    /// Sends a request line and headers on a new connection, and returns the status and the body.
    pub async fn raw(&self, head: &str) -> (u16, String) {
        let response = self.whole(head).await;
        let (head, body) = response.split_once("\r\n\r\n").expect(&response);
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    /// Sends everything to the group `web` by a rule that `adjust` has changed.
    pub fn set_rule(&self, adjust: impl FnOnce(&mut Rule)) {
        self.proxy.set_table(table([ruled(prefix("/"), adjust)]));
    }

    /// Returns the whole response to a request for `app.test`, which is given as its method and target, then
    /// lines of headers.
    pub async fn ask(&self, request: &str) -> String {
        let (line, headers) = request.split_at(request.find('\n').unwrap_or(request.len()));
        self.whole(&format!("{line} HTTP/1.1\nHost: app.test{headers}"))
            .await
    }

    pub async fn whole(&self, head: &str) -> String {
        let head = format!("{head}\nConnection: close\n\n").replace('\n', "\r\n");
        until_closed(&mut self.send(&head).await).await
    }

    pub async fn get(&self, host: &str, path: &str) -> (u16, String) {
        self.raw(&format!("GET {path} HTTP/1.1\nHost: {host}")).await
    }

    pub async fn client(&self, http2: bool) -> Client {
        Client::over(self.send("").await, http2).await
    }

    /// The report of the first route.
    pub fn report(&self) -> RouteReport {
        self.proxy.report().remove(0)
    }
}

/// One keep-alive connection.
pub enum Client {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Client {
    pub async fn over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, http2: bool) -> Self {
        let stream = TokioIo::new(stream);
        if http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
            tokio::spawn(connection);
            Self::Http2(sender)
        } else {
            Self::Http1(skiff_http::connection::open(stream.into_inner()).await.unwrap())
        }
    }

    pub async fn send(&mut self, request: Request<Body>) -> Response<Incoming> {
        match self {
            Self::Http1(sender) => {
                soon(sender.ready()).await.unwrap();
                soon(sender.send_request(request)).await.unwrap()
            }
            Self::Http2(sender) => soon(sender.send_request(request)).await.unwrap(),
        }
    }

    pub async fn fetch(&mut self, request: http::request::Builder) -> (u16, String) {
        let response = self.send(request.body(text("")).unwrap()).await;
        let status = response.status().as_u16();
        let body = soon(response.into_body().collect()).await.unwrap().to_bytes();
        (status, String::from_utf8(body.into()).unwrap())
    }

    pub fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

/// A request for `http://app.test/`.
pub fn request(method: &str) -> http::request::Builder {
    Request::builder().method(method).uri("http://app.test/")
}

pub fn text(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).map_err(|never| match never {}).boxed()
}

/// A body that ends when the sender is dropped.
pub fn streamed() -> (mpsc::UnboundedSender<hyper::Result<Frame<Bytes>>>, Body) {
    let (sender, frames) = mpsc::unbounded();
    (sender, StreamBody::new(frames).boxed())
}

pub fn prefix(path: &str) -> PathMatch {
    PathMatch::Prefix(path.to_owned())
}

pub fn route(host: &str, path: PathMatch, group: &str) -> Route {
    Route {
        owner: "shop/front".to_owned(),
        host: Host::parse(host),
        path,
        rule: Arc::new(rule(group)),
        ..Route::default()
    }
}

/// A route for any host to the group `web`, with a changed rule.
pub fn ruled(path: PathMatch, adjust: impl FnOnce(&mut Rule)) -> Route {
    let mut route = route("", path, "web");
    adjust(Arc::make_mut(&mut route.rule));
    route
}

/// Asserts that `text` has each of `parts`, and none of those that start with `!`.
#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert_eq!(
            text.contains(part.trim_start_matches('!')),
            !part.starts_with('!'),
            "{part} in {text}"
        );
    }
}

pub fn rule(group: &str) -> Rule {
    Rule {
        backends: vec![backend(group, 1)],
        ..Rule::default()
    }
}

pub fn backend(group: &str, weight: u32) -> BackendRef {
    BackendRef {
        service: format!("shop/{group}"),
        upstream: Upstream::plain(group),
        weight,
        filters: Vec::new(),
    }
}

pub fn table(routes: impl Into<Vec<Route>>) -> RouteTable {
    RouteTable {
        routes: routes.into().into_iter().map(Arc::new).collect(),
        certificates: Vec::new(),
    }
}

pub fn group(ready: &[SocketAddr], terminating: &[SocketAddr]) -> BackendGroup {
    let backends = ready.iter().chain(terminating).map(|address| Backend {
        address: *address,
        terminating: terminating.contains(address),
    });
    BackendGroup {
        protocol: BackendProtocol::Http1,
        backends: backends.collect(),
        service: None,
    }
}

/// Reads a request's or response's head and nothing after it, in lowercase.
pub async fn read_head(stream: &mut TcpStream) -> String {
    read_exact_head(stream).await.to_lowercase()
}

/// Reads a head as [`read_head`] does, but keeps its case.
pub async fn read_exact_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(soon(stream.read_u8()).await.expect(&head).into());
    }
    head
}

/// Fails the test if `future` hangs. The limit is below the proxy's default timeouts for clients and
/// responses.
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    let limited = tokio::time::timeout(Duration::from_secs(9), future);
    limited.await.expect("timed out")
}

pub async fn eventually(condition: impl Fn() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
