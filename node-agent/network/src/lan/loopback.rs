//! Lets a host's own processes reach registries, proxies and webhooks on the machine's loopback.
//!
//! Each loopback SYN goes on to the host's sockets, and a copy comes here. The reset for a closed port is
//! dropped, so that its client keeps waiting. If the host has no socket for a copy, the machine's port is
//! dialled. The SYN is then refused, or sent again with a mark for which a TPROXY rule waits. So the host's
//! own connections never wait for this process, and the rules do without the `socket` expression, which the
//! kernel of WSL 2 lacks.
//!
//! Pods have a loopback of their own, and the kernel does not route its addresses between namespaces, so they
//! gain nothing.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use ipnet::Ipv4Net;
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_unshared},
    netns::{self, Namespace},
    parking::Parking,
    relay::{ByteCounts, MAX_CONNECT_TIME, abort, relay},
    share::{Share, SlotLimiter},
    succession::{Task, in_runtime},
};
use skiff_socket::budget::Pool;
use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::socket_lookup::SocketLookup;
use crate::{
    Error, link,
    log::LogSocket,
    nftables::{self, Chain, Family, Hook, Rule, Table},
    run_in,
    syn::{Answerer, Dial, Groups, HOLD, RawSockets, SynAction},
};

pub(super) const TABLE: &str = "skiff-loopback";
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
/// The limit on forwarded loopback connections per host.
const MAX_CONNECTIONS: usize = 1024;
/// The packet mark of the SYNs and resets that this process sends.
const ANSWERED: u32 = 0x5c1f;

/// Opens the machine's side of one host's connections.
struct Forwarder {
    machine: Arc<Namespace>,
    host_sockets: SocketLookup,
    limiter: Arc<SlotLimiter>,
    /// The connections whose clients have not been accepted yet, by source and destination.
    parked: Parking<(SocketAddr, SocketAddr), (TcpStream, Share)>,
}

pub(super) async fn start(
    host: &Namespace,
    machine: Arc<Namespace>,
    own_ports: Vec<u16>,
) -> Result<Vec<Task>, Error> {
    let sockets = run_in(host, Sockets::open).await?;
    let chains = chains(sockets.address, own_ports, sockets.groups);
    let listener = in_runtime(|| TcpListener::from_std(sockets.listener))
        .map_err(Error::during("listen for loopback connections"))?;
    let logs = sockets.logs.into_iter().map(|log| in_runtime(|| log.watched()));
    let logs = logs
        .collect::<io::Result<_>>()
        .map_err(Error::during("watch logged packets"))?;
    let forwarder = Arc::new(Forwarder {
        machine,
        host_sockets: sockets.lookup,
        limiter: SlotLimiter::budgeted(MAX_CONNECTIONS, MAX_CONNECTIONS, Pool::Egress, 2),
        parked: Parking::default(),
    });
    let mut tasks = Answerer::start(Arc::clone(&forwarder), logs, [(Family::V4, sockets.raw)].into());
    // This also replaces the table of a predecessor, of whichever release.
    super::install(host, TABLE, chains).await?;

    let serve = move |client: TcpStream, from: SocketAddr| {
        tokio::spawn(Arc::clone(&forwarder).forward(client, from));
    };
    tasks.push(Task::spawn(async move {
        accept_unshared(listener, &SpareDescriptor::default(), || (), serve).await;
    }));
    Ok(tasks)
}

/// Opens the sockets and installs the rules of [`start`] in the calling thread's disposable namespace.
pub(crate) fn try_out() -> Result<(), Error> {
    link::ensure(&[link::set_up(link::LOOPBACK)])?;
    let sockets = Sockets::open()?;
    nftables::replace(&[Table::new(
        TABLE,
        Family::V4,
        chains(sockets.address, vec![1], sockets.groups),
    )])
}

/// Returns the chains that lead to the listener at `address`.
fn chains(address: SocketAddr, own_ports: Vec<u16>, groups: Groups) -> Vec<Chain> {
    let tcp = || {
        Rule::new()
            .from(LOOPBACK)
            .to(LOOPBACK)
            .protocol(libc::IPPROTO_TCP as u8)
    };
    let mut rules = Vec::new();
    for port in own_ports {
        rules.push(tcp().port_between(port, port).accept());
        rules.push(tcp().source_port(port).accept());
    }
    let released = tcp().marked(ANSWERED).opens_connection();
    rules.extend([
        released.tproxy(address.ip(), address.port()).accept(),
        tcp().marked(ANSWERED).accept(),
        tcp().opens_connection().jump(HOLD),
        tcp().refuses_connection().drop(),
    ]);
    vec![
        groups.logging_chain(Family::V4, Rule::accept),
        Chain::at(Hook::Prerouting, "prerouting", rules),
    ]
}

/// The forwarder's sockets in a host's namespace.
struct Sockets {
    listener: std::net::TcpListener,
    address: SocketAddr,
    lookup: SocketLookup,
    groups: Groups,
    logs: Vec<LogSocket>,
    raw: RawSockets,
}

impl Sockets {
    /// Opens them in the calling thread's namespace.
    fn open() -> Result<Self, Error> {
        let (listener, address) = listen().map_err(Error::during("listen for loopback connections"))?;
        let lookup = open_lookup(address).map_err(Error::during("look up a socket"))?;
        let raw = RawSockets::open(Family::V4)?;
        raw.set_mark(ANSWERED)?;
        let (groups, logs) = Groups::open()?;
        Ok(Self {
            listener,
            address,
            lookup,
            groups,
            logs,
            raw,
        })
    }
}

fn listen() -> io::Result<(std::net::TcpListener, SocketAddr)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    socket.set_ip_transparent_v4(true)?;
    netns::listen(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    let listener = std::net::TcpListener::from(socket);
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Opens a lookup that has found the socket at `listening`. One that finds nothing would send the host's own
/// connections to the machine as well.
fn open_lookup(listening: SocketAddr) -> io::Result<SocketLookup> {
    let lookup = SocketLookup::open()?;
    if !lookup.has_socket((Ipv4Addr::LOCALHOST, 0).into(), listening)? {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the kernel lacks tcp_diag",
        ));
    }
    Ok(lookup)
}

impl Dial for Forwarder {
    async fn dial(&self, from: SocketAddr, to: SocketAddr) -> SynAction {
        // After a failed lookup the client retransmits, unless the host has accepted it.
        if !matches!(self.host_sockets.has_socket(from, to), Ok(false)) {
            return SynAction::Ignore;
        }
        match self.connect(from, to).await {
            Ok(connected) => SynAction::Release(Some(self.parked.park((from, to), connected))),
            Err(error) => SynAction::Refuse(error),
        }
    }
}

impl Forwarder {
    async fn connect(&self, from: SocketAddr, to: SocketAddr) -> io::Result<(TcpStream, Share)> {
        let share = self.limiter.take(from.ip()).ok_or(io::ErrorKind::QuotaExceeded)?;
        let stream = timeout(MAX_CONNECT_TIME, self.machine.tcp_connect(to, None)).await??;
        Ok((stream, share))
    }

    async fn forward(self: Arc<Self>, client: TcpStream, from: SocketAddr) -> io::Result<()> {
        // The local address of a transparently accepted connection is the client's destination.
        let to = client.local_addr()?;
        let connected = match self.parked.claim((from, to)) {
            Some(parked) => Ok(parked),
            None => self.connect(from, to).await,
        };
        let (stream, _share) = connected.inspect_err(|_| abort(&client))?;
        relay(client, stream, &ByteCounts::default()).await
    }
}
