//! UDP: a flow per client, each with a socket connected to its backend.
//!
//! Flows end after `IDLE` without a datagram in either direction, earlier if others need their slot, when
//! their backend leaves the service, or when the backend's host reports the port unreachable; the client's
//! next datagram then begins a new one. A flow to a pod of another node may go through that node's [`relay`].

pub mod relay;

use std::{
    collections::HashMap,
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsRawFd,
    sync::Arc,
    time::{Duration, Instant as Clock},
};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, SockaddrIn6, SockaddrLike, SockaddrStorage,
    recvmsg, sendmsg, setsockopt, sockopt,
};
use parking_lot::Mutex;
use skiff_socket::budget::{Holder, Pool};
use socket2::SockRef;
use tokio::{
    io::Interest,
    net::UdpSocket,
    time::{Instant, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::{
    accept::is_local_failure,
    balance::Requester,
    hold::Via,
    metrics::add,
    netns::{Locality, Namespace},
    port::{ConnectionGuard, Shared},
    pump::with_scratch,
    share::{Share, SlotLimiter},
    succession::{self, Phase, in_runtime, sockets},
};

/// How long a flow lives without a datagram in either direction.
pub(crate) const IDLE: Duration = Duration::from_secs(60);

/// Flows per listener: each costs a descriptor.
const MAX_FLOWS: usize = 8192;

/// The limit on the flows of one client address, so that a flood from many ports of one pod leaves room for
/// the others.
const MAX_FLOWS_PER_CLIENT: usize = 2048;

/// The number of flows from which a client evicts only its own.
const HEAVY_CLIENT: usize = 64;

/// The idle time after which a flow may be evicted when no slot is free. It is short, because resolvers start
/// a flow per query.
const MIN_IDLE: Duration = Duration::from_secs(1);

/// Interval between eviction scans, so that a flood does not cause a scan of all flows per datagram.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);

/// Datagrams taken in one go before other tasks of the thread get their turn.
const ROUNDS: usize = 64;

/// A listening UDP socket that replies from the address that the client sent to.
pub(crate) struct ServiceSocket {
    socket: UdpSocket,
    /// Whether the socket is bound to all addresses; each datagram then carries its destination address.
    wildcard: bool,
}

/// Listens on `address` in `namespace`.
pub(crate) async fn listen(
    namespace: &Namespace,
    address: SocketAddr,
    locality: Locality,
) -> io::Result<ServiceSocket> {
    let socket = sockets::udp_socket(namespace, address, locality).await?;
    let socket = in_runtime(|| UdpSocket::from_std(socket))?;
    let wildcard = address.ip().is_unspecified();
    match address {
        SocketAddr::V4(_) if wildcard => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) if wildcard => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        _ => {}
    }
    Ok(ServiceSocket { socket, wildcard })
}

/// A flow's client, and its destination address if the socket has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Key {
    client: SocketAddr,
    asked: Option<IpAddr>,
}

