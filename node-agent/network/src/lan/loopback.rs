//! Lets a host's own processes reach registries, proxies and webhooks on the machine's loopback.
//!
//! A TPROXY rule takes the loopback packets that no socket of the host wants. Pods have a loopback of their own, and the kernel does not
//! route its addresses between namespaces, so they gain nothing.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use ipnet::Ipv4Net;
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_unshared},
    netns::Namespace,
    relay::{ByteCounts, MAX_CONNECT_TIME, abort, relay},
    share::SlotLimiter,
    succession::{Task, in_runtime},
};
use skiff_socket::budget::Pool;
use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{
    Error,
    nftables::{Chain, Hook, Rule},
};

const TABLE: &str = "skiff-loopback";
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
/// The limit on forwarded loopback connections per host.
const MAX_CONNECTIONS: usize = 1024;

pub(super) async fn start(
    host: &Namespace,
    machine: Arc<Namespace>,
    own_ports: Vec<u16>,
) -> Result<Task, Error> {
    let (listener, address) = listen(host)
        .await
        .map_err(Error::of("listen for loopback connections"))?;
    let tcp = || {
        Rule::new()
            .from(LOOPBACK)
            .to(LOOPBACK)
            .protocol(libc::IPPROTO_TCP as u8)
    };
    let own = own_ports
        .into_iter()
        .map(|port| tcp().port_between(port, port).accept());
    let rules = own.chain([
        tcp().has_ordinary_socket().accept(),
        tcp().tproxy(address.ip(), address.port()).accept(),
    ]);
    super::install(
        host,
        TABLE,
        Chain::at(Hook::Prerouting, "prerouting", rules.collect()),
    )
    .await?;

    let limiter = SlotLimiter::budgeted(MAX_CONNECTIONS, MAX_CONNECTIONS, Pool::Egress, 2);
    let serve = move |client: TcpStream, from: SocketAddr| {
        let Some(share) = limiter.take(from.ip()) else {
            return abort(&client);
        };
        let machine = Arc::clone(&machine);
        tokio::spawn(async move {
            let _share = share;
            forward(client, &machine).await
        });
    };
    Ok(Task::spawn(async move {
        accept_unshared(listener, &SpareDescriptor::default(), || (), serve).await;
    }))
}

async fn listen(host: &Namespace) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = host.tcp_listener((Ipv4Addr::LOCALHOST, 0).into()).await?;
    SockRef::from(&listener).set_ip_transparent_v4(true)?;
    let address = listener.local_addr()?;
    Ok((in_runtime(|| TcpListener::from_std(listener))?, address))
}

async fn forward(client: TcpStream, machine: &Namespace) -> io::Result<()> {
    // The local address of a transparently accepted connection is the client's destination.
    let connected = timeout(MAX_CONNECT_TIME, machine.tcp_connect(client.local_addr()?, None)).await?;
    if connected.is_err() {
        abort(&client);
    }
    relay(client, connected?, &ByteCounts::default()).await
}
