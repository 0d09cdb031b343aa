//! Forwards the machine's API port to the first server that accepts. TLS is end to end.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_all},
    budget::{DESCRIPTORS, Holder, Pool},
    netns::Namespace,
    relay::{ByteCounts, abort, relay},
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Server {
    pub address: SocketAddr,
    /// The network namespace of its node.
    pub node: Arc<Namespace>,
}

/// The servers, in the order of preference.
type Servers = watch::Receiver<Vec<Server>>;

pub(super) async fn serve(listener: TcpListener, router: Arc<Namespace>, servers: Servers) {
    let accept = |client: TcpStream, _| match DESCRIPTORS.take(Pool::Forwarder, Holder::Process, 2) {
        Ok(permit) => {
            tokio::spawn(forward(client, Arc::clone(&router), servers.clone()).map(|()| drop(permit)));
        }
        Err(_) => abort(&client),
    };
    accept_all(listener, &SpareDescriptor::default(), || (), accept).await;
}

/// Closes the connection when its server leaves the list, so that a watch does not stay with one that is dead or cut off.
async fn forward(client: TcpStream, router: Arc<Namespace>, mut servers: Servers) {
    let is_local = client
        .peer_addr()
        .is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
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

/// A client that `is_local` arrives on the server's loopback, so that the server tells it from others as with one node.
async fn dial(
    candidates: Vec<Server>,
    router: &Namespace,
    is_local: bool,
) -> Option<(SocketAddr, TcpStream)> {
    for Server { address, node } in candidates {
        let connecting = match is_local {
            true => node.tcp_connect((Ipv4Addr::LOCALHOST, address.port()).into(), None),
            false => router.tcp_connect(address, None),
        };
        if let Ok(Ok(server)) = timeout(CONNECT_TIMEOUT, connecting).await {
            return Some((address, server));
        }
    }
    None
}
