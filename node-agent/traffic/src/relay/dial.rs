//! Opens streams to the backends of one other node, over pooled connections.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use skiff_netns_proxy::{
    Dialer,
    accept::is_local_failure,
    netns::Namespace,
    remote::{self, Opener},
    succession,
};
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use skiff_socket::settle;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::{
    Connection, DEAD_PEER_TIMEOUT, HANDSHAKE_TIMEOUT, identity,
    wire::{self, Purpose, Request, Stream},
};

/// Timeouts for a reply on a pooled connection, after which a new one is tried, and for that new connection,
/// after which the tunnel is used. The proxy gives a backend one second if there are others.
const POOLED_REPLY_TIMEOUT: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for a new connection inside the tunnel, which may lead through a server.
const TUNNEL_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between attempts to reconnect to an unreachable agent.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// Limits on the number and the age of idle connections.
const MAX_IDLE_CONNECTIONS: usize = 32;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The agent of another node.
struct Agent {
    name: String,
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    /// The namespace in which connections to the agent are made.
    host: Arc<Namespace>,
    /// The last handshake found no common protocol version.
    is_incompatible: AtomicBool,
}

impl Agent {
    async fn connect(&self, deadline: Duration) -> io::Result<Connection> {
        let dial = async {
            let tcp = self.host.tcp_connect(self.address, None).await?;
            let name = ServerName::IpAddress(self.address.ip().into());
            super::tls::connect(Arc::clone(&self.tls), name, settle(tcp, DEAD_PEER_TIMEOUT)?).await
        };
        let connected = timeout(deadline, dial)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mismatch = connected
            .as_ref()
            .err()
            .filter(|error| error.kind() == io::ErrorKind::Unsupported);
        let was_incompatible = self.is_incompatible.swap(mismatch.is_some(), Relaxed);
        if !was_incompatible && let Some(error) = mismatch {
            warn!(node = self.name, %error, "cannot relay; connections take the tunnel");
        }
        connected
    }
}

/// The dialer for one other node.
pub(super) struct NodeDialer {
    agent: Arc<Agent>,
    /// Dials through the tunnel while the relay is unavailable.
    tunnel: Arc<dyn Dialer>,
    idle: Arc<Mutex<IdlePool>>,
    /// Pools or closes connections that are returned while no stream is being opened.
    _collector: AbortOnDropHandle<()>,
    /// Returns a connection to the pool after its stream.
    recycle: mpsc::UnboundedSender<Connection>,
    /// The task that reconnects to the agent. Until it succeeds, connections use the tunnel.
    reconnecting: Mutex<Option<AbortOnDropHandle<()>>>,
    /// How often that task has succeeded, here or in `in_tunnel`.
    reconnections: Arc<AtomicU32>,
    connect_timeout: Duration,
    /// Where the agent listens inside the tunnel.
    tunnel_address: Option<SocketAddr>,
    /// The dialer for `tunnel_address`, from its first use.
    in_tunnel: OnceLock<Box<Self>>,
}

struct IdlePool {
    connections: Vec<(Connection, Instant, Permit)>,
    returned: mpsc::UnboundedReceiver<Connection>,
}

impl IdlePool {
    /// Pools a connection if the pool and the budget have room.
    fn keep(&mut self, connection: Connection) {
        if self.connections.len() < MAX_IDLE_CONNECTIONS
            && let Ok(permit) = DESCRIPTORS.take(Pool::Cache, Holder::Process, 1)
        {
            self.connections.push((connection, Instant::now(), permit));
        }
    }

    fn poll_collect(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(connection) = ready!(self.returned.poll_recv(cx)) {
            self.keep(connection);
        }
        Poll::Ready(())
    }
}

impl NodeDialer {
    pub fn new(
        name: &str,
        address: SocketAddr,
        tls: Arc<ClientConfig>,
        host: Arc<Namespace>,
        tunnel: Arc<dyn Dialer>,
    ) -> Self {
        let (recycle, returned) = mpsc::unbounded_channel();
        let name = name.to_owned();
        let agent = Agent {
            name,
            address,
            tls,
            host,
            is_incompatible: AtomicBool::new(false),
        };
        let connections = Vec::new();
        let idle = Arc::new(Mutex::new(IdlePool {
            connections,
            returned,
        }));
        let collected = Arc::clone(&idle);
        let collect = std::future::poll_fn(move |cx| collected.lock().poll_collect(cx));
        Self {
            agent: Arc::new(agent),
            tunnel,
            idle,
            _collector: AbortOnDropHandle::new(succession::runtime().spawn(collect)),
            recycle,
            reconnecting: Mutex::new(None),
            reconnections: Arc::default(),
            connect_timeout: CONNECT_TIMEOUT,
            tunnel_address: None,
            in_tunnel: OnceLock::new(),
        }
    }

