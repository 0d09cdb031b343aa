//! Forwards the machine's API port to the first server that accepts. TLS is end to end.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use futures::FutureExt as _;
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_all},
    netns::Namespace,
    relay::{ByteCounts, abort, relay},
    succession::{Task, sockets},
};
use skiff_pod_network::lan::Lan;
use skiff_socket::budget::{DESCRIPTORS, Holder, Pool};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Server {
    pub address: SocketAddr,
    /// The network namespace of the server's node.
    pub node: Arc<Namespace>,
}

/// The servers, in the order of preference.
type Servers = watch::Receiver<Vec<Server>>;

/// A listener of the machine that leads to one server, until it is dropped.
pub(super) struct ApiListener {
    _task: Task,
    _server: watch::Sender<Vec<Server>>,
}

/// Serves the API at the published address of a kind cluster's control plane.
pub(super) async fn publish(lan: &Lan, at: Ipv4Addr, server: Server) -> Result<ApiListener> {
    let address = SocketAddr::from((at, super::PUBLISHED_API_PORT));
    let listener = sockets::tcp_listener(&lan.machine(), address).await;
    let listener = listener.with_context(|| {
        format!("the kubeconfig of --internal works only within this cluster: listen on {address}")
    })?;
    let (sender, servers) = watch::channel(vec![server]);
    Ok(ApiListener {
        _task: Task::serve(serve(listener, lan.router(), servers)),
        _server: sender,
    })
}

pub(super) async fn serve(listener: TcpListener, router: Arc<Namespace>, servers: Servers) {
    let accept = |client: TcpStream, from: SocketAddr| {
        // The pods of other kind clusters have the gateway's address while the machine is offline.
        let is_local = from.ip().to_canonical().is_loopback() && from.ip() != super::MACHINE;
        // Local and remote clients use separate pools, so that a flood from the network locks out neither the
        // user nor other machines.
        let (pool, holder) = if is_local {
            (Pool::Forwarder, Holder::Process)
        } else {
            (Pool::HostTcp, Holder::outside(from.ip()))
        };
        let Ok(permit) = DESCRIPTORS.take(pool, holder, 2) else {
            return abort(&client);
        };
        tokio::spawn(forward(client, is_local, Arc::clone(&router), servers.clone()).map(|()| drop(permit)));
    };
    accept_all(listener, &SpareDescriptor::default(), || (), accept).await;
}

/// Relays a client to a server. Closes the connection when that server leaves the list, so that a watch does
/// not stay with one that is dead or cut off.
async fn forward(client: TcpStream, is_local: bool, router: Arc<Namespace>, mut servers: Servers) {
    let candidates = servers.borrow().clone();
    let Some((address, server)) = dial(candidates, &router, is_local).await else {
        return abort(&client);
    };
    let counts = ByteCounts::default();
    tokio::select! {
        _ = relay(client, server, &counts) => {}
        _ = servers.wait_for(|now| now.iter().all(|server| server.address != address)) => {}
    }
}

/// Connects to the first candidate that accepts. A client that `is_local` arrives on the server's loopback,
/// so that the server tells it from others as with one node.
async fn dial(
    candidates: Vec<Server>,
    router: &Namespace,
    is_local: bool,
) -> Option<(SocketAddr, TcpStream)> {
    for Server { address, node } in candidates {
        let connecting = if is_local {
            node.tcp_connect((Ipv4Addr::LOCALHOST, address.port()).into(), None)
        } else {
            router.tcp_connect(address, None)
        };
        if let Ok(Ok(server)) = timeout(CONNECT_TIMEOUT, connecting).await {
            return Some((address, server));
        }
    }
    None
}
