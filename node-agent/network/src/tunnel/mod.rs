//! Packets between nodes: WireGuard in user space over one UDP socket of the host namespace.
//!
//! ```text
//! pod ─veth─► node namespace ─route─► device ─► split ─► encrypt ─► socket ─► the peer's host
//!             (this node's)          outbound thread
//! pod ◄─veth─ node namespace ◄─────── device ◄─ merge ◄─ decrypt ◄─ socket ◄─ the peer's host
//!             (that node's)          inbound thread
//! ```
//! Large packets stay large wherever the kernel allows: the device hands them over whole, the socket sends
//! and receives up to 64 packets of the wire in one call. Two threads of its own, so that no task of the
//! agent waits for bulk data.

mod carrier;
pub(crate) mod device;
mod merge;
pub(crate) mod offload;
mod peers;
mod socket;

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
    time::{Duration, Instant},
};

use boringtun::{
    noise::{Packet, Tunn, TunnResult, handshake::parse_handshake_anon, rate_limiter::RateLimiter},
    x25519::{PublicKey, StaticSecret},
};
use ipnet::IpNet;
use parking_lot::{Mutex, RwLock};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use skiff_netns_proxy::{
    netns::Namespace,
    succession::{self, Phase, sockets},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::warn;

use self::{
    device::Device,
    merge::Merger,
    peers::{Link, Peers},
    socket::{Batch, Socket},
};
pub use self::{device::Kind, peers::Peer};
use crate::{
    Error,
    link::{self, Route},
    nftables::Family,
    run_in,
};

/// WireGuard's overhead per packet, and that plus the outer IPv4 and UDP headers.
const WIREGUARD_BYTES: usize = 32;
pub(crate) const OVERHEAD_BYTES: u32 = WIREGUARD_BYTES as u32 + 20 + 8;
/// Messages of a handshake are at most this long.
const HANDSHAKE_BYTES: usize = 148;
/// The number of handshakes per second that are answered before unknown senders must prove their address.
const HANDSHAKE_LIMIT: u64 = 100;
/// Interval between checks of the peers' timers, whose resolution is a second.
const TIMERS: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 500_000_000,
};
/// The number of packets that are read from the device before the batch is sent.
const BURST: usize = 64;
/// Routes per netlink call, whose answers must fit the socket's buffer.
const ROUTES_PER_BATCH: usize = 64;

/// The state that both threads share.
struct Shared {
    secret: StaticSecret,
    public: PublicKey,
    limiter: RateLimiter,
    device: Device,
    socket: Socket,
    peers: RwLock<Arc<Peers>>,
    stop: OwnedFd,
}

/// A running tunnel; ends with its handle.
pub(crate) struct Tunnel {
    pub kind: Kind,
    shared: Arc<Shared>,
    node: Arc<Namespace>,
    routes: tokio::sync::Mutex<BTreeSet<IpNet>>,
    threads: Mutex<Vec<std::thread::JoinHandle<()>>>,
}

/// The condition on which a stream stops carrying the packets of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CarryUntil {
    /// The stream ends, or the peer is removed.
    Closed,
    /// As `Closed`, or earlier once UDP has got through for a while or the peer is idle.
    Direct,
}

