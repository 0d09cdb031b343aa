//! Streams to the backends of one other node, over connections that are kept.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use skiff_netns_proxy::{
    accept::is_exhaustion,
    budget::{DESCRIPTORS, Holder, Permit, Pool},
    netns::Namespace,
    remote::{self, Opener},
};
use skiff_node_client::socket::settle;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsConnector, TlsStream};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::{
    GONE_AFTER, HANDSHAKE_DEADLINE,
    version::{self, Version},
    wire::{self, Connection, Purpose, Question, Stream},
};

/// How long an answer on a connection that was kept may take before a new one is tried, and how long another agent may take to accept
/// that before the tunnel is taken instead. The proxy gives a backend a second if there are others.
const PATIENCE_WITH_KEPT: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_millis(500);
/// How often an agent that can't be reached is looked for.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Connections kept without a stream, and for how long.
const MOST_IDLE: usize = 32;
const LONGEST_IDLE: Duration = Duration::from_secs(60);

/// The agent of another node.
struct Agent {
    name: String,
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    /// Where connections to it are made.
    host: Arc<Namespace>,
    /// The last handshake found no common protocol version.
    is_incompatible: AtomicBool,
}

impl Agent {
    async fn connect(&self, deadline: Duration) -> io::Result<Connection> {
        let dial = async {
            let tcp = self.host.tcp_connect(self.address, None).await?;
            let name = ServerName::IpAddress(self.address.ip().into());
            let tls = TlsConnector::from(Arc::clone(&self.tls))
                .connect(name, settle(tcp, GONE_AFTER)?)
                .await
                .map_err(version::explain)?;
            io::Result::Ok(TlsStream::from(tls))
        };
        let connected = timeout(deadline, dial)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mismatch = connected
            .as_ref()
            .err()
            .filter(|error| error.kind() == io::ErrorKind::Unsupported);
        let was_incompatible = self.is_incompatible.swap(mismatch.is_some(), Relaxed);
        if let Some(error) = mismatch.filter(|_| !was_incompatible) {
            warn!(node = self.name, %error, "cannot relay; connections take the tunnel");
        }
        connected
    }
}

/// Where connections of a client that take the tunnel begin.
pub(super) type Origin = Box<dyn Fn(IpAddr) -> Arc<Namespace> + Send + Sync>;

/// The way to one other node.
pub(super) struct NodeDialer {
    agent: Arc<Agent>,
    origin: Origin,
    idle: Arc<Mutex<Idle>>,
    /// Counts or closes connections that come home while no stream is opened.
    _collector: AbortOnDropHandle<()>,
    /// Connections come home here after their stream.
    home: mpsc::UnboundedSender<Connection>,
    /// Looks for the agent. Until it has found it, connections take the tunnel.
    looking: Mutex<Option<AbortOnDropHandle<()>>>,
}

struct Idle {
    connections: Vec<(Connection, Instant, Permit)>,
    returned: mpsc::UnboundedReceiver<Connection>,
}

impl Idle {
    /// Keeps a connection if there is room for it here and in the budget.
    fn keep(&mut self, connection: Connection) {
        if self.connections.len() < MOST_IDLE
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
        origin: Origin,
    ) -> Self {
        let (home, returned) = mpsc::unbounded_channel();
        let name = name.to_owned();
        let agent = Agent {
            name,
            address,
            tls,
            host,
            is_incompatible: AtomicBool::new(false),
        };
        let connections = Vec::new();
        let idle = Arc::new(Mutex::new(Idle {
            connections,
            returned,
        }));
        let collected = Arc::clone(&idle);
        let collect = std::future::poll_fn(move |cx| collected.lock().poll_collect(cx));
        Self {
            agent: Arc::new(agent),
            origin,
            idle,
            _collector: AbortOnDropHandle::new(tokio::spawn(collect)),
            home,
            looking: Mutex::new(None),
        }
    }

