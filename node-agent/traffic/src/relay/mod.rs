//! Service connections to backends of other nodes: the two agents relay them as streams over TLS, which costs
//! a fraction of what packets through the tunnel cost.
//!
//! ```text
//! client ─► proxy ═ dial ═ TLS over TCP, host to host ═ serve ═► socket in the node namespace ─► backend
//! ```
//!
//! While a host is unreachable, connections take the tunnel as packets. Those of routes use the relay inside
//! the tunnel instead, because only a request to the relay can name their [`identity`].
//!
//! A client may stop reading indefinitely, so a peer counts as dead only when it owes a response to data or a
//! keepalive. A peer without a Node gets no new streams, and its open streams end when another key has its
//! name. If the relay inside the tunnel fails too, routes dial through the tunnel, and policies see the
//! address of their node.

mod datagrams;
mod dial;
mod identity;
pub(crate) mod keys;
mod predial;
#[cfg(test)]
#[path = "../../../../lib/socket/src/testing.rs"]
mod testing;
mod tls;
mod transfer;
mod wire;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::RwLock;
use skiff_netns_proxy::{
    Dialer, Predial, Protocol,
    accept::{ShedCounter, SpareDescriptor, accept_all},
    exposition::Exposition,
    netns::Namespace,
    relay::{ByteCounts, MAX_CONNECT_TIME, abort},
    remote::{self, Opener},
    source::Origin,
    succession::{self, Phase, Task, sockets},
    udp,
};
use skiff_pod_network::{DualRange, PodNetwork};
use skiff_socket::budget::{DESCRIPTORS, Holder, Pool};
use skiff_socket::{BufferedSocket, settle};
use skiff_streaming::transfer::Transfers;
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};
use tracing::{debug, warn};

pub(crate) use self::identity::policy_address;
use self::{
    dial::NodeDialer,
    predial::Predials,
    tls::Identity,
    wire::{Purpose, Request, Stream},
};

/// A connection between two agents.
type Connection = tokio_rustls::TlsStream<BufferedSocket>;

/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a connection without a request is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The silence after which a peer counts as dead.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(20);

static SHED: ShedCounter = ShedCounter::new(
    "skiff_relay_connections_shed_total",
    "Connections of other agents reset for want of descriptors, or of a share of them",
);

/// Returns the counter of shed connections from other agents.
pub(crate) fn metrics() -> Exposition {
    SHED.metrics()
}

/// Another node, as the relay sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelayPeer {
    /// Name of the node.
    pub name: String,
    /// Addresses of its pods.
    pub range: DualRange,
    /// Where its agent listens.
    pub address: SocketAddr,
    /// The key of the node's certificate, if its Node names one.
    pub key: Option<String>,
}

/// Connects the proxy to backends: a local one from the node namespace, a remote one through the agent of its
/// node.
pub(crate) struct ClusterDialer {
    network: Arc<PodNetwork>,
    identity: RwLock<Arc<Identity>>,
    peers: RwLock<Peers>,
    pub keys: keys::NodeKeys,
    predials: Predials,
    transfers: Arc<Transfers>,
    /// The runtime of transfers, which change the image store and so must end when this agent retires.
    control: tokio::runtime::Handle,
}

/// The other nodes, each with its dialer.
#[derive(Default)]
struct Peers {
    all: Vec<(RelayPeer, Arc<NodeDialer>)>,
    /// Indexes into `all`, by the first address of each range. Ranges do not overlap.
    by_first: BTreeMap<IpAddr, usize>,
}

impl Peers {
    fn add(&mut self, peer: RelayPeer, dialer: Arc<NodeDialer>) {
        let ranges = peer.range.all().map(|range| (range.network(), self.all.len()));
        self.by_first.extend(ranges);
        self.all.push((peer, dialer));
    }

    /// Returns the node whose pod range contains `address`.
    fn at(&self, address: IpAddr) -> Option<&(RelayPeer, Arc<NodeDialer>)> {
        let (_, place) = self.by_first.range(..=address).next_back()?;
        self.all
            .get(*place)
            .filter(|(peer, _)| peer.range.contains(address))
    }
}