    /// Lets the streams of routes reach the agent at this address while its host is unreachable.
    pub fn with_tunnel_address(mut self, address: SocketAddr) -> Self {
        self.tunnel_address = Some(address);
        self
    }

    fn in_tunnel(&self) -> Option<&Self> {
        let address = self.tunnel_address?;
        let dialer = self.in_tunnel.get_or_init(|| {
            let tls = Arc::clone(&self.agent.tls);
            let node = self.tunnel.namespace(address.ip());
            let mut dialer = Self::new(self.name(), address, tls, node, Arc::clone(&self.tunnel));
            dialer.reconnections = Arc::clone(&self.reconnections);
            dialer.connect_timeout = TUNNEL_CONNECT_TIMEOUT;
            Box::new(dialer)
        });
        Some(dialer)
    }

    /// Returns a number that changes whenever the agent is reached again.
    pub fn reconnections(&self) -> u32 {
        self.reconnections.load(Relaxed)
    }

    /// Takes a connection from the pool. The peer may have closed it.
    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        while let Ok(connection) = idle.returned.try_recv() {
            idle.keep(connection);
        }
        // The oldest are in front.
        let expired = idle
            .connections
            .partition_point(|(_, since, _)| since.elapsed() >= IDLE_TIMEOUT);
        idle.connections.drain(..expired);
        idle.connections.pop().map(|(connection, ..)| connection)
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        &self.agent.name
    }

    /// Whether its agent shares no protocol version with this one.
    pub fn is_incompatible(&self) -> bool {
        self.agent.is_incompatible.load(Relaxed)
    }

    /// Whether the agent is unreachable, so that new connections bypass the relay.
    pub fn is_reconnecting(&self) -> bool {
        self.reconnecting
            .lock()
            .as_ref()
            .is_some_and(|task| !task.is_finished())
    }

    fn start_reconnecting(&self) {
        let agent = Arc::clone(&self.agent);
        let recycle = self.recycle.clone();
        let reconnections = Arc::clone(&self.reconnections);
        let task = tokio::spawn(async move {
            loop {
                sleep(RECONNECT_INTERVAL).await;
                // A failure is not logged, because the loop repeats it while connections take the tunnel.
                if let Ok(connection) = agent.connect(HANDSHAKE_TIMEOUT).await {
                    let _ = recycle.send(connection);
                    reconnections.fetch_add(1, Relaxed);
                    return;
                }
            }
        });
        *self.reconnecting.lock() = Some(AbortOnDropHandle::new(task));
    }

    fn stream(&self, connection: Connection) -> remote::Connection {
        remote::Connection::Stream(Box::new(Stream::new(connection, self.recycle.downgrade())))
    }
}

impl Opener for NodeDialer {
    fn open(&self, backend: SocketAddr, client: SocketAddr) -> BoxFuture<'_, io::Result<remote::Connection>> {
        Box::pin(async move {
            let request = Request {
                purpose: Purpose::Stream,
                backend,
                client,
            };
            if let Some(answer) = self.ask(request).await {
                return answer.map(|connection| self.stream(connection));
            }
            if identity::from_client(client).is_some()
                && let Some(dialer) = self.in_tunnel()
                && let Some(answer) = dialer.ask(request).await
            {
                return answer.map(|connection| dialer.stream(connection));
            }
            let source = self.tunnel.source(client.ip(), backend.ip());
            let namespace = self.tunnel.namespace(backend.ip());
            let socket = namespace.tcp_connect_as(backend, source).await?;
            Ok(remote::Connection::Socket(socket))
        })
    }
}

impl NodeDialer {
    /// Asks the agent to pre-dial; `None` if it cannot be reached, or the budget has no room for the request.
    pub async fn predial(&self, request: Request) -> Option<io::Result<()>> {
        let _permit = DESCRIPTORS
            .take(Pool::Relay, Holder::pod(request.client.ip()), 1)
            .ok()?;
        let answer = self.ask(request).await?;
        Some(answer.map(|connection| {
            let _ = self.recycle.send(connection);
        }))
    }

