//! Forwards the machine's API port to the first server that accepts. TLS is end to end.

use std::{net::SocketAddr, sync::Arc, time::Duration};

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

/// The servers, in the order of preference.
type Servers = watch::Receiver<Vec<SocketAddr>>;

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
    let candidates = servers.borrow().clone();
    for address in candidates {
        if let Ok(Ok(server)) = timeout(CONNECT_TIMEOUT, router.tcp_connect(address, None)).await {
            let counts = ByteCounts::default();
            tokio::select! {
                _ = relay(client, server, &counts) => {}
                _ = servers.wait_for(|now| !now.contains(&address)) => {}
            }
            return;
        }
    }
    abort(&client);
}