impl Tunnel {
    /// Creates the device in `node` and starts without peers. `socket` belongs to the host namespace.
    pub async fn start(
        node: &Arc<Namespace>,
        socket: UdpSocket,
        secret: [u8; 32],
        mtu: u32,
        families: &'static [Family],
    ) -> Result<Self, Error> {
        let name = format!(
            "device/{}/{}",
            node.id().map_err(Error::during("identify the node namespace"))?,
            device::INTERFACE
        );
        let inherited = sockets::claim(&name);
        let device = run_in(node, move || match inherited {
            Some(file) => Device::adopt(mtu, file),
            None => Device::open(mtu, families),
        })
        .await?;
        sockets::offer(name, &device);
        let secret = StaticSecret::from(secret);
        let public = PublicKey::from(&secret);
        let stop =
            eventfd(0, EventfdFlags::CLOEXEC).map_err(|e| Error::new("create an eventfd", e.into()))?;
        let shared = Arc::new(Shared {
            limiter: RateLimiter::new(&public, HANDSHAKE_LIMIT),
            secret,
            public,
            device,
            socket: Socket::new(socket),
            peers: RwLock::default(),
            stop,
        });
        let mut threads = Vec::new();
        let is_loading = succession::phase() == Phase::Loading;
        for (name, work) in [
            ("tunnel-out", Shared::outbound as fn(&Shared)),
            ("tunnel-in", Shared::inbound),
        ] {
            let shared = Arc::clone(&shared);
            let runtime = succession::runtime();
            let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
                if is_loading {
                    runtime.block_on(succession::reached(Phase::Serving));
                    shared.send_keepalives();
                }
                work(&shared);
            });
            threads.push(thread.map_err(Error::during("start a thread of the tunnel"))?);
        }
        Ok(Self {
            kind: shared.device.kind.clone(),
            shared,
            node: Arc::clone(node),
            routes: tokio::sync::Mutex::default(),
            threads: Mutex::new(threads),
        })
    }

    /// Sets the peers, and adds or removes the routes to their pods.
    pub async fn set_peers(&self, wanted: &[Peer]) -> Result<(), Error> {
        let mut routes = self.routes.lock().await;
        let old = Arc::clone(&self.shared.peers.read());
        *self.shared.peers.write() = Arc::new(old.with(wanted));
        let ranges: BTreeSet<IpNet> = wanted.iter().flat_map(|peer| peer.range.all()).collect();
        let gone: Vec<IpNet> = routes.difference(&ranges).copied().collect();
        let new: Vec<IpNet> = ranges.difference(&routes).copied().collect();
        run_in(&self.node, move || {
            let device = Some(link::index_of(device::INTERFACE)?);
            let route = |range: &IpNet| Route {
                device,
                ..Route::new(*range)
            };
            for range in &gone {
                link::remove_route(&route(range))?;
            }
            let requests: Vec<_> = new.iter().map(|range| route(range).request()).collect();
            requests.chunks(ROUTES_PER_BATCH).try_for_each(link::ensure)
        })
        .await?;
        *routes = ranges;
        // Contact new peers at once, so that a pod's first packet need not wait for the handshake.
        self.send_keepalives();
        Ok(())
    }

    /// Sends a keepalive to every peer that is kept alive, so that each learns where we are now.
    pub fn send_keepalives(&self) {
        // While this process is loading, its predecessor would read the answers, and lose its own sessions.
        if succession::phase() != Phase::Loading {
            self.shared.send_keepalives();
        }
    }

    /// Ends the threads, and waits for them.
    pub fn stop(&self) {
        self.shared.signal_stop();
        for thread in self.threads.lock().drain(..) {
            // The panic hook has reported a thread that has panicked.
            let _ = thread.join();
        }
    }

    /// How long ago each peer's last handshake was; none: never, or too long ago to count.
    pub fn handshakes(&self) -> Vec<(Peer, Option<Duration>)> {
        let peers = Arc::clone(&self.shared.peers.read());
        let links = peers.all().map(|link| (link.peer.clone(), link.last_handshake()));
        links.collect()
    }

    /// Returns the peers' last known endpoints.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        let peers = Arc::clone(&self.shared.peers.read());
        peers.all().map(|link| link.endpoint()).collect()
    }

    /// Names of peers that UDP does not reach and that no stream is carried for.
    pub fn unreached(&self) -> Vec<String> {
        let peers = Arc::clone(&self.shared.peers.read());
        let links = peers
            .all()
            .filter(|link| link.is_unreached() && !link.carriers.any());
        links.map(|link| link.peer.name.clone()).collect()
    }

    /// Names of peers whose packets are carried by a stream now.
    pub fn carried(&self) -> Vec<String> {
        let peers = Arc::clone(&self.shared.peers.read());
        let links = peers.all().filter(|link| link.carriers.present().is_some());
        links.map(|link| link.peer.name.clone()).collect()
    }

    /// Sends the packets of a peer through `stream`, for as long as `until` says.
    pub async fn carry(
        &self,
        name: &str,
        stream: impl AsyncRead + AsyncWrite,
        until: CarryUntil,
    ) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let link = shared.peers.read().by_name(name).cloned();
        let link = link.ok_or(io::ErrorKind::NotFound)?;
        let mut attached = link.carriers.attach();
        let mut buffer = [0; HANDSHAKE_BYTES];
        if let TunnResult::WriteToNetwork(packet) = link
            .tunnel(&shared.secret)
            .format_handshake_initiation(&mut buffer, true)
        {
            shared.send(&link, packet, None);
        }
        let over = async {
            let mut ticks = tokio::time::interval(Duration::from_secs(1));
            loop {
                ticks.tick().await;
                let peers = Arc::clone(&shared.peers.read());
                let is_known = peers
                    .by_key(&link.peer.key)
                    .is_some_and(|now| Arc::ptr_eq(now, &link));
                let is_needless = link.carriers.is_settled() || !peers.keeps_alive(&link, Instant::now());
                if !is_known || until == CarryUntil::Direct && is_needless {
                    return Ok(());
                }
            }
        };
        let mut plain = vec![0; 65_536];
        let mut merger = Merger::new(shared.device.room());
        let moving = attached.run(stream, |packet| {
            let peers = Arc::clone(&shared.peers.read());
            let mut emit = |frame: &mut [u8]| shared.emit(frame);
            shared.take(&peers, packet, None, &mut plain, &mut merger, &mut emit);
            merger.finish(&mut emit);
        });
        tokio::select! {
            ended = moving => {
                // If our router lost the mapping, the peer's end still looks open, so we must ask for the
                // next stream.
                if link.carriers.present().is_some() {
                    link.expect_udp();
                }
                ended
            }
            ended = over => ended,
        }
    }

    /// Sets the interface's MTU.
    pub async fn set_mtu(&self, mtu: u32) -> Result<(), Error> {
        run_in(&self.node, move || device::set_mtu(mtu)).await
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.signal_stop();
    }
}

