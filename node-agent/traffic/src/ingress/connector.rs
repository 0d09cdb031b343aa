//! Connects the HTTP proxy to backends.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use futures::future::BoxFuture;
use skiff_ingress::Reach;
use skiff_netns_proxy::{Dialer as _, hold::Via, remote::Connection, source::Origin};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::relay::ClusterDialer;

/// Dials a local pod from the node namespace, a remote one through the relay, and any other address from the
/// host.
pub(super) struct Connector {
    pub dialer: Arc<ClusterDialer>,
    /// The agent's runtime.
    pub runtime: Handle,
}

/// Returns the client that stands for a route.
fn client_of(reach: Reach) -> SocketAddr {
    let via = Via::from(reach);
    via.route_client().expect("a reach is that of a route")
}

impl skiff_ingress::Connector for Connector {
    fn connect(&self, backend: SocketAddr, reach: Reach) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let client = client_of(reach);
            if let Some(node) = self.dialer.remote(backend.ip()) {
                // Relay connections are pooled with the Service proxy's, so they must outlive the HTTP
                // proxy's runtimes.
                let opening = self
                    .runtime
                    .spawn(async move { node.open(backend, client).await });
                return AbortOnDropHandle::new(opening).await?;
            }
            if !self.dialer.admits(client, backend) {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            let socket = self
                .dialer
                .namespace(backend.ip())
                .tcp_connect(backend, None)
                .await?;
            Ok(Connection::Socket(socket))
        })
    }

    fn generation(&self, backend: SocketAddr, reach: Reach) -> Option<u32> {
        self.dialer.generation(client_of(reach), backend)
    }

    fn is_forged(&self, client: IpAddr) -> bool {
        self.dialer.origin(client) == Origin::Forged
    }
}
