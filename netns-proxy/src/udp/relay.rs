//! Relays the datagrams of outside clients to pods of another node, so that those see the client's address.
//!
//! ```text
//! client ─► proxy ═ header and payload, through the tunnel ═► [`start`] on the backend's node ─► socket with the client's address ─► pod
//! ```
//!
//! The tunnel carries only addresses of the cluster, so each datagram to the backend has a header that names
//! the client and the backend. Each datagram back begins with one byte, which says whether it is a reply, a
//! refusal or a denial. A flow is one socket of the sending proxy.
//!
//! A tenant must not be able to write a header. Yet its endpoints can make a proxy of any release send its
//! payload here, from the node's address. So a relayed datagram must also arrive with the highest TTL, which
//! no other socket of a node sets and every forwarding lowers, as in RFC 5082.

use std::{
    collections::HashMap,
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::AsRawFd as _,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::{
    io::Interest,
    net::UdpSocket,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{Flow, Flows, Key, ServiceSocket, listen, readable_until_idle};
use crate::{
    Dialer,
    hold::Via,
    netns::{Locality, Namespace},
    pump::with_scratch,
    succession::{self, Phase, Task},
};

/// The port at which a node receives relayed datagrams, at its address in the pod network.
pub const PORT: u16 = 790;

/// The TTL that marks a datagram as relayed.
pub(super) const TTL: u8 = 255;

/// The first byte of a datagram from the backend's node: the backend's reply follows, the backend's port is
/// closed, or the flow is not admitted.
const REPLY: u8 = 0;
const REFUSED: u8 = 1;
const DENIED: u8 = 2;

/// The client's address, the backend's address and the backend's port. IPv4 addresses are mapped.
const HEADER_BYTES: usize = 16 + 16 + 2;

/// How long a draining process keeps its flows, for the replies to the datagrams that it has forwarded.
const LAST_REPLIES: Duration = Duration::from_secs(2);

/// The two ends of a relayed flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// The client's address.
    pub client: IpAddr,
    /// The backend.
    pub backend: SocketAddr,
}

impl Ends {
    /// Returns the header of the flow's datagrams to the backend.
    pub(super) fn header(self) -> Box<[u8]> {
        let octets = |address| match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
            IpAddr::V6(v6) => v6.octets(),
        };
        let port = self.backend.port().to_be_bytes();
        [&octets(self.client)[..], &octets(self.backend.ip()), &port]
            .concat()
            .into()
    }

    fn parse(datagram: &[u8]) -> Option<Self> {
        let (client, rest) = datagram.split_first_chunk::<16>()?;
        let (backend, rest) = rest.split_first_chunk::<16>()?;
        let address = |octets: &[u8; 16]| Ipv6Addr::from(*octets).to_canonical();
        Some(Self {
            client: address(client),
            backend: SocketAddr::new(address(backend), u16::from_be_bytes(*rest.first_chunk()?)),
        })
    }
}

/// Returns the backend's reply in a datagram from its node.
///
/// # Errors
/// `PermissionDenied` if the datagram is a denial, and `ConnectionRefused` if it is a refusal.
pub(super) fn reply_in(datagram: &[u8]) -> io::Result<&[u8]> {
    match datagram {
        [REPLY, reply @ ..] => Ok(reply),
        [DENIED, ..] => Err(io::ErrorKind::PermissionDenied.into()),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    }
}

/// Serves other nodes' relayed datagrams at `address` of the node namespace. `admits` decides about each new
/// flow, given the address of the sending proxy.
///
/// # Errors
/// As bind(2).
pub async fn start(
    node: &Namespace,
    address: SocketAddr,
    dialer: Arc<dyn Dialer>,
    admits: impl Fn(SocketAddr, Ends) -> bool + Send + Sync + 'static,
) -> io::Result<Task> {
    let relay = Relay {
        socket: Arc::new(open(node, address).await?),
        flows: HashMap::new(),
        dialer,
    };
    Ok(Task::spawn(relay.serve(admits)))
}

async fn open(node: &Namespace, address: SocketAddr) -> io::Result<ServiceSocket> {
    let socket = listen(node, address, Locality::Assigned).await?;
    setsockopt(&socket.socket, sockopt::Ipv4RecvTtl, &true)?;
    Ok(socket)
}