impl Shared {
    fn signal_stop(&self) {
        // Both threads see the event, because it is never read.
        let _ = rustix::io::write(&self.stop, &1_u64.to_ne_bytes());
    }

    fn send_keepalives(&self) {
        let peers = Arc::clone(&self.peers.read());
        let mut buffer = [0; HANDSHAKE_BYTES];
        let now = Instant::now();
        for peer in peers.all().filter(|peer| peers.keeps_alive(peer, now)) {
            let mut tunnel = peer.tunnel(&self.secret);
            if let TunnResult::WriteToNetwork(packet) = tunnel.encapsulate(&[], &mut buffer) {
                self.send(peer, packet, None);
            }
        }
    }

    /// Waits until `fd` is readable; false: the tunnel ends.
    fn wait(&self, fd: &impl AsFd, timeout: Option<&Timespec>) -> bool {
        let mut fds = [
            PollFd::new(fd, PollFlags::IN),
            PollFd::new(&self.stop, PollFlags::IN),
        ];
        // A failed poll counts as a spurious wake-up.
        let _ = poll(&mut fds, timeout);
        fds[1].revents().is_empty()
    }

    /// From the device to the peers.
    fn outbound(&self) {
        let mut buffer = Vec::new();
        let mut scratch = Vec::new();
        let mut batch = Batch::default();
        while self.wait(&self.device, None) {
            let peers = Arc::clone(&self.peers.read());
            for _ in 0..BURST {
                let (header, packet) = match self.device.read(&mut buffer) {
                    Ok(read) => read,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => {
                        warn!(%error, "failed to read from the tunnel's interface");
                        std::thread::sleep(Duration::from_millis(100));
                        break;
                    }
                };
                let packet = &mut buffer[packet];
                let Some(peer) = offload::destination(packet).and_then(|to| peers.at(to)) else {
                    continue;
                };
                let carrier = peer.carriers.present();
                let to = peer.endpoint();
                peer.note_traffic();
                let mut tunnel = peer.tunnel(&self.secret);
                offload::split(&header, packet, &mut scratch, |packet| {
                    let room = (packet.len() + WIREGUARD_BYTES).max(HANDSHAKE_BYTES);
                    if let Some(carrier) = &carrier {
                        let mut place = vec![0; room];
                        if let TunnResult::WriteToNetwork(sent) = tunnel.encapsulate(packet, &mut place) {
                            let _ = carrier.try_send(sent.to_vec());
                        }
                        return;
                    }
                    self.socket.add(&mut batch, to, room, |place| {
                        match tunnel.encapsulate(packet, place) {
                            TunnResult::WriteToNetwork(sent) => {
                                peer.note_sent(sent);
                                sent.len()
                            }
                            _ => 0,
                        }
                    });
                });
            }
            self.socket.send(&mut batch);
        }
    }