impl ClusterDialer {
    /// Creates a dialer without peers. `kubeconfig` holds the node's certificate.
    pub fn new(
        network: Arc<PodNetwork>,
        kubeconfig: &kube::config::Kubeconfig,
        transfers: Arc<Transfers>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            network,
            identity: RwLock::new(Arc::new(Identity::from_kubeconfig(kubeconfig)?)),
            peers: RwLock::default(),
            keys: keys::NodeKeys::default(),
            predials: Predials::default(),
            transfers,
            control: tokio::runtime::Handle::current(),
        })
    }

    /// Switches to the certificate in `kubeconfig`. Open streams are not affected.
    pub fn renew(&self, kubeconfig: &kube::config::Kubeconfig) -> anyhow::Result<()> {
        *self.identity.write() = Arc::new(Identity::from_kubeconfig(kubeconfig)?);
        for (peer, dialer) in &mut self.peers.write().all {
            *dialer = self.dialer(peer)?;
        }
        Ok(())
    }

    fn dialer(&self, peer: &RelayPeer) -> anyhow::Result<Arc<NodeDialer>> {
        let tls = self.identity().client(&peer.name, peer.key.as_deref())?;
        let network = Arc::clone(&self.network);
        let dialer = NodeDialer::new(&peer.name, peer.address, tls, self.network.host(), network);
        Ok(Arc::new(dialer.with_tunnel_address(peer.tunnel_address())))
    }

    /// Returns the nodes whose agents are unreachable, so that connections to their pods use the tunnel.
    pub fn unreached(&self) -> Vec<String> {
        self.names(|dialer| dialer.is_reconnecting() && !dialer.is_incompatible())
    }

    /// Returns the nodes whose agents share no relay protocol version with this one; connections to their
    /// pods use the tunnel too.
    pub fn incompatible(&self) -> Vec<String> {
        self.names(NodeDialer::is_incompatible)
    }

    fn names(&self, matches: impl Fn(&NodeDialer) -> bool) -> Vec<String> {
        let peers = self.peers.read();
        let matching = peers.all.iter().filter(|(_, dialer)| matches(dialer));
        matching.map(|(peer, _)| peer.name.clone()).collect()
    }

    fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identity.read())
    }

    /// Replaces the set of peers. Open streams are not affected.
    pub fn set_peers(&self, wanted: &[RelayPeer]) -> anyhow::Result<()> {
        let mut peers = self.peers.write();
        let mut new = Peers::default();
        for peer in wanted {
            let known = peers
                .at(peer.range.v4.network().into())
                .filter(|(known, _)| known == peer)
                .map(|(_, dialer)| Arc::clone(dialer));
            let dialer = match known {
                Some(dialer) => dialer,
                None => self.dialer(peer)?,
            };
            new.add(peer.clone(), dialer);
        }
        *peers = new;
        Ok(())
    }

    /// Listens for other agents on the host's `port`, or on any free one if that is taken. Returns the port,
    /// and a handle whose drop stops the listener.
    pub async fn serve(self: &Arc<Self>, port: u16) -> io::Result<(u16, Task)> {
        let host = self.network.host();
        let any = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        // The socket is named by its purpose instead of its port, because the predecessor may have had to
        // choose another port.
        let name = format!("relay/{}/any", host.id()?);
        let listener = match sockets::claim(&name) {
            Some(inherited) => inherited.into(),
            None => match host.tcp_listener(any(port)).await {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => host.tcp_listener(any(0)).await?,
                other => other?,
            },
        };
        sockets::offer(name, &listener);
        let listener = succession::in_runtime(|| TcpListener::from_std(listener))?;
        let port = listener.local_addr()?.port();
        Ok((port, self.accept(listener, |_, _| true)))
    }

    /// Listens for other agents inside the tunnel, until the returned task is dropped. Pods can connect there
    /// too, and are reset.
    pub async fn serve_in_tunnel(self: &Arc<Self>) -> io::Result<Task> {
        let address = SocketAddr::from((self.network.node_address().v4, udp::relay::PORT));
        let listener = sockets::tcp_listener(&self.network.node(), address).await?;
        Ok(self.accept(listener, Self::is_node))
    }

    /// Whether `sender` has the address from which another node's agent dials through the tunnel.
    fn is_node(&self, sender: SocketAddr) -> bool {
        let peers = self.peers.read();
        peers
            .at(sender.ip())
            .is_some_and(|(peer, _)| peer.relays_from(sender))
    }

    /// Serves the connections whose source `may_be_agent`.
    fn accept(self: &Arc<Self>, listener: TcpListener, may_be_agent: fn(&Self, SocketAddr) -> bool) -> Task {
        let dialer = Arc::clone(self);
        Task::serve(async move {
            let serve = |stream: TcpStream, from: SocketAddr| {
                if !may_be_agent(&dialer, from) {
                    abort(&stream);
                    return;
                }
                // The second descriptor is for the backend.
                let Ok(permit) = DESCRIPTORS.take(Pool::Relay, Holder::outside(from.ip()), 2) else {
                    SHED.add();
                    abort(&stream);
                    return;
                };
                let dialer = Arc::clone(&dialer);
                tokio::spawn(async move {
                    let _permit = permit;
                    if let Err(error) = dialer.serve_agent(stream, from.ip()).await {
                        debug!(%from, %error, "a connection of another agent ended");
                    }
                });
            };
            let shed = || {
                warn!("reset a peer agent's connection: too many open files");
                SHED.add();
            };
            accept_all(listener, &SpareDescriptor::default(), shed, serve).await;
        })
    }

    /// Serves one connection of another agent: one stream after another.
    async fn serve_agent(&self, stream: TcpStream, from: IpAddr) -> io::Result<()> {
        let server = Arc::clone(&self.identity().server);
        let (node, mut connection) = authenticate(server, stream).await?;
        let key = tls::peer_key(tls::peer_certificate(&connection));
        if transfer::is_transfer(&connection) {
            return self.serve_transfer(&node, &key, connection).await;
        }
        let (home, mut returned) = mpsc::unbounded_channel();
        // The first request gets a grace period at a handover. The peer repeats a request that a pooled
        // connection drops, but not the first of a new connection.
        let mut grace = Some(HANDSHAKE_TIMEOUT);
        loop {
            let grace = grace.take();
            let replaced = async {
                succession::reached(Phase::Draining).await;
                if let Some(grace) = grace {
                    tokio::time::sleep(grace).await;
                }
            };
            let read_request = tokio::select! {
                biased;
                () = replaced => return Ok(()),
                read = timeout(IDLE_TIMEOUT, wire::read_request(&mut connection)) => read,
            };
            let Ok(request) = read_request else { return Ok(()) };
            let request = request?;
            let dial = async {
                self.keys.check(&node, &key)?;
                match request.purpose {
                    Purpose::Stream => self.dial(&node, request).await.map(Some),
                    Purpose::Predial => self.predial_for(&node, from, request).await.map(|()| None),
                }
            };
            let dialled = tokio::select! {
                dialled = dial => dialled,
                // The peer sends nothing before the reply, so it has given up.
                _ = connection.read_u8() => return Ok(()),
            };
            wire::answer(&mut connection, dialled.as_ref().map(drop)).await?;
            let Ok(Some(backend)) = dialled else { continue };
            let far = Stream::new(connection, home.downgrade());
            let moved = ByteCounts::default();
            // The other node pools the streams of routes and knows nothing of this node's rules, so a stream
            // must end for a new policy to hold.
            let is_pooled = identity::from_client(request.client).is_some();
            let flow = identity::flow(request.client, request.backend);
            tokio::select! {
                relayed = remote::relay(&backend, Box::new(far), &moved) => relayed?,
                () = self.network.denied(flow), if is_pooled => return Err(io::ErrorKind::PermissionDenied.into()),
                () = self.keys.replaced(&node, &key) => return Err(io::ErrorKind::PermissionDenied.into()),
            };
            let back = returned.try_recv();
            connection = back.map_err(|_| io::Error::from(io::ErrorKind::ConnectionReset))?;
        }
    }

    /// Connects to a local backend with the client's address. The peer times out sooner if there are other
    /// backends.
    async fn dial(&self, node: &str, request: Request) -> io::Result<TcpStream> {
        let Request { backend, client, .. } = request;
        if !self.may_speak_for(node, client.ip()) || !self.admits(client, backend) {
            return Err(io::Error::from_raw_os_error(libc::EACCES));
        }
        if self.network.pod(backend.ip()).is_none() {
            return Err(io::Error::from_raw_os_error(libc::EHOSTUNREACH));
        }
        timeout(MAX_CONNECT_TIME, self.network.connect_for(client.ip(), backend)).await?
    }

    /// Whether the network policies of a local backend let a client of any node connect. A loopback client
    /// has no privileges here.
    pub fn admits(&self, client: SocketAddr, backend: SocketAddr) -> bool {
        self.network.allows(identity::flow(client, backend))
    }

    /// Returns the generation of the pooled connections of `client` to `backend`, as
    /// [`skiff_ingress::Connector::generation`] describes it.
    pub fn generation(&self, client: SocketAddr, backend: SocketAddr) -> Option<u32> {
        let peers = self.peers.read();
        match peers.at(backend.ip().to_canonical()) {
            // The backend's node ends the streams that it no longer admits, but not the connections that
            // have bypassed its relay.
            Some((_, dialer)) => Some(dialer.reconnections()),
            None => self.admits(client, backend).then_some(0),
        }
    }

    /// Whether `node` may name `client`. A node may name its own pods as clients, and any address outside the
    /// cluster.
    fn may_speak_for(&self, node: &str, client: IpAddr) -> bool {
        let peers = self.peers.read();
        let owner = peers.at(client.to_canonical());
        owner.map_or(!self.network.has(client), |(peer, _)| peer.name == node)
    }
}