    /// A connection that has carried a stream already; it may have been closed by the other side.
    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        while let Ok(connection) = idle.returned.try_recv() {
            idle.keep(connection);
        }
        // The oldest are in front.
        let expired = idle
            .connections
            .partition_point(|(_, since, _)| since.elapsed() >= LONGEST_IDLE);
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

    /// Connections that begin now have no use for the relay.
    pub fn is_looking(&self) -> bool {
        self.looking
            .lock()
            .as_ref()
            .is_some_and(|task| !task.is_finished())
    }

    fn look(&self) {
        let (agent, home) = (Arc::clone(&self.agent), self.home.clone());
        let task = tokio::spawn(async move {
            loop {
                sleep(LOOK_EVERY).await;
                if let Ok(connection) = agent.connect(HANDSHAKE_DEADLINE).await {
                    let _ = home.send(connection);
                    return;
                }
            }
        });
        *self.looking.lock() = Some(AbortOnDropHandle::new(task));
    }

    fn stream(&self, connection: Connection) -> remote::Connection {
        remote::Connection::Stream(Box::new(Stream::new(connection, self.home.downgrade())))
    }
}

#[async_trait]
impl Opener for NodeDialer {
    async fn open(&self, backend: SocketAddr, client: SocketAddr) -> io::Result<remote::Connection> {
        let question = Question {
            purpose: Purpose::Stream,
            backend,
            client,
        };
        if let Some(answer) = self.ask(question).await {
            return answer.map(|connection| self.stream(connection));
        }
        let socket = (self.origin)(client.ip()).tcp_connect(backend, None).await?;
        Ok(remote::Connection::Socket(socket))
    }
}

impl NodeDialer {
    /// Asks the agent to pre-dial; `None` if it cannot be reached, or the budget has no room for the question.
    pub async fn predial(&self, question: Question) -> Option<io::Result<()>> {
        let _permit = DESCRIPTORS
            .take(Pool::Relay, Holder::pod(question.client.ip()), 1)
            .ok()?;
        let answer = self.ask(question).await?;
        Some(answer.map(|connection| drop(self.home.send(connection))))
    }

    /// Asks the agent, and returns the connection if it accepts. None: it can't be reached.
    async fn ask(&self, question: Question) -> Option<io::Result<Connection>> {
        if self.is_looking() {
            return None;
        }
        // Without an answer the other side has closed it, the backend takes its time, or nothing gets to the agent any more: a new
        // connection tells.
        if let Some(mut connection) = self.take_idle()
            && let Ok(Ok(answer)) = timeout(PATIENCE_WITH_KEPT, ask_on(&mut connection, question)).await
        {
            return Some(self.answered(connection, answer));
        }
        match self.agent.connect(PATIENCE).await {
            Ok(mut connection) => Some(match ask_on(&mut connection, question).await {
                Ok(answer) => self.answered(connection, answer),
                Err(error) => Err(error),
            }),
            // This node's shortage says nothing about the other.
            Err(error) if is_exhaustion(&error) => Some(Err(error)),
            Err(error) => {
                debug!(node = self.agent.name, address = %self.agent.address, %error, "no relay: the tunnel is taken");
                self.idle.lock().connections.clear();
                self.look();
                None
            }
        }
    }

    fn answered(&self, connection: Connection, answer: io::Result<()>) -> io::Result<Connection> {
        match answer {
            Ok(()) => Ok(connection),
            Err(error) => {
                let _ = self.home.send(connection);
                Err(error)
            }
        }
    }
}