    /// From the peers to the device; the peers' timers too.
    fn inbound(&self) {
        let mut buffer = vec![0; 65_536];
        let mut plain = vec![0; 65_536];
        let mut merger = Merger::new(self.device.room());
        let mut looked_at = Instant::now();
        while self.wait(self.socket.inner(), Some(&TIMERS)) {
            let peers = Arc::clone(&self.peers.read());
            if looked_at.elapsed() >= Duration::from_millis(400) {
                looked_at = Instant::now();
                self.tick(&peers, &mut plain);
            }
            let mut emit = |frame: &mut [u8]| self.emit(frame);
            for _ in 0..BURST {
                // An error from an earlier packet (ICMP port unreachable) does not concern this one.
                let Ok((packets, from)) = self.socket.receive(&mut buffer) else {
                    break;
                };
                for packet in packets {
                    self.take(&peers, packet, Some(from), &mut plain, &mut merger, &mut emit);
                }
                merger.finish(&mut emit);
            }
        }
    }

    fn emit(&self, frame: &mut [u8]) {
        if let Err(error) = self.device.write(frame) {
            tracing::debug!(%error, "write to the tunnel's interface");
        }
    }

    /// Sends a packet to a peer: by its stream if it has one in use, else by UDP to `to` or its last known
    /// endpoint. The packet is dropped if there is no room.
    fn send(&self, peer: &Link, packet: &[u8], to: Option<SocketAddr>) {
        if let Some(carrier) = peer.carriers.present() {
            let _ = carrier.try_send(packet.to_vec());
            return;
        }
        peer.note_sent(packet);
        let to = to.unwrap_or_else(|| peer.endpoint());
        // A packet that cannot be sent is lost as on any network, and its sender repeats it.
        let _ = self.socket.inner().send_to(packet, to);
    }

    /// Handles one packet from the network, or without `from` from a stream.
    fn take(
        &self,
        peers: &Peers,
        packet: &[u8],
        from: Option<SocketAddr>,
        plain: &mut [u8],
        merger: &mut Merger,
        emit: &mut impl FnMut(&mut [u8]),
    ) {
        let Some(peer) = self.sender(peers, packet, from) else {
            return;
        };
        let mut deliver = |inner: &mut [u8], source: IpAddr| {
            // A peer may only send from its own pod range.
            if peer.peer.range.contains(source) {
                peer.note_traffic();
                merger.push(inner, emit);
            }
        };
        let mut tunnel = peer.tunnel(&self.secret);
        let outcome = tunnel.decapsulate(from.map(|from| from.ip()), packet, plain);
        if let Some(from) = from
            && is_authentic(packet, &outcome)
        {
            peer.heard_from(from);
        }
        match outcome {
            TunnResult::WriteToNetwork(answer) => {
                self.send(peer, answer, from);
                self.send_waiting(peer, &mut tunnel, from, plain);
            }
            TunnResult::WriteToTunnelV4(inner, source) => deliver(inner, source.into()),
            TunnResult::WriteToTunnelV6(inner, source) => deliver(inner, source.into()),
            TunnResult::Done | TunnResult::Err(_) => {}
        }
    }