impl ServiceSocket {
    fn try_recv(&self, buffer: &mut [u8]) -> io::Result<(usize, Key)> {
        if !self.wildcard {
            let (length, client) = self.socket.try_recv_from(buffer)?;
            return Ok((length, Key { client, asked: None }));
        }
        self.socket.try_io(Interest::READABLE, || {
            let mut slices = [IoSliceMut::new(buffer)];
            let mut control = nix::cmsg_space!(libc::in6_pktinfo);
            let received = recvmsg::<SockaddrStorage>(
                self.socket.as_raw_fd(),
                &mut slices,
                Some(&mut control),
                MsgFlags::MSG_DONTWAIT,
            )?;
            let client = received.address.as_ref().and_then(skiff_socket::ip_address);
            let client = client.ok_or(io::ErrorKind::InvalidData)?;
            let asked = received.cmsgs()?.find_map(|message| match message {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(Ipv4Addr::from(u32::from_be(info.ipi_spec_dst.s_addr)).into())
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    Some(Ipv6Addr::from(info.ipi6_addr.s6_addr).into())
                }
                _ => None,
            });
            Ok((received.bytes, Key { client, asked }))
        })
    }

    fn send_from(&self, from: ControlMessage<'_>, to: &impl SockaddrLike, data: &[u8]) -> io::Result<()> {
        let socket = self.socket.as_raw_fd();
        let data = [IoSlice::new(data)];
        sendmsg(socket, &data, &[from], MsgFlags::MSG_DONTWAIT, Some(to))?;
        Ok(())
    }

    /// Sends `data` to the client. A datagram that does not fit into the socket's buffer is lost, as on any
    /// wire.
    ///
    /// Straight to the kernel: tokio's own `try_send` also says "would block" before the socket's first event
    /// came.
    fn answer(&self, key: &Key, data: &[u8]) -> io::Result<()> {
        match (key.asked, key.client) {
            (Some(IpAddr::V4(asked)), SocketAddr::V4(client)) => {
                let info = libc::in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst: libc::in_addr {
                        s_addr: u32::from(asked).to_be(),
                    },
                    ipi_addr: libc::in_addr { s_addr: 0 },
                };
                let from = ControlMessage::Ipv4PacketInfo(&info);
                self.send_from(from, &SockaddrIn::from(client), data)
            }
            (Some(IpAddr::V6(asked)), SocketAddr::V6(client)) => {
                let info = libc::in6_pktinfo {
                    ipi6_addr: libc::in6_addr {
                        s6_addr: asked.octets(),
                    },
                    ipi6_ifindex: 0,
                };
                let from = ControlMessage::Ipv6PacketInfo(&info);
                self.send_from(from, &SockaddrIn6::from(client), data)
            }
            _ => SockRef::from(&self.socket)
                .send_to(data, &key.client.into())
                .map(drop),
        }
    }
}