/// Reads one datagram, and returns its length and sender. Fails with `PermissionDenied` if the datagram lacks
/// the [`TTL`].
fn try_recv_relayed(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
    socket.try_io(Interest::READABLE, || {
        let mut slices = [IoSliceMut::new(buffer)];
        let mut control = nix::cmsg_space!(libc::c_int);
        let flags = MsgFlags::MSG_DONTWAIT;
        let received =
            recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut slices, Some(&mut control), flags)?;
        let is_relayed = received
            .cmsgs()?
            .any(|message| message == ControlMessageOwned::Ipv4Ttl(TTL.into()));
        match received.address.as_ref().and_then(skiff_socket::ip_address) {
            Some(sender) if is_relayed => Ok((received.bytes, sender)),
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        }
    })
}

struct Relay {
    socket: Arc<ServiceSocket>,
    /// The flows to each pod. Each pod has its own limit, so that a flood of one leaves room for the others.
    flows: HashMap<IpAddr, Arc<Flows>>,
    dialer: Arc<dyn Dialer>,
}

/// Returns the key of a flow. The key has the client's address, so that the limits for each client apply to
/// it and not to its proxy.
fn key(proxy: SocketAddr, ends: Ends) -> Key {
    Key {
        client: SocketAddr::new(ends.client, proxy.port()),
        asked: Some(proxy.ip()),
    }
}

impl Relay {
    /// Serves the socket while it is this process's turn. A datagram that was read is still forwarded.
    async fn serve(mut self, admits: impl Fn(SocketAddr, Ends) -> bool) {
        succession::reached(Phase::Serving).await;
        let mut draining = pin!(succession::reached(Phase::Draining));
        loop {
            tokio::select! {
                biased;
                () = &mut draining => break,
                Ok(()) = self.socket.socket.readable() => {}
            }
            if let Some((proxy, ends, payload)) = with_scratch(|scratch| self.receive(scratch)) {
                if !admits(proxy, ends) {
                    send_back(&self.socket, proxy, DENIED, &[]);
                } else if let Err(error) = self.begin(proxy, ends, &payload).await {
                    debug!(%proxy, ?ends, %error, "failed to begin a relayed UDP flow");
                }
            }
            tokio::task::consume_budget().await;
        }
        sleep(LAST_REPLIES).await;
    }

    /// Reads one datagram, and forwards it on its flow. Returns it with its sender if it has no flow yet.
    fn receive(&self, buffer: &mut [u8]) -> Option<(SocketAddr, Ends, Box<[u8]>)> {
        // An error means that no datagram waits, or concerns an earlier one.
        let (length, proxy) = try_recv_relayed(&self.socket.socket, buffer).ok()?;
        let ends = Ends::parse(&buffer[..length])?;
        let payload = &buffer[HEADER_BYTES..length];
        let table = self.flows.get(&ends.backend.ip()).map(|flows| flows.table.lock());
        // The proxy may have given the port of an ended flow to one with another backend.
        let flow = table.as_ref().and_then(|table| table.get(&key(proxy, ends)));
        let Some(flow) = flow.filter(|flow| flow.backend == ends.backend) else {
            return Some((proxy, ends, payload.into()));
        };
        *flow.used.lock() = Instant::now();
        if flow
            .send(payload)
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            send_back(&self.socket, proxy, REFUSED, &[]);
        }
        None
    }

    async fn begin(&mut self, proxy: SocketAddr, ends: Ends, payload: &[u8]) -> io::Result<()> {
        let Ends { client, backend } = ends;
        if !self.flows.contains_key(&backend.ip()) {
            self.flows.retain(|_, flows| !flows.table.lock().is_empty());
        }
        let flows = self
            .flows
            .entry(backend.ip())
            .or_insert_with(|| Arc::new(Flows::new(Via::HostAddress)));
        let share = flows.place(&mut flows.table.lock(), client);
        let share = share.ok_or(io::ErrorKind::QuotaExceeded)?;
        let source = self.dialer.source(client, backend.ip());
        let namespace = self.dialer.namespace(backend.ip());
        let to_backend = namespace.udp_connect_as(backend, source).await?;
        let to_backend = Arc::new(UdpSocket::from_std(to_backend)?);
        let used = Arc::new(Mutex::new(Instant::now()));
        let replies = Replies {
            socket: Arc::clone(&self.socket),
            from_backend: Arc::clone(&to_backend),
            used: Arc::clone(&used),
            proxy,
        };
        let key = key(proxy, ends);
        let mut table = flows.table.lock();
        let flow = Flow {
            backend,
            header: Box::default(),
            to_backend,
            used,
            answers: AbortOnDropHandle::new(tokio::spawn(replies.forward(Arc::downgrade(flows), key))),
            _share: share,
        };
        flow.send(payload)?;
        table.insert(key, flow);
        Ok(())
    }
}