    /// Sends a request, and returns the connection if the agent accepts; `None` if it is unreachable.
    async fn ask(&self, request: Request) -> Option<io::Result<Connection>> {
        if self.is_reconnecting() {
            return None;
        }
        // No reply means that the peer has closed the connection, the backend is slow, or the agent is
        // unreachable. A new connection shows which.
        if let Some(mut connection) = self.take_idle()
            && let Ok(Ok(answer)) = timeout(POOLED_REPLY_TIMEOUT, wire::ask(&mut connection, request)).await
        {
            return Some(self.answered(connection, answer));
        }
        match self.agent.connect(self.connect_timeout).await {
            Ok(mut connection) => Some(match wire::ask(&mut connection, request).await {
                Ok(answer) => self.answered(connection, answer),
                Err(error) => Err(error),
            }),
            // Local resource exhaustion says nothing about the peer.
            Err(error) if is_local_failure(&error) => Some(Err(error)),
            Err(error) => {
                debug!(node = self.agent.name, address = %self.agent.address, %error, "no relay: the tunnel is taken");
                self.idle.lock().connections.clear();
                self.start_reconnecting();
                None
            }
        }
    }

    fn answered(&self, connection: Connection, answer: io::Result<()>) -> io::Result<Connection> {
        match answer {
            Ok(()) => Ok(connection),
            Err(error) => {
                let _ = self.recycle.send(connection);
                Err(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use skiff_netns_proxy::relay::MAX_CONNECT_TIME;
    use socket2::{SockRef, Socket};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        time,
    };

    use super::{
        super::{
            authenticate,
            testing::cut_off,
            tls::{Identity, PROTOCOL},
        },
        *,
    };

    /// The proxy's connect timeout for a backend.
    const PROXY_TIMEOUT: Duration = Duration::from_secs(1);
    const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 42, 3, 2)), 40_000);

    /// Dials from the test's namespace, and checks that it is asked about the client's address.
    struct Tunnel(Arc<Namespace>);

    impl Dialer for Tunnel {
        fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
            Arc::clone(&self.0)
        }