/// Waits until a connected socket has a datagram.
///
/// tokio's `readable` sleeps through ICMP errors, which come as EPOLLERR alone.
///
/// # Errors
/// `ConnectionRefused` and the like: an ICMP error about an earlier datagram.
pub async fn readable(socket: &UdpSocket) -> io::Result<()> {
    loop {
        let ready = socket.ready(Interest::READABLE | Interest::ERROR).await?;
        if ready.is_error() {
            // "Would block" makes tokio forget the event, unless another one has come since.
            let error = socket.try_io(Interest::ERROR, || {
                socket
                    .take_error()?
                    .ok_or_else(|| io::ErrorKind::WouldBlock.into())
            });
            match error {
                Ok(error) => return Err(error),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        if ready.is_readable() {
            return Ok(());
        }
    }
}

/// Waits like [`readable`] on a flow's socket. Returns `None` once the flow was last `used` [`IDLE`] ago.
async fn readable_until_idle(socket: &UdpSocket, used: &Mutex<Instant>) -> Option<io::Result<()>> {
    loop {
        let deadline = *used.lock() + IDLE;
        match timeout_at(deadline, readable(socket)).await {
            Ok(ready) => return Some(ready),
            Err(_) if *used.lock() + IDLE > Instant::now() => {}
            Err(_) => return None,
        }
    }
}

struct Flow {
    backend: SocketAddr,
    /// The header of each datagram to a [`relay`]; empty if the socket is connected to the backend itself.
    header: Box<[u8]>,
    to_backend: Arc<UdpSocket>,
    used: Arc<Mutex<Instant>>,
    answers: AbortOnDropHandle<()>,
    _share: Share,
}

impl Flow {
    fn send(&self, payload: &[u8]) -> io::Result<()> {
        let parts = [IoSlice::new(&self.header), IoSlice::new(payload)];
        SockRef::from(&*self.to_backend).send_vectored(&parts).map(drop)
    }
}

/// The flows of one listener.
pub(crate) struct Flows {
    table: Mutex<HashMap<Key, Flow>>,
    shares: Arc<SlotLimiter>,
    via: Via,
    /// The time of the last eviction scan.
    last_eviction: Mutex<Option<Instant>>,
}

impl Flows {
    /// Creates an empty table. `via` is the kind of address that the listener has.
    pub fn new(via: Via) -> Self {
        let pool = match via {
            Via::ClusterAddress => Pool::ClusterIp,
            _ => Pool::HostUdp,
        };
        Self {
            table: Mutex::default(),
            shares: SlotLimiter::budgeted(MAX_FLOWS, MAX_FLOWS_PER_CLIENT, pool, 1),
            via,
            last_eviction: Mutex::default(),
        }
    }

    fn holder(&self, client: IpAddr) -> Holder {
        if self.via == Via::ClusterAddress {
            Holder::pod(client)
        } else {
            Holder::outside(client)
        }
    }

    /// Ends the flows whose backend is not kept.
    pub fn retain(&self, keep: impl Fn(SocketAddr) -> bool) {
        self.table.lock().retain(|_, flow| keep(flow.backend));
    }

    /// Removes the flow with this socket, unless another flow has taken its key.
    fn remove(&self, key: &Key, socket: &Arc<UdpSocket>) {
        let mut table = self.table.lock();
        if table
            .get(key)
            .is_some_and(|flow| Arc::ptr_eq(&flow.to_backend, socket))
        {
            table.remove(key);
        }
    }

    /// Takes a slot for another flow of `client`.
    fn place(&self, table: &mut HashMap<Key, Flow>, client: IpAddr) -> Option<Share> {
        let client = self.holder(client);
        if let Some(share) = self.shares.take_for(client) {
            return Some(share);
        }
        self.make_room(table, client);
        self.shares.take_for(client)
    }

    /// Evicts the longest idle flows, an eighth at most: the client's own if it has many.
    fn make_room(&self, table: &mut HashMap<Key, Flow>, client: Holder) {
        let now = Instant::now();
        let mut last_eviction = self.last_eviction.lock();
        if last_eviction.is_some_and(|last_eviction| now - last_eviction < EVICTION_INTERVAL) {
            return;
        }
        *last_eviction = Some(now);
        let is_own = |key: &Key| self.holder(key.client.ip()) == client;
        let is_heavy = table.keys().filter(|key| is_own(key)).count() >= HEAVY_CLIENT;
        let candidates = table.iter().filter(|(key, _)| !is_heavy || is_own(key));
        let mut silent: Vec<(Instant, Key)> = candidates
            .map(|(key, flow)| (*flow.used.lock(), *key))
            .filter(|(used, _)| now - *used >= MIN_IDLE)
            .collect();
        silent.sort_unstable_by_key(|(used, _)| *used);
        for (_, key) in silent.iter().take(table.len().div_ceil(8)) {
            table.remove(key);
        }
    }

    /// Ends all flows; when this returns, none of them holds the listener's socket any more.
    pub async fn close(&self) {
        let table = std::mem::take(&mut *self.table.lock());
        for (_, flow) in table {
            flow.answers.abort();
            let _ = flow.answers.await;
        }
    }
}

enum ReceiveOutcome {
    /// The datagram was forwarded on its flow, or dropped.
    Done,
    /// The first datagram of a new flow that is admitted.
    First(Key, Share, Box<[u8]>),
    /// No more for now.
    Nothing,
}

/// Serves a listener while it is this process's turn. A datagram that was read is still forwarded.
pub(crate) async fn serve(port: Arc<Shared>, socket: ServiceSocket, flows: Arc<Flows>) {
    let socket = Arc::new(socket);
    succession::reached(Phase::Serving).await;
    let mut draining = std::pin::pin!(succession::reached(Phase::Draining));
    loop {
        let readable = async {
            socket.socket.readable().await?;
            // The datagrams wait in the socket's buffer, for a successor too.
            if let Some(fetch) = port.gate.fetch() {
                Box::pin(fetch.wait()).await;
            }
            io::Result::Ok(())
        };
        let readable = tokio::select! {
            biased;
            () = &mut draining => return,
            readable = readable => readable,
        };
        if let Err(error) = readable {
            debug!(service = %port.service, %error, "UDP listener broke");
            return;
        }
        for _ in 0..ROUNDS {
            match receive(&port, &socket, &flows) {
                ReceiveOutcome::Done => {}
                ReceiveOutcome::Nothing => break,
                ReceiveOutcome::First(key, share, data) => {
                    begin(&port, &socket, &flows, key, share, &data).await;
                }
            }
        }
        tokio::task::consume_budget().await;
    }
}

fn receive(port: &Arc<Shared>, socket: &ServiceSocket, flows: &Flows) -> ReceiveOutcome {
    with_scratch(|scratch| {
        let (length, key) = match socket.try_recv(scratch) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return ReceiveOutcome::Nothing,
            // An ICMP error about an earlier answer.
            Err(_) => return ReceiveOutcome::Done,
        };
        add(&port.metrics.received, length as u64);
        let mut table = flows.table.lock();
        if let Some(flow) = table.get(&key) {
            *flow.used.lock() = Instant::now();
            match flow.send(&scratch[..length]) {
                // The previous datagram was refused (ICMP); this one was not sent yet, and goes to another
                // backend.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    port.failed(flow.backend);
                    table.remove(&key);
                }
                _ => return ReceiveOutcome::Done,
            }
        }
        if let Some(share) = flows.place(&mut table, key.client.ip()) {
            return ReceiveOutcome::First(key, share, scratch[..length].into());
        }
        add(&port.metrics.failures, 1);
        ReceiveOutcome::Done
    })
}

