//! Outbound UDP: the first datagram of a flow comes to the transparent listener; then the flow has two
//! connected sockets, one in the node namespace that sends to the pod from the remote address, one in the
//! host namespace.
//!
//! The host sockets of one pod socket's flows share a port, which peers that use STUN rely on (RFC 4787,
//! endpoint-independent mapping). Each is connected, so only the destinations of the pod's own datagrams can
//! send to it.

use std::{
    collections::BTreeMap,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd as _,
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use parking_lot::Mutex;
use skiff_netns_proxy::{
    netns::Namespace,
    share::{Share, SlotLimiter},
    succession::{Task, in_runtime},
    udp::readable,
};
use skiff_socket::budget::Pool;
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use tokio::{
    io::Interest,
    net::UdpSocket,
    time::{Instant, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{
    Relay,
    machine::{Destination, Machine},
    set_transparent,
};
use crate::{nftables::Family, policy};

/// Idle time after which a flow ends: as long as connection tracking keeps one that is answered (RFC 4787
/// wants two minutes), and shorter for name lookups, which make a flow each.
const IDLE: Duration = Duration::from_secs(120);
const IDLE_LOOKUP: Duration = Duration::from_secs(10);

/// The limit on concurrent flows, each of which costs two descriptors. Datagrams of further flows are
/// dropped.
const MAX_FLOWS: usize = 4096;
/// The limit on flows per pod, so that a flood from one pod leaves room for others.
const MAX_FLOWS_PER_POD: usize = 1024;

const MAX_DATAGRAM_BYTES: usize = 64 * 1024;

/// A pod's socket address and its remote address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    pod: SocketAddr,
    far: SocketAddr,
}

struct Flow {
    to_world: Arc<UdpSocket>,
    /// Whether `to_world` is in the node namespace, where its port says nothing about the host's.
    is_inside: bool,
    _task: AbortOnDropHandle<()>,
    _share: Share,
}

type Flows = Arc<Mutex<BTreeMap<Key, Flow>>>;

/// Listens in the node namespace for flows of a family and relays each from the host's; returns the port that
/// packets have to be given to.
pub(super) async fn start(family: Family, relay: &Relay) -> io::Result<(u16, Task)> {
    let listener = relay
        .node
        .run(move || {
            let socket = transparent(SocketAddr::new(family.loopback(), 0))?;
            match family {
                Family::V4 => setsockopt(&socket, sockopt::Ipv4OrigDstAddr, &true)?,
                Family::V6 => setsockopt(&socket, sockopt::Ipv6OrigDstAddr, &true)?,
            }
            io::Result::Ok(std::net::UdpSocket::from(socket))
        })
        .await??;
    let port = listener.local_addr()?.port();
    let listener = in_runtime(|| UdpSocket::from_std(listener))?;
    let Relay {
        node,
        machine,
        inside,
        rules,
        ..
    } = relay.clone();
    let task = Task::spawn(async move {
        let flows = Flows::default();
        let shares = SlotLimiter::budgeted(MAX_FLOWS, MAX_FLOWS_PER_POD, Pool::Egress, 2);
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            match receive(&listener, &mut buffer).await {
                Ok((length, key)) if inside.may_leave(key.far.ip()) => {
                    let data = &buffer[..length];
                    // Sent before the flow's own socket was there to take it.
                    if let Some(flow) = flows.lock().get(&key) {
                        // The pod sent this datagram before the flow had its own socket. If the send fails,
                        // it is lost as on any network.
                        let _ = SockRef::from(&*flow.to_world).send(data);
                        continue;
                    }
                    if policy::may_leave(&rules, key.pod, key.far, libc::IPPROTO_UDP)
                        && let Err(error) = begin(&node, &machine, &flows, &shares, key, data).await
                    {
                        debug!(?key, %error, "outbound UDP flow not begun");
                    }
                }
                Ok(_) => {}
                Err(error) => {
                    debug!(%error, "outbound UDP listener");
                    tokio::task::yield_now().await;
                }
            }
        }
    });
    Ok((port, task))
}

fn transparent(bind: SocketAddr) -> io::Result<Socket> {
    let kind = Type::DGRAM.nonblocking();
    let socket = Socket::new(Domain::for_address(bind), kind, Some(Protocol::UDP))?;
    set_transparent(&socket, bind)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SockAddr::from(bind))?;
    Ok(socket)
}

/// Receives a datagram with its original destination.
async fn receive(listener: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Key)> {
    listener
        .async_io(Interest::READABLE, || {
            let mut slices = [IoSliceMut::new(buffer)];
            let mut control = nix::cmsg_space!(libc::sockaddr_in6);
            let received = recvmsg::<SockaddrStorage>(
                listener.as_raw_fd(),
                &mut slices,
                Some(&mut control),
                MsgFlags::MSG_DONTWAIT,
            )?;
            let pod = received.address.as_ref().and_then(skiff_socket::ip_address);
            let pod = pod.ok_or(io::ErrorKind::InvalidData)?;
            let far = received.cmsgs()?.find_map(|message| match message {
                ControlMessageOwned::Ipv4OrigDstAddr(far) => Some(SocketAddr::new(
                    std::net::Ipv4Addr::from(u32::from_be(far.sin_addr.s_addr)).into(),
                    u16::from_be(far.sin_port),
                )),
                ControlMessageOwned::Ipv6OrigDstAddr(far) => Some(SocketAddr::new(
                    std::net::Ipv6Addr::from(far.sin6_addr.s6_addr).into(),
                    u16::from_be(far.sin6_port),
                )),
                _ => None,
            });
            let far = far.ok_or(io::ErrorKind::InvalidData)?;
            Ok((received.bytes, Key { pod, far }))
        })
        .await
}

