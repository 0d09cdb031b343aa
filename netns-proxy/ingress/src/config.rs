//! Settings that are fixed for the life of a proxy.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use ipnet::IpNet;
use skiff_netns_proxy::{Withheld, hold::Via, remote::Connection};
use skiff_socket::budget::{Budget, DESCRIPTORS};

/// Limit on the header section of a request or response, with its first line.
pub(crate) const MAX_HEADER_BYTES: usize = 64 * 1024;

/// The most to which a rule can raise that limit for responses. No budget counts a head while it arrives, so
/// it may hold no more than the window of an HTTP/2 stream does.
pub(crate) const MAX_RAISED_HEADER_BYTES: usize = 256 * 1024;

const MAX_DEFAULT_THREADS: usize = 8;

/// Opens connections to backends.
pub trait Connector: Send + Sync + 'static {
    /// Connects to `backend`. The connection is pooled and carries the requests of many clients.
    ///
    /// Runs on a proxy thread, whose runtime and tasks end with the [`Server`](crate::Server). Cancelled on
    /// timeout.
    ///
    /// # Errors
    /// After an error the request goes to another backend, and `backend` is ejected for a while, unless the
    /// error is a shortage on a node.
    fn connect(&self, backend: SocketAddr, reach: Reach) -> BoxFuture<'_, io::Result<Connection>>;

    /// Returns the generation of the connections to `backend` that may be used again, or `None` if a new one
    /// must be opened. A pooled connection outlives the check that admitted it, so this is asked for every
    /// request.
    fn generation(&self, _backend: SocketAddr, _reach: Reach) -> Option<u32> {
        Some(0)
    }

    /// Whether the source address of a client is forged. Its connection is then reset before any access rule
    /// sees that address.
    fn is_forged(&self, _client: IpAddr) -> bool {
        false
    }
}

/// The right by which a route uses a backend. Network policies tell these apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Reach {
    /// The backend's owner has named it, or has granted the reference.
    #[default]
    Own,
    /// Someone else has named it as a backend.
    Foreign,
    /// Someone else has named it as an authentication server.
    ForeignAuth,
}

impl From<Reach> for Via {
    fn from(reach: Reach) -> Self {
        match reach {
            Reach::Own => Self::OwnRoute,
            Reach::Foreign => Self::ForeignRoute,
            Reach::ForeignAuth => Self::ForeignAuth,
        }
    }
}

/// Answers pending ACME HTTP-01 challenges.
pub trait Challenges: Send + Sync + 'static {
    /// Returns the key authorization, or `None` to leave the request to the routes. Any client can cause
    /// calls. `site_address` is set if the request came to an address that one site has for itself.
    fn answer<'a>(
        &'a self,
        host: &'a str,
        token: &'a str,
        site_address: Option<std::net::IpAddr>,
    ) -> BoxFuture<'a, Option<String>>;
}

/// An amount of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes.
    pub bytes: u64,
    /// Inodes.
    pub inodes: u64,
}

/// The eviction thresholds of a node, which buffered bodies must stay clear of.
pub trait DiskFloor: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the free space below which the node evicts pods, on a file system of this `size`.
    fn for_size(&self, size: DiskSpace) -> DiskSpace;
}

/// A floor that is the same for every file system.
impl DiskFloor for DiskSpace {
    fn for_size(&self, _: DiskSpace) -> DiskSpace {
        *self
    }
}

/// Proxy settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// Peers whose `Forwarded` and `X-Forwarded-*` headers are kept. Default: none.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether each connection from a trusted proxy begins with a PROXY protocol header, which names its
    /// client. Default: no.
    pub proxy_protocol: bool,
    /// An address that hides those of many clients. It passes address rules only if they allow exactly it, or
    /// all. Default: none.
    pub shared_address: Option<IpAddr>,
    /// The addresses whose clients are reset, because they are a load balancer's. Default: none.
    pub withheld: Arc<Withheld>,
    /// Worker threads. Default: one per core, up to eight.
    pub threads: usize,
    /// Timeouts.
    pub timeouts: Timeouts,
    /// The budget that connections draw their descriptors from. Default: the process's.
    pub budget: &'static Budget,
    /// The bytes that the requests in progress of all clients may hold. Unread responses may hold as much
    /// again, and the buffers of HTTP/1 connections a quarter. Default: 256 MiB.
    pub memory: usize,
    /// The directory on whose file system request bodies are buffered. Default: that for temporary files.
    pub buffer_dir: PathBuf,
    /// The most bytes that buffered bodies may hold there, however much space is free. Default: 64 GiB.
    pub buffer_bytes: u64,
    /// The space that buffered bodies leave free there, with a margin. Default: only the margin.
    pub buffer_floor: Arc<dyn DiskFloor>,
    /// The file that gets a line for each request. Default: none.
    pub access_log: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            shared_address: None,
            withheld: Arc::default(),
            threads: cores.min(MAX_DEFAULT_THREADS),
            timeouts: Timeouts::default(),
            budget: &DESCRIPTORS,
            memory: 256 << 20,
            buffer_dir: std::env::temp_dir(),
            buffer_bytes: 64 << 30,
            buffer_floor: Arc::new(DiskSpace::default()),
            access_log: None,
        }
    }
}

/// Timeouts. None limits a response body or an upgraded connection that is merely quiet.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For the PROXY protocol header of a trusted proxy. Default: 5 s.
    pub proxy_header: Duration,
    /// For a client's TLS handshake. Default: 10 s.
    pub tls_handshake: Duration,
    /// For a request's headers, from their first byte or from the start of the connection. Default: 30 s.
    pub request_header: Duration,
    /// For a client that has no request open, or does not read its response. Default: 75 s.
    pub idle: Duration,
    /// For one attempt to connect to a backend. Default: 3 s.
    pub connect: Duration,
    /// The wait for response headers, from the last progress of the request body, except for gRPC. Zero
    /// disables it. Default: 60 s.
    pub response_header: Duration,
    /// For an unused pooled connection, unless its backend announces less. Default: 30 s.
    pub backend_idle: Duration,
    /// How long an HTTP/1 client may be idle during a [drain](crate::Proxy::drain). Default: 5 s.
    pub drain_idle: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            proxy_header: Duration::from_secs(5),
            tls_handshake: Duration::from_secs(10),
            request_header: Duration::from_secs(30),
            idle: Duration::from_secs(75),
            connect: Duration::from_secs(3),
            response_header: Duration::from_secs(60),
            backend_idle: Duration::from_secs(30),
            drain_idle: Duration::from_secs(5),
        }
    }
}