/// Like [`wire::ask`], but answers `Unsupported` itself if the connection's version lacks the question.
async fn ask_on(connection: &mut Connection, question: Question) -> io::Result<io::Result<()>> {
    let version = Version::negotiated(connection.get_ref().1.alpn_protocol());
    if question.purpose == Purpose::Predial && version < Version::V2 {
        return Ok(Err(io::ErrorKind::Unsupported.into()));
    }
    wire::ask(connection, question).await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use base64::{Engine as _, prelude::BASE64_STANDARD};
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
    use serde_json::json;
    use skiff_netns_proxy::relay::MAX_CONNECT_TIME;
    use socket2::{SockRef, Socket};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        time,
    };

    use super::{
        super::{authenticate, testing::cut_off, tls::Identity},
        *,
    };

    /// What the proxy gives a backend.
    const CALLER: Duration = Duration::from_secs(1);
    const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 42, 3, 2)), 40_000);

    fn identity(node: &str) -> Identity {
        let mut authority = CertificateParams::default();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().unwrap();
        let ca = authority.self_signed(&authority_key).unwrap();
        let mut params = CertificateParams::default();
        let name = format!("system:node:{node}");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::new(authority, authority_key);
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let encode = |pem: String| BASE64_STANDARD.encode(pem);
        let kubeconfig = json!({
            "clusters": [{"name": "c", "cluster": {"certificate-authority-data": encode(ca.pem())}}],
            "users": [{"name": "u", "user": {
                "client-certificate-data": encode(certificate.pem()),
                "client-key-data": encode(key.serialize_pem()),
            }}],
        });
        Identity::of(&serde_json::from_value(kubeconfig).unwrap()).unwrap()
    }

    async fn end_streams(
        stream: TcpStream,
        server: Arc<rustls::ServerConfig>,
        backend_takes: Arc<Mutex<Duration>>,
    ) -> io::Result<()> {
        let (_, mut connection) = authenticate(server, stream).await?;
        let (home, mut returned) = mpsc::unbounded_channel();
        loop {
            let question = wire::asked(&mut connection).await?;
            let pause = *backend_takes.lock();
            sleep(pause).await;
            wire::answer(&mut connection, Ok(())).await?;
            if question.purpose == Purpose::Predial {
                continue;
            }
            let mut stream = Stream::new(connection, home.downgrade());
            stream.shutdown().await?;
            stream.read_to_end(&mut Vec::new()).await?;
            drop(stream);
            connection = returned.try_recv().map_err(io::Error::other)?;
        }
    }

    /// Another agent, which ends every stream at once, and a backend that can be reached by the "tunnel".
    struct Other {
        /// Its listener and what it has accepted.
        sockets: Arc<Mutex<Vec<Socket>>>,
        /// How long its backends take to accept.
        backend_takes: Arc<Mutex<Duration>>,
        backend: std::net::TcpListener,
        _agent: AbortOnDropHandle<()>,
    }

    impl Other {
        async fn start() -> (Self, NodeDialer) {
            Self::speaking(Version::protocols(), Version::protocols()).await
        }

        /// With these ALPN protocols at the other agent and at the dialler.
        async fn speaking(accepts: Vec<Vec<u8>>, offers: Vec<Vec<u8>>) -> (Self, NodeDialer) {
            let mut identity = identity("other");
            Arc::make_mut(&mut identity.server).alpn_protocols = accepts;
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let sockets = Arc::new(Mutex::new(vec![SockRef::from(&listener).try_clone().unwrap()]));
            let (accepted, server) = (Arc::clone(&sockets), Arc::clone(&identity.server));
            let backend_takes = Arc::new(Mutex::new(Duration::ZERO));
            let pause = Arc::clone(&backend_takes);
            let agent = tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    accepted.lock().push(SockRef::from(&stream).try_clone().unwrap());
                    tokio::spawn(end_streams(stream, Arc::clone(&server), Arc::clone(&pause)));
                }
            });
            let other = Self {
                sockets,
                backend_takes,
                backend: std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
                _agent: AbortOnDropHandle::new(agent),
            };
            let here = Namespace::current("test").unwrap();
            let mut tls = identity.client("other", None).unwrap();
            Arc::make_mut(&mut tls).alpn_protocols = offers;
            let origin = Arc::clone(&here);
            let of_client = move |client: IpAddr| {
                assert_eq!(client, CLIENT.ip());
                Arc::clone(&origin)
            };
            let dialer = NodeDialer::new("other", address, tls, here, Box::new(of_client));
            (other, dialer)
        }

        /// Whether a connection to the backend, which must come in time, came by the relay. It is ended in order.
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

        /// From now on nothing gets to the agent; false, and reported as a skip, where we may not do that.
        fn cut_off(&self) -> bool {
            self.sockets.lock().iter().all(cut_off)
        }
    }

    #[tokio::test]
    async fn connections_take_the_tunnel_once_nothing_gets_through_to_the_relay() {
        let (other, dialer) = Other::start().await;
        for _ in 0..2 {
            assert!(other.is_relayed(&dialer, CALLER).await);
        }
        assert_eq!(other.sockets.lock().len(), 2, "one connection, kept");
        if !other.cut_off() {
            return;
        }
        for _ in 0..2 {
            assert!(!other.is_relayed(&dialer, CALLER).await);
        }
    }

    #[tokio::test]
    async fn a_backend_that_takes_its_time_is_waited_for_at_its_agent() {
        let (other, dialer) = Other::start().await;
        assert!(other.is_relayed(&dialer, CALLER).await);
        *other.backend_takes.lock() = 2 * PATIENCE;
        assert!(other.is_relayed(&dialer, MAX_CONNECT_TIME).await);
    }

    #[tokio::test]
    async fn no_connection_waits_for_a_relay_that_is_being_looked_for() {
        let (other, dialer) = Other::start().await;
        if !other.cut_off() {
            return;
        }
        assert!(!other.is_relayed(&dialer, CALLER).await);
        time::pause();
        time::advance(LOOK_EVERY).await;
        time::resume();
        assert!(!other.is_relayed(&dialer, PATIENCE / 2).await);
        for socket in &*other.sockets.lock() {
            socket.detach_filter().unwrap();
        }
        // The kernel asks again after a second.
        let found = async {
            while !other.is_relayed(&dialer, PATIENCE / 2).await {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(LOOK_EVERY, found).await.expect("found again");
    }

    #[tokio::test]
    async fn an_agent_without_alpn_relays_in_both_directions_and_is_never_asked_to_predial() {
        let new = Version::protocols;
        for (accepts, offers, predials) in [
            (new(), new(), true),
            (Vec::new(), new(), false),
            (new(), Vec::new(), false),
        ] {
            let (other, dialer) = Other::speaking(accepts, offers).await;
            let question = Question {
                purpose: Purpose::Predial,
                backend: CLIENT,
                client: CLIENT,
            };
            assert_eq!(dialer.predial(question).await.unwrap().is_ok(), predials);
            assert!(other.is_relayed(&dialer, MAX_CONNECT_TIME).await);
        }
    }

    #[tokio::test]
    async fn an_agent_without_a_common_version_is_reported_and_reached_by_the_tunnel() {
        let (other, dialer) = Other::speaking(vec![b"skiff-relay/99".into()], Version::protocols()).await;
        let error = dialer.agent.connect(HANDSHAKE_DEADLINE).await.unwrap_err();
        assert!(
            error.to_string().contains("no common relay protocol version"),
            "{error}"
        );
        assert!(dialer.is_incompatible());
        assert!(!other.is_relayed(&dialer, MAX_CONNECT_TIME).await);
    }

    #[tokio::test]
    async fn a_client_that_never_completes_the_handshake_is_disconnected() {
        for sent in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
            let (mut client, accepted) = super::super::testing::pair().await;
            client.write_all(sent).await.unwrap();
            time::pause();
            let handshake = authenticate(identity("other").server, accepted);
            let ended = timeout(2 * HANDSHAKE_DEADLINE, handshake).await.unwrap();
            time::resume();
            assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
            assert!(!matches!(client.read(&mut [0]).await, Ok(1)));
        }
    }
}
