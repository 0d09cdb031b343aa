//! Lets a host's own processes reach registries, proxies and webhooks on the machine's loopback.
//!
//! A TPROXY rule takes the loopback packets that no socket of the host wants. The SYN is held until the
//! machine's port has accepted, so a closed port refuses. Pods have a loopback of their own, and the kernel
//! does not route its addresses between namespaces, so they gain nothing.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use ipnet::Ipv4Net;
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_unshared},
    netns::Namespace,
    parking::Parking,
    relay::{ByteCounts, MAX_CONNECT_TIME, abort, relay},
    share::{Share, SlotLimiter},
    succession::{Task, in_runtime},
};
use skiff_socket::budget::Pool;
use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tracing::warn;

use crate::{
    Error,
    netlink::Refused,
    nftables::{Chain, Family, Hook, Rule},
    syn::{Answerer, Dial, Groups, HOLD, RawSockets, Verdict},
};

const TABLE: &str = "skiff-loopback";
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
/// The limit on forwarded loopback connections per host.
const MAX_CONNECTIONS: usize = 1024;
/// The packet mark of a SYN that has been held already.
const RELEASED: u32 = 0x5c1f;

/// Opens the machine's side of one host's connections.
struct Forwarder {
    machine: Arc<Namespace>,
    limiter: Arc<SlotLimiter>,
    /// The connections whose clients have not been accepted yet, by source and destination.
    parked: Parking<(SocketAddr, SocketAddr), (TcpStream, Share)>,
}

pub(super) async fn start(
    host: &Namespace,
    machine: Arc<Namespace>,
    own_ports: Vec<u16>,
) -> Result<Vec<Task>, Error> {
    let (listener, address) = listen(host)
        .await
        .map_err(Error::of("listen for loopback connections"))?;
    let forwarder = Arc::new(Forwarder {
        machine,
        limiter: SlotLimiter::budgeted(MAX_CONNECTIONS, MAX_CONNECTIONS, Pool::Egress, 2),
        parked: Parking::default(),
    });
    let (groups, mut tasks) = match hold(host, &forwarder).await {
        Ok((groups, tasks)) => (Some(groups), tasks),
        Err(error) => {
            warn!(
                error = &error as &dyn std::error::Error,
                "cannot hold SYNs: in a node, a closed loopback port accepts and then resets"
            );
            (None, Vec::new())
        }
    };
    super::install(host, TABLE, chains(address, own_ports, groups)).await?;

    let serve = move |client: TcpStream, from: SocketAddr| {
        tokio::spawn(Arc::clone(&forwarder).forward(client, from));
    };
    tasks.push(Task::spawn(async move {
        accept_unshared(listener, &SpareDescriptor::default(), || (), serve).await;
    }));
    Ok(tasks)
}

/// Returns the chains that lead to the listener at `address`.
fn chains(address: SocketAddr, own_ports: Vec<u16>, groups: Option<Groups>) -> Vec<Chain> {
    let tcp = || {
        Rule::new()
            .from(LOOPBACK)
            .to(LOOPBACK)
            .protocol(libc::IPPROTO_TCP as u8)
    };
    let hand_over = |rule: Rule| rule.tproxy(address.ip(), address.port()).accept();
    let own = own_ports
        .into_iter()
        .map(|port| tcp().port_between(port, port).accept());
    let mut rules: Vec<_> = own.chain([tcp().has_ordinary_socket().accept()]).collect();
    if groups.is_some() {
        rules.push(hand_over(tcp().marked(RELEASED)));
        rules.push(tcp().opens_connection().jump(HOLD));
    }
    rules.push(hand_over(tcp()));
    let holding = groups.map(|groups| groups.hold_chain(Family::V4));
    let prerouting = Chain::at(Hook::Prerouting, "prerouting", rules);
    holding.into_iter().chain([prerouting]).collect()
}

/// Starts answering the SYNs that rules log to the returned groups.
async fn hold(host: &Namespace, forwarder: &Arc<Forwarder>) -> Result<(Groups, Vec<Task>), Refused> {
    let opened = host.run(|| -> Result<_, Refused> {
        let raw = RawSockets::open(Family::V4)?;
        raw.release
            .set_mark(RELEASED)
            .map_err(Refused::of("mark a socket"))?;
        Ok((Groups::open()?, raw))
    });
    let ((groups, logs), raw) = opened.await.map_err(Refused::of("enter a namespace"))??;
    let logs = logs.into_iter().map(|log| in_runtime(|| log.watched()));
    let logs = logs
        .collect::<io::Result<_>>()
        .map_err(Refused::of("watch logged packets"))?;
    let tasks = Answerer::start(Arc::clone(forwarder), logs, [(Family::V4, raw)].into());
    Ok((groups, tasks))
}

async fn listen(host: &Namespace) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = host.tcp_listener((Ipv4Addr::LOCALHOST, 0).into()).await?;
    SockRef::from(&listener).set_ip_transparent_v4(true)?;
    let address = listener.local_addr()?;
    Ok((in_runtime(|| TcpListener::from_std(listener))?, address))
}

impl Dial for Forwarder {
    async fn dial(&self, from: SocketAddr, to: SocketAddr) -> Verdict {
        match self.connect(from, to).await {
            Ok(connected) => Verdict::Release(Some(self.parked.park((from, to), connected))),
            Err(error) => Verdict::Refuse(error),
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