/// Sends a datagram to a proxy. One that does not fit into the socket's buffer is lost.
fn send_back(socket: &ServiceSocket, proxy: SocketAddr, kind: u8, payload: &[u8]) {
    let kind = [kind];
    let parts = [IoSlice::new(&kind), IoSlice::new(payload)];
    let _ = SockRef::from(&socket.socket).send_to_vectored(&parts, &proxy.into());
}

/// The direction of a flow from its backend to its proxy.
struct Replies {
    socket: Arc<ServiceSocket>,
    from_backend: Arc<UdpSocket>,
    used: Arc<Mutex<Instant>>,
    proxy: SocketAddr,
}

impl Replies {
    /// Forwards replies until the flow is idle or refused, and then removes it.
    async fn forward(self, flows: Weak<Flows>, key: Key) {
        while let Some(ready) = readable_until_idle(&self.from_backend, &self.used).await {
            if ready.is_err() {
                send_back(&self.socket, self.proxy, REFUSED, &[]);
                break;
            }
            with_scratch(|scratch| {
                // The wait above handles the errors of the socket.
                if let Ok(length) = self.from_backend.try_recv(scratch) {
                    *self.used.lock() = Instant::now();
                    send_back(&self.socket, self.proxy, REPLY, &scratch[..length]);
                }
            });
            tokio::task::consume_budget().await;
        }
        if let Some(flows) = flows.upgrade() {
            flows.remove(&key, &self.from_backend);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_back_and_a_short_one_is_refused() {
        for (client, backend) in [("192.0.2.7", "10.42.4.2:53"), ("2001:db8::7", "[fd00:42::2]:514")] {
            let ends = Ends {
                client: client.parse().unwrap(),
                backend: backend.parse().unwrap(),
            };
            let header = ends.header();
            assert_eq!(header.len(), HEADER_BYTES);
            assert_eq!(Ends::parse(&header), Some(ends));
            assert!((0..HEADER_BYTES).all(|length| Ends::parse(&header[..length]).is_none()));
        }
    }

    #[tokio::test]
    async fn only_a_datagram_with_the_highest_ttl_is_relayed() {
        let here = Namespace::current("test").unwrap();
        let relay = open(&here, ([127, 0, 0, 1], 0).into()).await.unwrap().socket;
        let proxy = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        for (ttl, is_relayed) in [(64, false), (254, false), (255, true)] {
            proxy.set_ttl(ttl).unwrap();
            proxy.send_to(b"ping", relay.local_addr().unwrap()).unwrap();
            relay.peek_sender().await.unwrap();
            let received = try_recv_relayed(&relay, &mut [0; 8]).map_err(|error| error.kind());
            let expected = is_relayed.then(|| (4, proxy.local_addr().unwrap()));
            assert_eq!(received, expected.ok_or(io::ErrorKind::PermissionDenied), "{ttl}");
        }
    }

    /// Nodes of different releases exchange these bytes.
    #[test]
    fn the_format_stays() {
        let ends = Ends {
            client: [192, 0, 2, 7].into(),
            backend: ([10, 42, 4, 2], 514).into(),
        };
        let mapped = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255];
        let expected = [&mapped[..], &[192, 0, 2, 7], &mapped, &[10, 42, 4, 2], &[2, 2]].concat();
        assert_eq!(*ends.header(), expected);
        assert_eq!(reply_in(b"\0pong").unwrap(), b"pong");
        let kind = |byte| reply_in(&[byte]).unwrap_err().kind();
        assert_eq!(kind(1), io::ErrorKind::ConnectionRefused);
        assert_eq!(kind(2), io::ErrorKind::PermissionDenied);
    }
}