    /// Identifies the sender of a packet. For a handshake that takes computation, which is rate limited for
    /// unknown senders.
    fn sender<'p>(&self, peers: &'p Peers, packet: &[u8], from: Option<SocketAddr>) -> Option<&'p Arc<Link>> {
        let parsed = if is_handshake(packet) {
            let mut cookie = [0; HANDSHAKE_BYTES];
            match self
                .limiter
                .verify_packet(from.map(|from| from.ip()), packet, &mut cookie)
            {
                Ok(parsed) => parsed,
                Err(TunnResult::WriteToNetwork(cookie)) => {
                    if let Some(from) = from {
                        // A peer that gets no cookie repeats its handshake.
                        let _ = self.socket.inner().send_to(cookie, from);
                    }
                    return None;
                }
                Err(_) => return None,
            }
        } else {
            Tunn::parse_incoming_packet(packet).ok()?
        };
        match parsed {
            Packet::HandshakeInit(init) => {
                let half = parse_handshake_anon(&self.secret, &self.public, &init).ok()?;
                peers.by_key(&half.peer_static_public)
            }
            Packet::HandshakeResponse(response) => peers.by_receiver(response.receiver_idx),
            Packet::PacketCookieReply(reply) => peers.by_receiver(reply.receiver_idx),
            Packet::PacketData(data) => peers.by_receiver(data.receiver_idx),
        }
    }

    /// Sends the packets that were queued during a handshake.
    fn send_waiting(&self, peer: &Link, tunnel: &mut Tunn, to: Option<SocketAddr>, buffer: &mut [u8]) {
        while let TunnResult::WriteToNetwork(packet) = tunnel.decapsulate(None, &[], buffer) {
            self.send(peer, packet, to);
        }
    }

    /// Sends due or retried handshakes, and keepalives.
    fn tick(&self, peers: &Peers, buffer: &mut [u8]) {
        self.limiter.reset_count();
        let now = Instant::now();
        for peer in peers.all() {
            let is_kept_alive = peers.keeps_alive(peer, now);
            if !is_kept_alive && !peer.is_used() {
                continue;
            }
            let mut tunnel = peer.tunnel(&self.secret);
            if let TunnResult::WriteToNetwork(packet) = tunnel.update_timers(buffer) {
                self.send(peer, packet, None);
            }
            if !is_kept_alive {
                peer.give_up();
            } else if peer.is_keepalive_due(now)
                && let TunnResult::WriteToNetwork(packet) = tunnel.encapsulate(&[], buffer)
            {
                self.send(peer, packet, None);
            }
            // A UDP probe is sent only within a session, because a handshake uses one path at a time.
            if peer.carriers.is_probe_due()
                && tunnel.stats().0.is_some()
                && let TunnResult::WriteToNetwork(packet) = tunnel.encapsulate(&[], buffer)
            {
                // A probe that cannot be sent counts as unanswered.
                let _ = self.socket.inner().send_to(packet, peer.endpoint());
            }
        }
    }
}

/// The first byte is the type: 1 and 2 are a handshake's two messages.
fn is_handshake(packet: &[u8]) -> bool {
    matches!(packet.first(), Some(1 | 2))
}

/// Whether a packet with this outcome can only be from the peer. Cookies prove nothing: any sender that asks
/// often enough gets one, and any observer of a handshake can forge one.
fn is_authentic(packet: &[u8], outcome: &TunnResult<'_>) -> bool {
    const COOKIE: u8 = 3;
    match outcome {
        TunnResult::WriteToNetwork(answer) => answer.first() != Some(&COOKIE),
        TunnResult::Done => packet.first() != Some(&COOKIE),
        TunnResult::WriteToTunnelV4(..) | TunnResult::WriteToTunnelV6(..) => true,
        TunnResult::Err(_) => false,
    }
}

/// Returns the MTU of the path to `to`. Call it in the host namespace; it sends nothing.
pub(crate) fn path_mtu(to: Ipv4Addr) -> io::Result<u32> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((to, 9))?;
    skiff_sys::net::path_mtu(socket.as_fd())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_heard_of_by_what_only_it_can_have_sent() {
        let [own, peer, stranger] = [1, 2, 3].map(|number| StaticSecret::from([number; 32]));
        let end = |secret: &StaticSecret, other: &StaticSecret| {
            Tunn::new(secret.clone(), PublicKey::from(other), None, None, 7, None)
        };
        let mut here = end(&own, &peer);
        let mut there = end(&peer, &own);
        let mut liar = end(&stranger, &own);
        let from = Some(IpAddr::from([192, 0, 2, 1]));
        let mut asked = [0; HANDSHAKE_BYTES];
        let mut answer = [0; HANDSHAKE_BYTES];
        let mut ask = |end: &mut Tunn| match end.format_handshake_initiation(&mut asked, true) {
            TunnResult::WriteToNetwork(packet) => packet.to_vec(),
            other => panic!("{other:?}"),
        };

        let packet = ask(&mut there);
        let outcome = here.decapsulate(from, &packet, &mut answer);
        assert!(is_authentic(&packet, &outcome), "{outcome:?}");
        let mut cookie = None;
        for _ in 0..100 {
            let packet = ask(&mut liar);
            let outcome = here.decapsulate(from, &packet, &mut answer);
            assert!(!is_authentic(&packet, &outcome), "{outcome:?}");
            if let TunnResult::WriteToNetwork(sent) = outcome {
                cookie = Some(sent.to_vec());
            }
        }
        let cookie = cookie.expect("a flood is answered by cookies");
        let outcome = liar.decapsulate(from, &cookie, &mut answer);
        assert!(
            matches!(outcome, TunnResult::Done) && !is_authentic(&cookie, &outcome),
            "{outcome:?}"
        );
    }
}