        fn source(&self, client: IpAddr, _: IpAddr) -> Option<IpAddr> {
            assert_eq!(client, CLIENT.ip());
            None
        }
    }

    async fn end_streams(
        stream: TcpStream,
        server: Arc<rustls::ServerConfig>,
        backend_delay: Arc<Mutex<Duration>>,
    ) -> io::Result<()> {
        let (_, mut connection) = authenticate(server, stream).await?;
        let (recycle, mut returned) = mpsc::unbounded_channel();
        loop {
            wire::read_request(&mut connection).await?;
            let pause = *backend_delay.lock();
            sleep(pause).await;
            wire::answer(&mut connection, Ok(())).await?;
            let mut stream = Stream::new(connection, recycle.downgrade());
            stream.shutdown().await?;
            stream.read_to_end(&mut Vec::new()).await?;
            drop(stream);
            connection = returned.try_recv().map_err(io::Error::other)?;
        }
    }

    /// A fake peer agent, which ends every stream at once, and a backend that is reachable through the
    /// "tunnel".
    struct FakePeer {
        /// The peer's listener and its accepted sockets.
        sockets: Arc<Mutex<Vec<Socket>>>,
        /// How long its backends take to accept.
        backend_delay: Arc<Mutex<Duration>>,
        backend: std::net::TcpListener,
        _agent: AbortOnDropHandle<()>,
    }

    impl FakePeer {
        async fn start() -> (Self, NodeDialer) {
            Self::speaking(vec![PROTOCOL.into()]).await
        }

        /// Starts with these ALPN protocols at the peer.
        async fn speaking(accepts: Vec<Vec<u8>>) -> (Self, NodeDialer) {
            let mut identity = Identity::generate("other");
            Arc::make_mut(&mut identity.server).alpn_protocols = accepts;
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let sockets = Arc::new(Mutex::new(vec![SockRef::from(&listener).try_clone().unwrap()]));
            let accepted = Arc::clone(&sockets);
            let server = Arc::clone(&identity.server);
            let backend_delay = Arc::new(Mutex::new(Duration::ZERO));
            let pause = Arc::clone(&backend_delay);
            let agent = tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    accepted.lock().push(SockRef::from(&stream).try_clone().unwrap());
                    tokio::spawn(end_streams(stream, Arc::clone(&server), Arc::clone(&pause)));
                }
            });
            let other = Self {
                sockets,
                backend_delay,
                backend: std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
                _agent: AbortOnDropHandle::new(agent),
            };
            let here = Namespace::current("test").unwrap();
            let tls = identity.client("other", None).unwrap();
            let tunnel = Arc::new(Tunnel(Arc::clone(&here)));
            let dialer = NodeDialer::new("other", address, tls, here, tunnel);
            (other, dialer)
        }

        /// Connects to the backend within `limit`, closes cleanly, and returns whether the relay carried the
        /// connection.
        async fn is_relayed(&self, dialer: &NodeDialer, limit: Duration) -> bool {
            let backend = self.backend.local_addr().unwrap();
            let opened = timeout(limit, dialer.open(backend, CLIENT)).await;
            match opened.expect("in time").unwrap() {
                remote::Connection::Socket(_) => false,
                remote::Connection::Stream(mut stream) => {
                    stream.shutdown().await.unwrap();
                    stream.read_to_end(&mut Vec::new()).await.unwrap();
                    true
                }
            }
        }

        /// Makes the agent unreachable. Without the permission for that, reports a skip and returns false.
        fn cut_off(&self) -> bool {
            self.sockets.lock().iter().all(cut_off)
        }
    }

    #[tokio::test]
    async fn connections_take_the_tunnel_once_nothing_gets_through_to_the_relay() {
        let (other, dialer) = FakePeer::start().await;
        for _ in 0..2 {
            assert!(other.is_relayed(&dialer, PROXY_TIMEOUT).await);
        }
        assert_eq!(other.sockets.lock().len(), 2, "one connection, kept");
        if !other.cut_off() {
            return;
        }
        for _ in 0..2 {
            assert!(!other.is_relayed(&dialer, PROXY_TIMEOUT).await);
        }
    }

    #[tokio::test]
    async fn a_backend_that_takes_its_time_is_waited_for_at_its_agent() {
        let (other, dialer) = FakePeer::start().await;
        assert!(other.is_relayed(&dialer, PROXY_TIMEOUT).await);
        *other.backend_delay.lock() = 2 * CONNECT_TIMEOUT;
        assert!(other.is_relayed(&dialer, MAX_CONNECT_TIME).await);
    }

    #[tokio::test]
    async fn no_connection_waits_for_a_relay_that_is_being_looked_for() {
        let (other, dialer) = FakePeer::start().await;
        if !other.cut_off() {
            return;
        }
        assert!(!other.is_relayed(&dialer, PROXY_TIMEOUT).await);
        time::pause();
        time::advance(RECONNECT_INTERVAL).await;
        time::resume();
        assert!(!other.is_relayed(&dialer, CONNECT_TIMEOUT / 2).await);
        for socket in &*other.sockets.lock() {
            socket.detach_filter().unwrap();
        }
        // The kernel retransmits the SYN after a second.
        let found = async {
            while !other.is_relayed(&dialer, CONNECT_TIMEOUT / 2).await {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(RECONNECT_INTERVAL, found).await.expect("found again");
    }

    #[tokio::test]
    async fn an_agent_without_a_common_version_is_reported_and_reached_by_the_tunnel() {
        for accepts in [
            vec![b"skiff-relay/99".into()],
            vec![b"skiff-relay/3".into()],
            Vec::new(),
        ] {
            let (other, dialer) = FakePeer::speaking(accepts).await;
            let error = dialer.agent.connect(HANDSHAKE_TIMEOUT).await.unwrap_err();
            assert!(
                error.to_string().contains("no common relay protocol version"),
                "{error}"
            );
            assert!(dialer.is_incompatible());
            assert!(!other.is_relayed(&dialer, MAX_CONNECT_TIME).await);
        }
    }

    #[tokio::test]
    async fn a_client_that_never_completes_the_handshake_is_disconnected() {
        for sent in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
            let (mut client, accepted) = super::super::testing::pair().await;
            client.write_all(sent).await.unwrap();
            time::pause();
            let handshake = authenticate(Identity::generate("other").server, accepted);
            let ended = timeout(2 * HANDSHAKE_TIMEOUT, handshake).await.unwrap();
            time::resume();
            assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert!(!matches!(client.read(&mut [0]).await, Ok(1)));
        }
    }
}