/// Begins a flow with its first datagram.
async fn begin(
    port: &Arc<Shared>,
    socket: &Arc<ServiceSocket>,
    flows: &Arc<Flows>,
    key: Key,
    share: Share,
    data: &[u8],
) {
    let destination = || {
        let bound = socket.socket.local_addr()?;
        Ok(SocketAddr::new(key.asked.unwrap_or(bound.ip()), bound.port()))
    };
    if flows.via == Via::HostAddress && port.is_withheld(destination) {
        return;
    }
    add(&port.metrics.connections, 1);
    // The IPv6 sockets take no IPv4, so a mapped address was written into an IPv6 header. The kernel refuses
    // that only for TCP.
    let is_mapped = key.client.ip() != key.client.ip().to_canonical();
    let known_as = if is_mapped {
        None
    } else {
        port.identify(key.client, flows.via)
    };
    let Some(known_as) = known_as else {
        add(&port.metrics.failures, 1);
        return;
    };
    let asking = Requester {
        client: key.client.ip().to_canonical(),
        inside: flows.via == Via::ClusterAddress,
    };
    let picked = {
        let mut balancer = port.balancer.lock();
        let mut random = rand::rng();
        let backends = balancer.loads().map(|load| load.address);
        let excluded = crate::weights::excluded(&balancer.groups, backends, &mut random);
        balancer.pick(asking, &excluded, Clock::now(), &mut random)
    };
    let Some(load) = picked else {
        add(&port.metrics.failures, 1);
        return;
    };
    let backend = load.address;
    // The guard owns the backend's count from here on, even if the flow is denied.
    let held = ConnectionGuard::new(port, load);
    if !port.dialer.allows(crate::Protocol::Udp, known_as, backend) {
        port.denied(&held.load);
        return;
    }
    let client = known_as.ip();
    let relay = port.dialer.datagram_relay(client, backend.ip());
    let to_backend = match connect(port, client, backend, relay).await {
        Ok(socket) => Arc::new(socket),
        Err(error) => {
            debug!(service = %port.service, %backend, %error, "no UDP socket for a backend");
            add(&port.metrics.failures, 1);
            if !is_local_failure(&error) {
                port.failed(backend);
            }
            return;
        }
    };
    let used = Arc::new(Mutex::new(Instant::now()));
    let answers = Answers {
        socket: Arc::clone(socket),
        from_backend: Arc::clone(&to_backend),
        is_relayed: relay.is_some(),
        used: Arc::clone(&used),
        key,
        held,
    };
    let mut table = flows.table.lock();
    let flow = Flow {
        backend,
        header: relay.map_or_else(Box::default, |_| relay::Ends { client, backend }.header()),
        to_backend,
        used,
        answers: AbortOnDropHandle::new(tokio::spawn(answers.forward(Arc::clone(flows)))),
        _share: share,
    };
    // A datagram that cannot be sent is lost as on any network.
    let _ = flow.send(data);
    // The backend may have left while its socket was made; `Flows::retain` came too early to see this flow.
    if port.balancer.lock().contains(backend) {
        table.insert(key, flow);
    }
}