/// Completes the TLS handshake with another agent within [`HANDSHAKE_TIMEOUT`]; returns its node's name.
async fn authenticate(
    server: Arc<rustls::ServerConfig>,
    stream: TcpStream,
) -> io::Result<(String, Connection)> {
    let accept = tls::accept(server, settle(stream, DEAD_PEER_TIMEOUT)?);
    let accepted = timeout(HANDSHAKE_TIMEOUT, accept).await??;
    let certificate = tls::peer_certificate(&accepted);
    let node = tls::node_of(certificate.ok_or(io::ErrorKind::PermissionDenied)?)?;
    Ok((node, accepted))
}

impl Dialer for ClusterDialer {
    fn namespace(&self, backend: IpAddr) -> Arc<Namespace> {
        self.network.namespace(backend)
    }

    fn remote(&self, backend: IpAddr) -> Option<Arc<dyn Opener>> {
        let peers = self.peers.read();
        let (_, dialer) = peers.at(backend.to_canonical())?;
        Some(Arc::clone(dialer) as Arc<dyn Opener>)
    }

    fn source(&self, client: IpAddr, backend: IpAddr) -> Option<IpAddr> {
        self.network.source(client, backend)
    }

    fn origin(&self, client: IpAddr) -> Origin {
        self.network.origin(client)
    }

    fn datagram_relay(&self, client: IpAddr, backend: IpAddr) -> Option<SocketAddr> {
        self.find_datagram_relay(client, backend)
    }

    fn allows(&self, protocol: Protocol, client: SocketAddr, backend: SocketAddr) -> bool {
        // Such a client marks a request that a predecessor has handed over.
        if identity::from_client(client).is_some() {
            return self.admits(client, backend);
        }
        Dialer::allows(&*self.network, protocol, client, backend)
    }

    fn predial_remote(&self, client: IpAddr, to: SocketAddr) -> BoxFuture<'_, Predial> {
        Box::pin(self.predial_at_owner(client, to))
    }
}