/// Returns the host socket of any flow of this pod socket.
fn sibling(flows: &Flows, pod: SocketAddr) -> Option<Arc<UdpSocket>> {
    let far = SocketAddr::from(([0, 0, 0, 0], 0));
    let flows = flows.lock();
    let mut own = flows
        .range(Key { pod, far }..)
        .take_while(|(key, _)| key.pod == pod);
    let (_, flow) = own.find(|(_, flow)| !flow.is_inside)?;
    Some(Arc::clone(&flow.to_world))
}

/// Creates a socket in the calling thread's namespace that is connected to `far`, with the port of `sibling`
/// if there is one.
fn host_socket(far: SocketAddr, sibling: Option<&UdpSocket>) -> io::Result<std::net::UdpSocket> {
    let socket = Socket::new(Domain::for_address(far), Type::DGRAM.nonblocking(), None)?;
    if far.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    let port = match sibling {
        Some(sibling) => sibling.local_addr()?.port(),
        None => 0,
    };
    let bind = |port| socket.bind(&SocketAddr::new(Family::from_ip(far.ip()).unspecified(), port).into());
    // SO_REUSEPORT admits only sockets of the same user. It is off while the kernel chooses a port, which
    // could otherwise be another pod's.
    socket.set_reuse_port(port != 0)?;
    if bind(port).is_err() {
        // Another program has the port at one of the host's other addresses.
        socket.set_reuse_port(false)?;
        bind(0)?;
    }
    socket.set_reuse_port(true)?;
    socket.connect(&far.into())?;
    Ok(socket.into())
}

/// Whether a program in the calling thread's namespace has this address. It keeps its clients, whatever a
/// Service has on loopback.
fn is_bound(address: SocketAddr) -> bool {
    std::net::UdpSocket::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Creates a socket in the calling thread's namespace that is connected from the address `source` to a
/// listener on loopback.
fn socket_to_proxy(source: IpAddr, listener: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind((source, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect(listener)?;
    Ok(socket)
}

async fn begin(
    node: &Arc<Namespace>,
    machine: &Machine,
    flows: &Flows,
    shares: &Arc<SlotLimiter>,
    key: Key,
    data: &[u8],
) -> io::Result<()> {
    let share = shares.take(key.pod.ip());
    let share = share.ok_or_else(|| io::Error::other("too many flows"))?;
    let sibling = sibling(flows, key.pod);
    let protocol = skiff_netns_proxy::Protocol::Udp;
    let destination = machine.destination(protocol, key.pod, key.far).await?;
    let open = move || match destination {
        Destination::Published(listener) if !is_bound(key.far) => socket_to_proxy(key.far.ip(), listener),
        Destination::Other(address, Some(source)) => socket_to_proxy(source, address),
        Destination::Inside(address) | Destination::Other(address, None) => host_socket(address, None),
        _ => host_socket(key.far, sibling.as_deref()),
    };
    let side = match destination {
        Destination::Inside(_) => node,
        _ => &machine.host,
    };
    let world = side.run(open).await??;
    let peer = world.peer_addr()?;
    let to_world = Arc::new(UdpSocket::from_std(world)?);
    SockRef::from(&*to_world).send(data)?;
    // From here on the pod's datagrams come to this socket: it matches them better than the listener does.
    let pod = node
        .run(move || {
            let socket = transparent(key.far)?;
            socket.connect(&SockAddr::from(key.pod))?;
            io::Result::Ok(std::net::UdpSocket::from(socket))
        })
        .await??;
    let pod = UdpSocket::from_std(pod)?;
    let world = Arc::clone(&to_world);
    let table = Arc::clone(flows);
    let mut flows = flows.lock();
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let outcome = carry(&pod, &world, key, peer).await;
        debug!(?key, ?outcome, "outbound UDP flow ended");
        table.lock().remove(&key);
    }));
    flows.insert(
        key,
        Flow {
            to_world,
            is_inside: matches!(destination, Destination::Inside(_)),
            _task: task,
            _share: share,
        },
    );
    Ok(())
}

/// Relays datagrams both ways until the flow is idle, or the remote port is reported unreachable. `world` is
/// connected to `peer`.
async fn carry(pod: &UdpSocket, world: &UdpSocket, key: Key, peer: SocketAddr) -> io::Result<()> {
    let idle = if key.far.port() == 53 { IDLE_LOOKUP } else { IDLE };
    loop {
        let deadline = Instant::now() + idle;
        let either = async {
            tokio::select! {
                ready = readable(pod) => ready.map(|()| (pod, world)),
                ready = readable(world) => ready.map(|()| (world, pod)),
            }
        };
        let Ok(ready) = timeout_at(deadline, either).await else {
            return Ok(());
        };
        let (from, to) = ready?;
        let moved = skiff_netns_proxy::relay::with_scratch(|scratch| {
            let (length, sender) = from.try_recv_from(scratch)?;
            if sender != peer && sender != key.pod {
                // The datagram arrived before the socket was connected.
                return Ok(());
            }
            // Straight to the kernel: tokio's `try_send` also says "would block" before the socket's first
            // event came.
            match SockRef::from(to).send(&scratch[..length]) {
                // No room: lost, as on any wire.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
                other => other.map(drop),
            }
        });
        match moved {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => tokio::task::consume_budget().await,
        }
    }
}