/// Opens the socket of a flow: to `relay` if there is one, and otherwise to the backend.
async fn connect(
    port: &Shared,
    client: IpAddr,
    backend: SocketAddr,
    relay: Option<SocketAddr>,
) -> io::Result<UdpSocket> {
    let backend = relay.unwrap_or(backend);
    let source = port.dialer.source(client, backend.ip());
    let namespace = port.dialer.namespace(backend.ip());
    let socket = namespace.udp_connect_as(backend, source).await?;
    if relay.is_some() {
        socket.set_ttl(relay::TTL.into())?;
    }
    let is_own = || socket.local_addr().is_ok_and(|from| from.ip() == backend.ip());
    if port.listened.reaches_proxy(port.protocol, backend, is_own) {
        return Err(rustix::io::Errno::LOOP.into());
    }
    UdpSocket::from_std(socket)
}

/// Whether a flow's error says that it is prohibited. In IPv4 that is `EHOSTUNREACH`, because a UDP socket
/// does not get the error of a host that is merely unreachable.
fn is_prohibited(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::HostUnreachable
    )
}

/// The direction of a flow from its backend to its client.
struct Answers {
    socket: Arc<ServiceSocket>,
    from_backend: Arc<UdpSocket>,
    is_relayed: bool,
    used: Arc<Mutex<Instant>>,
    key: Key,
    held: ConnectionGuard,
}

impl Answers {
    /// Forwards the backend's datagrams to the client until the flow ends; then removes the flow from the
    /// table.
    async fn forward(self, flows: Arc<Flows>) {
        while let Some(ready) = readable_until_idle(&self.from_backend, &self.used).await {
            if let Err(error) = ready.and_then(|()| with_scratch(|scratch| self.forward_one(scratch))) {
                // An ICMP error, or the relay, says that a policy denies the flow, or that nothing listens at
                // the backend's address.
                let backend = self.held.load.address;
                debug!(service = %self.held.port.service, %backend, %error, "UDP backend refused");
                if is_prohibited(&error) && self.held.port.dialer.remote(backend.ip()).is_some() {
                    self.held.port.denied(&self.held.load);
                } else {
                    self.held.port.failed(backend);
                }
                break;
            }
            tokio::task::consume_budget().await;
        }
        flows.remove(&self.key, &self.from_backend);
    }

    fn forward_one(&self, buffer: &mut [u8]) -> io::Result<()> {
        // `readable` handles the socket's errors.
        let Ok(length) = self.from_backend.try_recv(buffer) else {
            return Ok(());
        };
        let mut answer = &buffer[..length];
        if self.is_relayed {
            answer = relay::reply_in(answer)?;
        }
        add(&self.held.port.metrics.sent, answer.len() as u64);
        if self.held.load.has_failed() {
            self.held.port.succeeded(&self.held.load);
        }
        // An answer that cannot be sent is lost as on any network.
        let _ = self.socket.answer(&self.key, answer);
        *self.used.lock() = Instant::now();
        Ok(())
    }
}
